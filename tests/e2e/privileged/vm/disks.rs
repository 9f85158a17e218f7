//! The merged disk and the writable disk as files on the host.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Result, ensure};
use d7y_rig::client::Wanted;
use d7y_rig::client::vm::{DISK, LAYER_DISK, RUNTIMES, SHARE, Snapshots, mounted_disk};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{command, run};
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::node::Containerd;
use nix::fcntl::OFlag;
use nix::sys::stat::{major, minor};

use super::{HIDDEN, VISIBLE, disk_files, image_with_secrets, shared_root, vm_node};
use crate::images::{Data, Files, noise};
use crate::stage::{
    UNLIMITED, fails_with, in_lab, metric, node, options, push, wait_parked, wait_until, warm_with,
};

const FILES: Files = Files { count: 24, bytes: 300_001, series: 0 };
const MAX_SIZE: &str = "containerd.io/snapshot/max-size";

#[test]
fn merged_disk_hides_deleted_files_and_survives_kills() -> Result<()> {
    in_lab(|lab| {
        let image = image_with_secrets(lab, FILES, &[])?;
        let (cluster, wanted, mut complete) =
            warm_with(lab, &image, &[RUNTIMES, "driver=erofs", "trace.window=0s"])?;
        let expected =
            fs::read(disk_files(&Snapshots::of(&complete.node).create(&wanted, DISK, "guest")?)?.0)?;
        let direct = metric(&complete.snapshotter, "d7y_snapshotter_mounts_total", &[("kind", "Direct")])?;
        ensure!(direct > 0, "the layers of the complete node are still served");
        let count =
            |marker: &str| expected.chunks(4096).filter(|block| block.starts_with(marker.as_bytes())).count();
        ensure!((count(VISIBLE), count(HIDDEN)) == (3, 0), "the disk has the wrong files");
        let first =
            expected.chunks(4096).position(|block| block.starts_with(VISIBLE.as_bytes())).unwrap_or(0);
        ensure!(expected[(first + 1) * 4096..][..4096] == [0; 4096], "a deleted file is not zeros");

        for driver in ["erofs", "fuse"] {
            let mut node =
                vm_node(lab, &cluster, driver, Containerd::Packaged, &[&format!("driver={driver}")])?;
            let (disk, _) = disk_files(&Snapshots::of(&node.node).create(&wanted, DISK, "guest")?)?;
            ensure!(node.peer.share_present(&image)? < 0.1, "{driver}: the disk is not lazy");
            let device = fs::metadata(&disk)?.dev();
            let setting = format!("/sys/class/bdi/{}:{}/read_ahead_kb", major(device), minor(device));
            let read_ahead = fs::read_to_string(setting)?;
            ensure!(read_ahead.trim() == "128", "{driver}: the disk reads {read_ahead} KiB ahead");
            mounted_disk(&Snapshots::of(&node.node).create(&wanted, LAYER_DISK, "layer")?)?;
            wait_parked(&node)?;
            node.node.host.limit(Link(Some(4)))?;
            let reading = std::thread::spawn(move || read_directly(&disk));
            let received = node.peer.received()?.total();
            wait_until("reads are under way", || Ok(node.peer.received()?.total() > received + 100_000))?;
            node.snapshotter.restart_with(lab, &[])?;
            node.peer.service.restart_with(lab, &[])?;
            ensure!(!reading.is_finished(), "{driver}: the read ended before the kills");
            node.node.host.limit(UNLIMITED)?;
            ensure!(reading.join().expect("the reader does not panic")? == expected, "{driver}: wrong bytes");
        }
        complete_share_outlives_the_connection(lab, &mut complete, &wanted)
    })
}

/// The node already has one container with a disk, which does not outlive it.
fn complete_share_outlives_the_connection(lab: &Lab, node: &mut D7yNode, wanted: &Wanted) -> Result<()> {
    let snapshots = Snapshots::of(&node.node);
    let root = shared_root(&snapshots.create(wanted, SHARE, "share")?)?;
    // Like a guest, this keeps the overlay alive, so a second one would have another device number.
    let in_use = File::open(&root)?;
    node.peer.service.daemon.kill()?;
    node.snapshotter.daemon.kill()?;
    node.peer.service.restart(lab)?;
    node.snapshotter.restart(lab)?;
    wait_until("containerd reconnects", || Ok(snapshots.usage_bytes("share").is_ok()))?;
    let records = fs::read_dir(node.node.host.dir.join("run/g"))?.count();
    ensure!(records == 1, "{records} guests have a record");
    ensure!(shared_root(&snapshots.mounts("share")?)? == root);
    ensure!(fs::metadata(&root)?.dev() == in_use.metadata()?.dev(), "the snapshot has a second overlay");
    ensure!(fs::read_to_string(root.join("a"))? == VISIBLE);
    Ok(())
}

/// Bypasses the page cache, in reads that begin and end inside blocks and cross the borders of extents.
fn read_directly(disk: &Path) -> Result<Vec<u8>> {
    let file = File::options().read(true).custom_flags(OFlag::O_DIRECT.bits()).open(disk)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    for (offset, part) in (0..).step_by(100_352).zip(bytes.chunks_mut(100_352)) {
        file.read_exact_at(part, offset)?;
    }
    Ok(bytes)
}

#[test]
fn disk_reads_are_traced_for_other_nodes() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster) = (Data::idle(lab, "data", 4, 100_000)?, Cluster::start(lab, UNLIMITED)?);
        let (wanted, node) = (push(&cluster, &data.image)?, node(&cluster, lab, "node", &[], &[RUNTIMES])?);
        let traces = || fs::read_dir(node.peer.store().join("traces")).map_or(0, Iterator::count);
        let (disk, _) = disk_files(&Snapshots::of(&node.node).create(&wanted, DISK, "guest")?)?;
        ensure!(traces() == 0, "a trace exists before the first read");
        fs::read(disk)?;
        wait_until("the peer has the trace", || Ok(traces() > 0))
    })
}

#[test]
fn writable_disk_is_sparse_limited_and_counted() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster) = (Data::idle(lab, "data", 1, 1)?, Cluster::start(lab, UNLIMITED)?);
        let wanted = push(&cluster, &data.image)?;
        let mut node = vm_node(lab, &cluster, "node", Containerd::Packaged, &[])?;
        let snapshots = Snapshots::of(&node.node);
        let (_, writable) = disk_files(&snapshots.create(&wanted, DISK, "guest")?)?;
        run(command("e2fsck", ["-f", "-n"]).arg(&writable))?;
        let (found, empty) = (fs::metadata(&writable)?, snapshots.usage_bytes("guest")?);
        ensure!(
            found.len() == 10 << 30 && found.mode() & 0o777 == 0o600 && empty < 2 << 20,
            "{found:?} {empty}"
        );
        File::options().write(true).open(&writable)?.write_all_at(&noise(1, 3 << 20), 1 << 29)?;
        snapshots.mounts("guest")?;
        ensure!(
            snapshots.usage_bytes("guest")? >= empty + (3 << 20),
            "the guest's writes are lost or not counted"
        );

        snapshots.prepare("small", Some("guest"), &[(MAX_SIZE, "33554432")])?;
        ensure!(fs::metadata(disk_files(&snapshots.assign("small", DISK, "small")?)?.1)?.len() == 32 << 20);
        snapshots.prepare("bad", Some("guest"), &[(MAX_SIZE, "1GiB")])?;
        fails_with(snapshots.assign("bad", DISK, "bad"), "must be a number of bytes")?;
        snapshots.create(&wanted, LAYER_DISK, "layer")?;
        for key in ["guest", "layer"] {
            fails_with(snapshots.commit(key, "committed"), "inside its virtual machine")?;
        }

        wait_parked(&node)?;
        let changed = format!("vm.runtimes=[{{name: {LAYER_DISK}, rootfs: disk}}]");
        node.snapshotter.restart_with(lab, &options(&[&changed, "vm.writableDiskSize=0"]))?;
        wait_until("containerd reconnects", || Ok(snapshots.usage_bytes("guest").is_ok()))?;
        fails_with(snapshots.mounts("guest"), "was started with `rootfs: disk`")?;
        let in_memory = snapshots.create(&wanted, LAYER_DISK, "memory")?;
        ensure!(in_memory.iter().map(|mount| &mount.r#type).eq(["erofs", "overlay"]), "{in_memory:?}");

        snapshots.remove("guest")?;
        wait_until("the writable disk is deleted", || Ok(!writable.exists()))
    })
}
