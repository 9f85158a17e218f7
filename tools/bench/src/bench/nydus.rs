//! Runs Nydus's builder, snapshotter and daemon, so that benchmarks can measure them beside d7y.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use serde_json::{Value, json};

const READY: Duration = Duration::from_secs(30);

/// The options of `nerdctl image convert`. zstd starts faster on a slow link than the converter's default, LZ4.
pub fn conversion(lab: &Lab) -> Result<String> {
    let builder = tool(lab, "nydus/bin/nydus-image")?;
    Ok(format!("--nydus --nydus-compressor=zstd --nydus-builder-path={}", builder.display()))
}

/// Makes Nydus the snapshotter of a plain node. `registry` is nydusd's backend configuration. The other settings are those that
/// nydus-snapshotter ships, without a control group.
pub fn install(lab: &Lab, node: &mut Node, registry: &Value, prefetches: bool) -> Result<()> {
    let [root, socket, config, settings, nydusd] =
        ["nydus", "nydus.sock", "nydus.toml", "nydusd.json", "nydusd"].map(|name| node.host.dir.join(name));
    let of_nydusd = json!({
        "device": { "backend": { "type": "registry", "config": registry }, "cache": { "type": "blobcache" } },
        "mode": "direct", "digest_validate": false, "enable_xattr": true, "amplify_io": 1 << 20,
        "fs_prefetch": { "enable": prefetches, "prefetch_all": prefetches, "threads_count": 8, "merging_size": 1 << 20 },
    });
    fs::write(&settings, of_nydusd.to_string())?;
    // nydusd exits if it may not raise its limit of open files.
    let program = tool(lab, "nydus/bin/nydusd")?;
    fs::write(&nydusd, format!("#!/bin/sh\nexec {program:?} \"$@\" --rlimit-nofile 0\n"))?;
    fs::set_permissions(&nydusd, fs::Permissions::from_mode(0o755))?;
    let builder = tool(lab, "nydus/bin/nydus-image")?;
    let text = format!(
        "version = 1\nroot = {root:?}\naddress = {socket:?}\ndaemon_mode = 'dedicated'
        system.enable = false\ncgroup.enable = false\nlog.log_to_stdout = true
        [daemon]\nnydusd_config = {settings:?}\nnydusd_path = {nydusd:?}\nnydusimage_path = {builder:?}
        fs_driver = 'fusedev'\nrecover_policy = 'failover'\nthreads_number = 4\n"
    );
    fs::write(&config, text)?;
    let mut snapshotter = node.host.command(tool(lab, "containerd-nydus-grpc")?);
    let daemon = lab.start(&format!("{}-nydus", node.host.name), snapshotter.arg("--config").arg(config))?;
    daemon.wait_ready(READY, || socket.exists())?;
    node.switch_to(lab, Snapshotter::Nydus, &socket)
}

fn tool(lab: &Lab, name: &str) -> Result<PathBuf> {
    let path = lab.places.tools.join(name);
    path.canonicalize().with_context(|| format!("{} is not built; Nydus needs Go and cargo", path.display()))
}
