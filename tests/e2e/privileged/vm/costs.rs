//! The costs of the disk form, in bytes, requests and memory. The figures are printed, and `D7Y_VM_IMAGE=LAYOUT:TAG` selects the image.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::Wanted;
use d7y_rig::client::vm::{DISK, SHARE, Snapshots};
use d7y_rig::cluster::D7yNode;
use d7y_rig::command::command;
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::node::Containerd;
use d7y_rig::usage::memory_of;
use serde_json::Value;

use super::qemu::{self, Guest, Walk};
use super::{disk_files, merges, shared_root, small_files, vm_node};
use crate::stage::{in_lab, serving, start};

const PODS: u64 = 20;

/// The guests run only with `--full`.
#[test]
fn disk_form_meets_its_targets() -> Result<()> {
    in_lab(|lab| {
        let image = match std::env::var("D7Y_VM_IMAGE") {
            Ok(given) => {
                let (layout, tag) = given.rsplit_once(':').context("D7Y_VM_IMAGE must be LAYOUT:TAG")?;
                Image::open(Path::new(layout), tag)?
            }
            Err(_) => {
                let (base, files) = (busybox(lab, "base")?, small_files(d7y_skip::size(100, 5000)));
                let command = ["sh", "-c", "cat /tree/1*/* | sha256sum"];
                assemble(lab, "app", &command, &[Content::Tree(&base), Content::Tar(&files)])?
            }
        };
        let (cluster, wanted) = serving(lab, &image)?;
        let node = vm_node(lab, &cluster, "disk", Containerd::Packaged, &["prepareWait=5m"])?;
        let snapshots = Snapshots::of(&node.node);
        let disks = disk_files(&snapshots.create(&wanted, DISK, "first")?)?;
        let seconds =
            Samples::of(node.snapshotter.address())?.sum("d7y_snapshotter_disk_merge_seconds_sum", &[]);
        println!("merging {} layers: {:.0} ms", image.layers.len(), seconds * 1e3);
        more_pods_are_cheap(&node, &wanted)?;
        if d7y_skip::size(true, false) {
            return Ok(());
        }
        let Some(kernel) = qemu::kernel(lab) else { return Ok(()) };
        let mut guest = Guest::boot(lab, "start", &kernel, &[], &disks)?;
        guest.run(
            "for name in dev proc sys; do mkdir -p /root/$name && mount -o bind /$name /root/$name; done",
        )?;
        guest.begin(&format!(
            "mkfifo /tmp/out; {} >/tmp/out 2>/tmp/errors & app=$!; head -n 1 /tmp/out; \
             kill -9 $app 2>/dev/null; wait 2>/dev/null",
            command_line(&image)?
        ))?;

        // A large application needs minutes under emulation. Meanwhile another node and another guest give the other figures.
        let other = vm_node(lab, &cluster, "runc", Containerd::Packaged, &[])?;
        let (expected, by_runc) = start_with_runc(&other, &wanted)?;
        let walk = walk_both_forms(lab, &kernel, &other, &wanted)?;
        println!("requests of a walk: {walk:?}, ratio {:.3}", walk.disk as f64 / walk.virtio_fs as f64);

        let line = guest.finish()?;
        let by_guest = node.peer.received()?.total();
        println!(
            "first output: {line:?} after {by_guest} bytes in the guest, {expected:?} after {by_runc} with runc, ratio {:.2}",
            by_guest as f64 / by_runc as f64
        );
        ensure!(
            !line.is_empty() && line == expected.trim(),
            "the guest printed {line:?}, not {expected:?}: {}",
            guest.run("tail /tmp/errors")?
        );
        ensure!(by_guest * 10 <= by_runc * 12 && walk.reads_each_inode_once(), "a target is missed");
        Ok(())
    })
}

fn walk_both_forms(lab: &Lab, kernel: &Path, node: &D7yNode, wanted: &Wanted) -> Result<Walk> {
    let snapshots = Snapshots::of(&node.node);
    let root = shared_root(&snapshots.create(wanted, SHARE, "share")?)?;
    let disks = disk_files(&snapshots.create(wanted, DISK, "disk")?)?;
    Guest::boot(lab, "walk", kernel, &[("app", &root)], &disks)?.walk("app")
}

fn more_pods_are_cheap(node: &D7yNode, wanted: &Wanted) -> Result<()> {
    let daemons = [&node.snapshotter.daemon, &node.peer.service.daemon];
    let memory = || daemons.iter().map(|daemon| Ok(memory_of(daemon)?.rss_bytes)).sum::<Result<u64>>();
    let before = memory()?;
    for pod in 0..PODS {
        disk_files(&Snapshots::of(&node.node).create(wanted, DISK, &format!("pod{pod}"))?)?;
    }
    let per_pod = memory()?.saturating_sub(before) / PODS;
    let parents = daemons.map(|daemon| daemon.pid().to_string()).join(",");
    let children =
        String::from_utf8(command("pgrep", ["--list-name", "--parent", &parents]).output()?.stdout)?;
    println!("each of {PODS} more pods: {per_pod} bytes of resident memory in snapshotter and peer");
    ensure!(per_pod <= 1 << 20 && children.is_empty() && merges(node)? == 1, "child processes: {children:?}");
    Ok(())
}

/// The first line of the image's command on an empty node, and the bytes that the node has received by then.
fn start_with_runc(node: &D7yNode, wanted: &Wanted) -> Result<(String, u64)> {
    let (_container, line) = start(node, wanted, "runc")?;
    Ok((line, node.peer.received()?.total()))
}

/// The image's environment and command, as one line for the guest's shell.
fn command_line(image: &Image) -> Result<String> {
    let json = |digest: &str| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(image.blob(digest))?)?);
    let config = json(json(&image.digest)?["config"]["digest"].as_str().context("the image has no config")?)?;
    let quoted = |key: &str| {
        let words = config["config"][key].as_array().into_iter().flatten().filter_map(Value::as_str);
        let quote = |word: &str| format!("'{}' ", word.replace('\'', r"'\''").replace('\n', "'$'\\n''"));
        words.map(quote).collect::<String>()
    };
    Ok(format!("env -i {} /bin/chroot /root {}{}", quoted("Env"), quoted("Entrypoint"), quoted("Cmd")))
}
