//! Runs Nydus's builder, snapshotter and daemon, so that benchmarks can measure them beside d7y.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_rig::command::{command, run};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::places::Places;
use serde_json::{Value, json};

const READY: Duration = Duration::from_secs(30);
/// Runs an unpacked image's command until its first output. With `relatime`, a file's access time is then that of its first read.
const RECORD: &str = r#"cd bundle/rootfs
find . -type f -exec touch -a -d @1 {} +
mount --bind . ../root; mount -o remount,bind,relatime ../root; cd ../root
mount -t proc proc proc; mount --rbind /dev dev; ip link set lo up
{ env -i PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin /usr/sbin/chroot . "$@" & } | head -n 1 | grep .
find . -xdev -type f -newerat @1 -printf '%A@ /%P\n' | sort -n | cut -d' ' -f2- >../../list"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Prefetch {
    Off,
    /// The files in the image's prefetch list.
    Listed,
    /// The whole image, as nydus-snapshotter ships.
    All,
}

/// Returns a file that lists the paths that a start reads, in their order. Nydus's optimizer records the same with fanotify.
pub fn files_read(lab: &Lab, image: &Image) -> Result<PathBuf> {
    let (bundle, reference) = (lab.dir().join("bundle"), format!("{}:{}", image.layout.display(), image.tag));
    run(command("umoci", ["unpack", "--image", &reference]).arg(&bundle))?;
    fs::create_dir(bundle.join("root"))?;
    let config: Value = serde_json::from_slice(&fs::read(bundle.join("config.json"))?)?;
    let words: Vec<String> = serde_json::from_value(config["process"]["args"].clone())?;
    let mut record =
        command("unshare", ["--mount", "--net", "--ipc", "--pid", "--fork", "sh", "-ec", RECORD]);
    run(record.arg("sh").args(words).current_dir(lab.dir()))?;
    fs::remove_dir_all(bundle)?;
    Ok(lab.dir().join("list"))
}

/// The options of `nerdctl image convert`. zstd starts faster on a slow link than the converter's default, LZ4.
pub fn conversion(lab: &Lab, prefetch_list: Option<&Path>) -> Result<String> {
    let mut builder = builder(&lab.places)?;
    // The builder reads the list from its input. nerdctl takes it only as one argument, which a long list does not fit.
    if let Some(list) = prefetch_list {
        builder = script(lab.dir().join("builder"), &format!("exec {builder:?} \"$@\" <{list:?}"))?;
    }
    Ok(format!("--nydus --nydus-compressor=zstd --nydus-builder-path={}", builder.display()))
}

/// Makes Nydus the snapshotter of a plain node. `registry` is nydusd's backend configuration. The other settings are those that
/// nydus-snapshotter ships, without a control group.
pub fn install(lab: &Lab, node: &mut Node, registry: &Value, prefetch: Prefetch) -> Result<()> {
    let [root, socket, config, settings, nydusd] =
        ["nydus", "nydus.sock", "nydus.toml", "nydusd.json", "nydusd"].map(|name| node.host.dir.join(name));
    let (prefetches, all) = (prefetch != Prefetch::Off, prefetch == Prefetch::All);
    let of_nydusd = json!({
        "device": { "backend": { "type": "registry", "config": registry }, "cache": { "type": "blobcache" } },
        "mode": "direct", "digest_validate": false, "enable_xattr": true, "amplify_io": 1 << 20,
        "fs_prefetch": { "enable": prefetches, "prefetch_all": all, "threads_count": 8, "merging_size": 1 << 20 },
    });
    fs::write(&settings, of_nydusd.to_string())?;
    // nydusd exits if it may not raise its limit of open files.
    let program = tool(&lab.places, "nydus/bin/nydusd")?;
    let nydusd = script(nydusd, &format!("exec {program:?} \"$@\" --rlimit-nofile 0"))?;
    let builder = builder(&lab.places)?;
    let text = format!(
        "version = 1\nroot = {root:?}\naddress = {socket:?}\ndaemon_mode = 'dedicated'
        system.enable = false\ncgroup.enable = false\nlog.log_to_stdout = true
        [daemon]\nnydusd_config = {settings:?}\nnydusd_path = {nydusd:?}\nnydusimage_path = {builder:?}
        fs_driver = 'fusedev'\nrecover_policy = 'failover'\nthreads_number = 4\n"
    );
    fs::write(&config, text)?;
    let mut snapshotter = node.host.command(tool(&lab.places, "containerd-nydus-grpc")?);
    let daemon = lab.start(&format!("{}-nydus", node.host.name), snapshotter.arg("--config").arg(config))?;
    daemon.wait_ready(READY, || socket.exists())?;
    node.switch_to(lab, Snapshotter::Nydus, &socket)
}

pub fn builder(places: &Places) -> Result<PathBuf> {
    tool(places, "nydus/bin/nydus-image")
}

fn script(path: PathBuf, line: &str) -> Result<PathBuf> {
    fs::write(&path, format!("#!/bin/sh\n{line}\n"))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

fn tool(places: &Places, name: &str) -> Result<PathBuf> {
    let path = places.tools.join(name);
    path.canonicalize().with_context(|| format!("{} is not built; Nydus needs Go and cargo", path.display()))
}
