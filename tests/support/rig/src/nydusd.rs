//! A Nydus image as that format's own daemon shows it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::client::Reference;
use super::command::{command, output, run};
use super::compare::Tree;
use super::lab::Lab;
use super::leftovers::{mounts_below, unmount_below};
use super::places::make_dir;

const MOUNTED: Duration = Duration::from_secs(60);

/// nydusd reads from the registry, and verifies each chunk.
///
/// # Errors
/// It is not installed, or it or `nydus-image check` refuses the image.
pub fn tree(lab: &Lab, image: &Reference) -> Result<Tree> {
    let nydusd = lab.places.nydusd().context("nydusd is not installed")?;
    let name = format!("nydusd-{}", image.tag);
    let dir = lab.dir().join(&name);
    let (root, config) = (dir.join("root"), dir.join("config.json"));
    make_dir(&root)?;
    let bootstrap = bootstrap(&dir, image)?;
    run(command(nydusd.with_file_name("nydus-image"), ["check", "--bootstrap"]).arg(&bootstrap))?;
    let backend =
        json!({ "scheme": "http", "host": image.registry, "repo": image.repository, "timeout": 60 });
    let settings = json!({
        "version": 2,
        "backend": { "type": "registry", "registry": backend },
        "cache": { "type": "filecache", "validate": true, "filecache": { "work_dir": dir.join("cache") } },
        "rafs": { "mode": "direct", "enable_xattr": true },
    });
    fs::write(&config, settings.to_string())?;
    let mut mount = command(nydusd, ["--rlimit-nofile", "0", "--config"]);
    mount.arg(config).arg("--bootstrap").arg(bootstrap).arg("--mountpoint").arg(&root);
    let daemon = lab.start(&name, &mut mount)?;
    daemon.wait_ready(MOUNTED, || !mounts_below(&dir).is_empty())?;
    let tree = Tree::scan(&root)?;
    daemon.kill()?;
    unmount_below(&dir);
    fs::remove_dir_all(dir)?;
    Ok(tree)
}

/// As nydus-snapshotter gets it: the last layer, unpacked.
fn bootstrap(dir: &Path, image: &Reference) -> Result<PathBuf> {
    let mut inspect = command("skopeo", ["inspect", "--raw", "--tls-verify=false"]);
    let manifest: Value = serde_json::from_str(&output(inspect.arg(format!("docker://{image}")))?)?;
    let last = manifest["layers"].as_array().and_then(|layers| layers.last()?["digest"].as_str());
    let url =
        format!("http://{}/v2/{}/blobs/{}", image.registry, image.repository, last.context("no layers")?);
    run(command("sh", ["-ec", "curl -fsS -o layer $0; tar --extract --file layer", &url]).current_dir(dir))?;
    Ok(dir.join("image/image.boot"))
}
