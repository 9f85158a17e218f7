//! Root file systems for virtual machines.
//!
//! No package provides Kata Containers, so these tests do not run it. They check real containerd's mounts against Kata's rules, and
//! boot a QEMU guest that is set up as Kata does it.

mod costs;
mod disks;
mod forms;
mod guest;
mod qemu;
mod script;

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use d7y_rig::client::vm::{self, Mount};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::node::Containerd;

use crate::images::{Files, STAY, noise};
use crate::stage::{UNLIMITED, metric, options};
use crate::tar::Tar;

const RUNC: &str = "io.containerd.runc.v2";
/// The content of a file that a container sees, and of those that upper layers delete, replace, or hide by an opaque directory.
const VISIBLE: &str = "marker-of-a-visible-file";
const HIDDEN: &str = "marker-of-a-hidden-file";

/// A node that knows both disk runtimes, and fetches only what is read.
fn vm_node(
    lab: &Lab,
    cluster: &Cluster,
    name: &str,
    containerd: Containerd,
    settings: &[&str],
) -> Result<D7yNode> {
    let snapshotter = options(&[&[vm::RUNTIMES, "trace.window=0s"], settings].concat());
    cluster.node(lab, name, UNLIMITED, &Extra { containerd, snapshotter, ..Extra::on_demand() })
}

/// A shell, `files`, small files that share a chunk with hidden ones, and the `more` layers.
fn image_with_secrets(lab: &Lab, files: Files, more: &[Content<'_>]) -> Result<Image> {
    let base = busybox(lab, "base")?;
    let mut lower = Tar::default();
    for (name, content) in [
        ("a", VISIBLE),
        ("deleted", HIDDEN),
        ("e", VISIBLE),
        ("replaced", HIDDEN),
        ("opaque/old", HIDDEN),
        ("z", VISIBLE),
    ] {
        lower = lower.file(name.as_bytes(), content.as_bytes());
    }
    for number in 0..files.count {
        lower = lower.file(Files::name(number).as_bytes(), &files.content(number));
    }
    let upper = Tar::default().file(b".wh.deleted", b"").file(b"replaced", b"new");
    let (lower, upper) =
        (lower.end(), upper.file(b"opaque/.wh..wh..opq", b"").file(b"opaque/new", b"new").end());
    let layers = [Content::Tree(&base), Content::Tar(&lower), Content::Tar(&upper)];
    assemble(lab, "secrets", &STAY, &[&layers, more].concat())
}

/// A layer of small files, eight to a directory. The shape matters for a walk, because virtio-fs lists a whole directory in few requests.
fn small_files(count: u64) -> Vec<u8> {
    let add =
        |tar: Tar, number| tar.file(format!("tree/{}/{number}", number / 8).as_bytes(), &noise(number, 3000));
    (0..count).fold(Tar::default(), add).end()
}

/// The directory of the `share` form. Kata's Go runtime rejects an overlay on EROFS layers, but accepts a bind mount.
fn shared_root(mounts: &[Mount]) -> Result<PathBuf> {
    let [bind] = mounts else { bail!("expected one mount: {mounts:?}") };
    ensure!(bind.r#type == "bind", "expected a bind mount: {bind:?}");
    Ok(bind.source.clone().into())
}

/// The files of the `disk` form: the merged disk and the writable one. runtime-rs would join `device=` files into a wrong disk.
fn disk_files(mounts: &[Mount]) -> Result<(PathBuf, PathBuf)> {
    let [writable, image, overlay] = mounts else { bail!("expected three mounts: {mounts:?}") };
    let kinds = [writable, image, overlay].map(|mount| mount.r#type.as_str());
    ensure!(kinds == ["ext4", "erofs", "overlay"] && image.options == ["ro"], "{mounts:?}");
    ensure!(Path::new(&image.source).is_file() && Path::new(&writable.source).is_file(), "{mounts:?}");
    Ok((image.source.clone().into(), writable.source.clone().into()))
}

/// Counts the inode numbers that several files of a tree use. virtio-fs drops the device number that tells them apart.
fn ambiguous_inodes(root: &Path) -> Result<usize> {
    let (mut names, mut open) = (HashMap::<u64, Vec<u64>>::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        let found = fs::symlink_metadata(&path)?;
        names.entry(found.ino()).or_default().push(if found.is_dir() { 1 } else { found.nlink() });
        if found.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        }
    }
    Ok(names.values().filter(|links| links.iter().any(|count| *count < links.len() as u64)).count())
}

fn merges(node: &D7yNode) -> Result<u64> {
    metric(&node.snapshotter, "d7y_snapshotter_disk_merge_seconds_count", &[])
}
