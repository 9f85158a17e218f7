//! Each runtime gets its own form of mounts, from containerd 1.6 and 2.x, by `ctr` and by CRI.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_rig::client::vm::{DISK, LAYER_DISK, Mount, SHARE, Snapshots, mounted_disk, option};
use d7y_rig::client::{Cri, Ctr, Started};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{command, run};
use d7y_rig::compare::{self, Tree};
use d7y_rig::image::Content;
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::node::Containerd;

use super::{RUNC, ambiguous_inodes, disk_files, merges, shared_root, vm_node};
use crate::images::{Data, everything, over_busybox};
use crate::privileged::containerds::{on_containerd_2, push_pause};
use crate::privileged::why::{text, why};
use crate::stage::{
    UNLIMITED, fails_with, in_lab, metric, node, options, printed, push, restart_containerd, serving_data,
    start_with, wait_parked, wait_until,
};
use crate::tar::Tar;

#[test]
fn share_needs_no_configuration() -> Result<()> {
    in_lab(|lab| {
        let (image, cluster) = (everything(lab, "all")?, Cluster::start(lab, UNLIMITED)?);
        let (wanted, expected) = (push(&cluster, &image)?, compare::unpacked(lab, &image)?);
        for driver in ["erofs", "fuse"] {
            let node = node(&cluster, lab, driver, &[], &[&format!("driver={driver}")])?;
            let snapshots = Snapshots::of(&node.node);
            let root = shared_root(&snapshots.create(&wanted, SHARE, "guest")?)?;
            fs::write(root.join("written"), "by the guest")?;
            ensure!(ambiguous_inodes(&root)? == 0, "{driver}: files share an inode number");
            compare::container(&expected, &root)?.ensure_equal(driver)?;

            let beside = Ctr.hold(&node.node, &wanted, driver)?;
            ensure!(
                ambiguous_inodes(&beside.rootfs)? == 0,
                "{driver}: files share an inode number under runc"
            );
            image_volume_has_distinct_inodes(&snapshots, "guest").context(driver)?;
            snapshots.commit("guest", "committed")?;
            ensure!(mounts_below(&root).is_empty(), "a committed snapshot is still mounted");
        }
        Ok(())
    })
}

/// The CRI mounts an image volume on the host, and Kata shares that mount by virtio-fs.
fn image_volume_has_distinct_inodes(snapshots: &Snapshots, sibling: &str) -> Result<()> {
    let target = snapshots.node.host.dir.join("image-volumes/pod").join("a".repeat(64));
    let mounts = snapshots.prepare(&target.to_string_lossy(), Some(sibling), &[])?;
    is_host_form(&mounts)?;
    fs::create_dir_all(&target)?;
    let mount_options = mounts[0].options.join(",");
    run(command("mount", ["-t", "overlay", "-o", &mount_options, "overlay"]).arg(&target))?;
    let ambiguous = ambiguous_inodes(&target);
    run(command("umount", ["--lazy"]).arg(&target))?;
    ensure!(ambiguous? == 0, "files of an image volume share an inode number");
    Ok(())
}

#[test]
fn ctr_gets_each_form_on_containerd_1() -> Result<()> {
    in_lab(|lab| by_ctr(lab, Containerd::Packaged))
}

#[test]
fn ctr_gets_each_form_on_containerd_2() -> Result<()> {
    on_containerd_2(by_ctr)
}

fn why_names_each_form(lab: &Lab, node: &D7yNode) -> Result<()> {
    for (id, form) in
        [("host", None), ("share", Some("share")), ("disk", Some("disk")), ("layer", Some("layerDisk"))]
    {
        let output = why(lab, node, &[id])?;
        let text = text(&output)?;
        let shown = text.split_once("`rootfs: ").and_then(|(_, rest)| rest.split('`').next());
        ensure!(shown == form, "{id}: {text}");
    }
    Ok(())
}

fn by_ctr(lab: &Lab, containerd: Containerd) -> Result<()> {
    let (image, cluster) = (everything(lab, "all")?, Cluster::start(lab, UNLIMITED)?);
    let (wanted, expected) = (push(&cluster, &image)?, compare::unpacked(lab, &image)?);
    let mut node = vm_node(lab, &cluster, "node", containerd, &["idleMounts=0s"])?;
    let snapshots = Snapshots::of(&node.node);
    let containers = [("host", RUNC), ("share", SHARE), ("disk", DISK), ("layer", LAYER_DISK)];
    let given = containers.iter().map(|(id, runtime)| snapshots.create(&wanted, runtime, id));
    let given = given.collect::<Result<Vec<_>>>()?;
    why_names_each_form(lab, &node)?;
    is_host_form(&given[0])?;
    let (root, (disk, _), mounted) =
        (shared_root(&given[1])?, disk_files(&given[2])?, mounted_disk(&given[3])?);
    ensure!(ambiguous_inodes(&root)? == 0, "files share an inode number");
    compare::trees(&expected, &Tree::scan(&mounted)?, &[Vec::new()].into())
        .ensure_equal("the merged disk")?;

    // The key is not the container's id, and clients read /etc/passwd before the record exists.
    is_host_form(&snapshots.prepare("key", Some("host"), &[])?)?;
    is_host_form(&snapshots.mounts("key")?)?;
    ensure!(disk_files(&snapshots.assign("key", DISK, "other")?)?.0 == disk && merges(&node)? == 1);

    wait_parked(&node)?;
    node.snapshotter.restart_with(lab, &[])?;
    for ((id, _), before) in containers.iter().zip(&given).skip(1) {
        wait_until("containerd reconnects", || Ok(snapshots.mounts("host").is_ok()))?;
        ensure!(snapshots.mounts(id)? == *before, "{id} has other mounts after a restart");
    }
    ensure!(merges(&node)? == 0 && mounts_below(&root).len() == 1, "the restart made them again");

    ["share", "disk", "layer", "other"].into_iter().try_for_each(|id| snapshots.remove(id))?;
    for directory in ["run/g", "run/v/g", "run/d", "run/v/d", "run/fuse/v", "snapshotter/d"] {
        let left = fs::read_dir(node.node.host.dir.join(directory))?.collect::<Vec<_>>();
        ensure!(left.is_empty(), "{directory} still has {left:?}");
    }
    Ok(())
}

#[test]
fn cri_gets_each_form_on_containerd_1() -> Result<()> {
    in_lab(|lab| by_cri(lab, Containerd::Packaged))
}

#[test]
fn cri_gets_each_form_on_containerd_2() -> Result<()> {
    on_containerd_2(by_cri)
}

/// runc's shim stands in for Kata's, so the containers run on the host, on the mounts that Kata's shim would receive.
fn by_cri(lab: &Lab, containerd: Containerd) -> Result<()> {
    let (data, cluster, wanted) = serving_data(lab, 4, 100_000)?;
    push_pause(lab, &cluster)?;
    let mut node = vm_node(lab, &cluster, "node", containerd.clone(), &[])?;
    add_handlers(lab, &mut node, &containerd)?;
    let run = |cri: Cri, name: &str| printed(start_with(&cri, &node, &wanted, name)?, &data.sum());
    let with = |handler| Cri { handler, ..Cri::default() };
    let snapshots = Snapshots::of(&node.node);
    let (share, layer, host) =
        (run(with("share"), "share")?, run(with("layer"), "layer")?, run(with(""), "host")?);
    shared_root(&snapshots.mounts(&share.id)?)?;
    ensure!(ambiguous_inodes(&share.rootfs)? == 0, "files share an inode number");
    mounted_disk(&snapshots.mounts(&layer.id)?)?;
    is_host_form(&snapshots.mounts(&host.id)?)?;
    // containerd must be unable to mount a writable disk on the host.
    fails_with(run(with("disk"), "disk"), "block device required")?;
    for (rootfs, containers) in [("Share", 2), ("LayerDisk", 2), ("Disk", 1)] {
        let counted =
            metric(&node.snapshotter, "d7y_snapshotter_vm_containers_total", &[("rootfs", rootfs)])?;
        ensure!(counted == containers, "{counted} sandboxes and containers got {rootfs}");
    }
    if containerd != Containerd::Packaged && lab.places.has_runc() {
        run(Cri { root_is: Some(100_000), ..Cri::default() }, "users")
            .context("a user namespace beside guests")?;
    }

    damaged_disks_kill_their_containers(lab, &mut node, &layer, &share)?;
    let (layer, _) = start_with(&with("layer"), &node, &wanted, "again")?;

    // Without both daemons the FUSE connection ends, and the kubelet must get to restart these containers.
    node.peer.service.daemon.kill()?;
    node.snapshotter.daemon.kill()?;
    node.peer.service.restart(lab)?;
    node.snapshotter.restart(lab)?;
    wait_until("the containers are killed", || {
        Ok([&share, &layer].iter().all(|container| mounts_below(&container.rootfs).is_empty()))
    })
}

fn damaged_disks_kill_their_containers(
    lab: &Lab,
    node: &mut D7yNode,
    layer: &Started,
    share: &Started,
) -> Result<()> {
    wait_parked(node)?;
    node.snapshotter.daemon.kill()?;
    for record in fs::read_dir(node.node.host.dir.join("run/d"))? {
        fs::write(record?.path(), "damaged")?;
    }
    node.snapshotter.restart(lab)?;
    let snapshots = Snapshots::of(&node.node);
    wait_until("containerd reconnects", || Ok(snapshots.mounts(&share.id).is_ok()))?;
    ensure!(mounts_below(&node.node.host.dir.join("run/v/d")).is_empty(), "a damaged disk is still mounted");
    wait_until("the disk's container is killed", || Ok(mounts_below(&layer.rootfs).is_empty()))?;
    ensure!(!mounts_below(&share.rootfs).is_empty(), "a container without a disk was killed");
    Ok(())
}

fn add_handlers(lab: &Lab, node: &mut D7yNode, containerd: &Containerd) -> Result<()> {
    let (plugin, directory) = match containerd {
        Containerd::Packaged => ("io.containerd.grpc.v1.cri", PathBuf::from("/usr/bin")),
        Containerd::Unpacked(directory) => ("io.containerd.grpc.v1.cri", directory.clone()),
        Containerd::Built(directory) => ("io.containerd.cri.v1.runtime", directory.clone()),
    };
    let (shims, mut config) = (node.node.host.dir.join("bin"), fs::read_to_string(node.node.config_file())?);
    fs::create_dir(&shims)?;
    for (handler, runtime) in [("runc", RUNC), ("share", SHARE), ("disk", DISK), ("layer", LAYER_DISK)] {
        let shim = runtime.replace("io.containerd.", "containerd-shim-").replace('.', "-");
        symlink(directory.join("containerd-shim-runc-v2"), shims.join(shim))?;
        config +=
            &format!("\n[plugins.'{plugin}'.containerd.runtimes.{handler}]\nruntime_type = '{runtime}'\n");
    }
    fs::write(node.node.config_file(), config)?;
    restart_containerd(lab, node)
}

#[test]
fn chains_without_a_disk_fall_back_and_are_counted() -> Result<()> {
    in_lab(|lab| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let data = Data::idle(lab, "data", 1, 1)?;
        // Only this driver prepares a snapshot with a user namespace.
        let mut node = vm_node(lab, &cluster, "node", Containerd::Packaged, &["driver=erofs"])?;
        let snapshots = Snapshots::of(&node.node);
        snapshots.create(&push(&cluster, &data.image)?, RUNC, "host")?;

        // d7y leaves a layer with `..` in a name to containerd.
        let odd = over_busybox(lab, "odd", Content::Tar(&Tar::default().file(b"../odd", b"unpacked").end()))?;
        let root = shared_root(&snapshots.create(&push(&cluster, &odd)?, DISK, "mixed")?)?;
        ensure!(fs::read(root.join("odd"))? == b"unpacked" && ambiguous_inodes(&root)? == 0);

        snapshots.prepare("empty", None, &[])?;
        let root = shared_root(&snapshots.assign("empty", LAYER_DISK, "empty")?)?;
        ensure!(fs::read_dir(&root)?.count() == 0, "an image without layers has files");

        let mounts = snapshots.prepare("written", Some("host"), &[])?;
        fs::write(Path::new(option(&mounts[0], "upperdir").context("no upperdir")?).join("early"), "")?;
        ensure!(shared_root(&snapshots.assign("written", DISK, "written")?)?.join("early").exists());

        // The metadata of a disk has at least two blocks.
        let heads = node.node.host.dir.join("snapshotter/d");
        fs::create_dir_all(&heads)?;
        run(command("mount", ["-t", "tmpfs", "-o", "size=4k", "tmpfs"]).arg(&heads))?;
        snapshots.prepare("full", Some("host"), &[])?;
        ensure!(shared_root(&snapshots.assign("full", DISK, "full")?)?.join("bin/busybox").exists());
        ensure!(fs::read_dir(&heads)?.count() == 0, "a failed merge left a file");
        run(command("umount", ["--lazy"]).arg(&heads))?;

        snapshots.mounts("mixed")?;
        for (reason, expected) in [("Unpacked", 2), ("Written", 1), ("Failed", 1)] {
            let counted =
                metric(&node.snapshotter, "d7y_snapshotter_vm_fallbacks_total", &[("reason", reason)])?;
            ensure!(counted == expected, "{counted} fallbacks for {reason}");
        }

        let id_maps = ["containerd.io/snapshot/uidmapping", "containerd.io/snapshot/gidmapping"];
        snapshots.prepare("users", Some("host"), &id_maps.map(|label| (label, "0:100000:65536")))?;
        fails_with(snapshots.assign("users", SHARE, "users"), "hostUsers: false")?;

        let partial = [heads.join("999.partial"), heads.with_file_name("b").join("999.partial")];
        partial.iter().try_for_each(|path| fs::write(path, "left by kill -9"))?;
        let nowhere = format!("containerd.socket={}", lab.dir().join("nowhere.sock").display());
        node.snapshotter.restart_with(lab, &options(&[&nowhere]))?;
        wait_until("containerd reconnects", || Ok(snapshots.mounts("empty").is_ok()))?;
        ensure!(!partial.iter().any(|path| path.exists()), "a partial file survived the restart");
        fails_with(snapshots.mounts("mixed"), "check containerd.socket")
    })
}

fn is_host_form(mounts: &[Mount]) -> Result<()> {
    let is_stacked = |mount: &Mount| option(mount, "lowerdir").is_some_and(|lowers| lowers.contains(':'));
    ensure!(matches!(mounts, [only] if only.r#type == "overlay" && is_stacked(only)), "{mounts:?}");
    Ok(())
}
