//! The start of `bench rollout` with Nydus: its own format, builder, snapshotter and daemon, directly from the registry.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use super::rows::{NYDUS, SECONDS};
use super::stage::{Stage, Start};
use crate::bench::figures::Figures;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::node::Snapshotter;

const READY: Duration = Duration::from_secs(30);

/// Writes the converted image to `layout`. zstd starts faster on a slow link than the converter's default, LZ4.
pub fn convert(lab: &Lab, image: &Image, layout: &Path) -> Result<Image> {
    let builder = tool(lab, "nydus/bin/nydus-image")?;
    let how = format!("--nydus --nydus-compressor=zstd --nydus-builder-path={}", builder.display());
    super::lazy::convert(lab, image, &how, layout)
}

/// Records the faster of two new nodes. Nydus's default prefetch of the whole image helps on some links and hurts on others.
pub fn measure(stage: &Stage<'_>, image: &Image, figures: &mut Figures) -> Result<()> {
    // The prefetch continues after the start, so it comes last.
    let (without, with) = (start(stage, image, false)?, start(stage, image, true)?);
    println!("{NYDUS}: {without:.2} s without its prefetch, {with:.2} s with it");
    figures.add(NYDUS, &[(SECONDS, without.min(with))])
}

/// Returns the seconds. The settings are those that nydus-snapshotter ships, without a control group and with plain HTTP.
fn start(stage: &Stage<'_>, image: &Image, prefetches: bool) -> Result<f64> {
    let mut node = stage.plain_node(if prefetches { "prefetch" } else { "nydus" })?;
    let [root, socket, config, settings, nydusd] =
        ["nydus", "nydus.sock", "nydus.toml", "nydusd.json", "nydusd"].map(|name| node.host.dir.join(name));
    let registry = json!({ "scheme": "http", "timeout": 5, "connect_timeout": 5, "retry_limit": 2 });
    let of_nydusd = json!({
        "device": { "backend": { "type": "registry", "config": registry }, "cache": { "type": "blobcache" } },
        "mode": "direct", "digest_validate": false, "enable_xattr": true, "amplify_io": 1 << 20,
        "fs_prefetch": { "enable": prefetches, "prefetch_all": prefetches, "threads_count": 8, "merging_size": 1 << 20 },
    });
    fs::write(&settings, of_nydusd.to_string())?;
    // nydusd exits if it may not raise its limit of open files.
    let program = tool(stage.lab, "nydus/bin/nydusd")?;
    fs::write(&nydusd, format!("#!/bin/sh\nexec {program:?} \"$@\" --rlimit-nofile 0\n"))?;
    fs::set_permissions(&nydusd, fs::Permissions::from_mode(0o755))?;
    let builder = tool(stage.lab, "nydus/bin/nydus-image")?;
    let text = format!(
        "version = 1\nroot = {root:?}\naddress = {socket:?}\ndaemon_mode = 'dedicated'
        system.enable = false\ncgroup.enable = false\nlog.log_to_stdout = true
        [daemon]\nnydusd_config = {settings:?}\nnydusd_path = {nydusd:?}\nnydusimage_path = {builder:?}
        fs_driver = 'fusedev'\nrecover_policy = 'failover'\nthreads_number = 4\n"
    );
    fs::write(&config, text)?;
    let mut snapshotter = node.host.command(tool(stage.lab, "containerd-nydus-grpc")?);
    let daemon = stage.lab.start(&node.host.name, snapshotter.arg("--config").arg(config))?;
    daemon.wait_ready(READY, || socket.exists())?;
    node.switch_to(stage.lab, Snapshotter::Nydus, &socket)?;
    Ok(stage.start(&Start { snapshotter: Snapshotter::Nydus, ..Start::plain(&node, image) })?.seconds)
}

fn tool(lab: &Lab, name: &str) -> Result<PathBuf> {
    let path = lab.places.tools.join(name);
    path.canonicalize().with_context(|| format!("{} is not built; Nydus needs Go and cargo", path.display()))
}
