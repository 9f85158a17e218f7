//! Pods with user namespaces, by the CRI plugin of containerd 2.x: lazy with both drivers, their files owned as in the image.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use anyhow::{Result, ensure};
use d7y_rig::client::{CRI_NAMESPACE, Cri, Started, VOLUME, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::output;
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::node::Containerd;

use super::containerds::{all_was_prepared_lazily, on_containerd_2, push_pause};
use super::fallback::prepares;
use super::switch::containerd_command;
use crate::stage::{
    UNLIMITED, options, printed, push, restart_containerd, serving, skipped, start_with, wait_parked, warm,
};
use crate::tar::Tar;

/// The host's users that two pods have, as the kubelet gives each pod its own.
const ROOTS: [u32; 2] = [1 << 20, 3 << 20];
const DRIVERS: [&str; 2] = ["auto", "erofs"];
/// Nobody reads the data: a copy of the image would.
const DATA_BYTES: usize = 24 << 20;
/// What snapshots of containers that write one file take.
const WRITTEN_BYTES: u64 = 1 << 20;

/// What it finds says everything: its own owners, a file for its owner alone, and that it may write.
const LOOK: [&str; 3] = [
    "sh",
    "-c",
    "cd /owned; read word < secret; echo new > made; \
     echo $(stat -c %u:%g / secret other made) $(stat -c %a secret) $word; exec sleep 600",
];
const SEEN: &str = "0:0 0:0 1000:1001 0:0 640 private";

#[test]
fn pods_with_user_namespaces_are_lazy() -> Result<()> {
    with_user_namespaces(|lab, containerd| {
        let (cluster, wanted, _warm) = site(lab, &image(lab, &[])?)?;
        for driver in DRIVERS {
            let node = node_with(&cluster, lab, &containerd, driver, "lazy")?;
            let _started = look_twice(&node, &wanted)?;
            all_was_prepared_lazily(&node, 2)?;
            let received = node.peer.received()?;
            ensure!(received.total() < DATA_BYTES as u64 / 2, "{driver}: the data was read: {received:?}");
        }
        Ok(())
    })
}

/// Layers that containerd has unpacked lie elsewhere than mounted ones.
#[test]
fn a_pod_with_a_user_namespace_has_layers_that_were_left_to_containerd() -> Result<()> {
    with_user_namespaces(|lab, containerd| {
        let odd = Tar::default().file(b"../../escaped", b"inside\n").end();
        let (cluster, wanted) = serving(lab, &image(lab, &[Content::Tar(&odd)])?)?;
        push_pause(lab, &cluster)?;
        for driver in DRIVERS {
            let node = node_with(&cluster, lab, &containerd, driver, "lazy")?;
            let started = look_twice(&node, &wanted)?;
            ensure!(prepares(&node, "NotTaken")? == 1, "{driver}: the odd layer was taken");
            let escaped = fs::metadata(started[1].rootfs.join("escaped"))?;
            ensure!(escaped.uid() == ROOTS[1], "{driver}: an unpacked file belongs to {}", escaped.uid());
        }
        Ok(())
    })
}

/// What an image brings as a volume belongs to whom it belongs in the image.
#[test]
fn a_volume_of_a_pod_with_a_user_namespace_has_the_owners_of_its_image() -> Result<()> {
    with_user_namespaces(|lab, containerd| {
        let look = format!(
            "cd {VOLUME}/owned; read word < secret; echo $(stat -c %u:%g secret other) $word; exec sleep 600"
        );
        let base = busybox(lab, "reader-base")?;
        let reader = assemble(lab, "reader", &["sh", "-c", &look], &[Content::Tree(&base)])?;
        let (cluster, volume, _warm) = site(lab, &image(lab, &[])?)?;
        let wanted = push(&cluster, &reader)?;
        let cri = Cri { root_is: Some(ROOTS[0]), volume: Some(volume), ..Cri::default() };
        DRIVERS.into_iter().try_for_each(|driver| {
            let node = node_with(&cluster, lab, &containerd, driver, "lazy")?;
            printed(start_with(&cri, &node, &wanted, "volume")?, "0:0 1000:1001 private").map(drop)
        })
    })
}

/// A containerd that does not know of idmapped mounts makes copies, and d7y must not map those again.
#[test]
fn copies_for_user_namespaces_are_left_as_they_are() -> Result<()> {
    with_user_namespaces(|lab, containerd| {
        let (cluster, wanted, _warm) = site(lab, &image(lab, &[])?)?;
        for driver in DRIVERS {
            let node = node_with(&cluster, lab, &containerd, driver, "copied")?;
            let _started = printed(start_with(&with_root(ROOTS[1]), &node, &wanted, "copied")?, SEEN)?;
            let copied = bytes_below(&node.node.host.dir.join("snapshotter/s"))?;
            ensure!(copied > DATA_BYTES as u64, "{driver}: {copied} bytes were copied");
        }
        Ok(())
    })
}

fn with_user_namespaces(test: impl FnOnce(&Lab, Containerd) -> Result<()>) -> Result<()> {
    on_containerd_2(|lab, containerd| match lab.places.has_runc() {
        true => test(lab, containerd),
        false => skipped("runc 1.2 or newer, which needs Go"),
    })
}

fn with_root(root: u32) -> Cri {
    Cri { root_is: Some(root), ..Cri::default() }
}

fn site(lab: &Lab, image: &Image) -> Result<(Cluster, Wanted, D7yNode)> {
    let (cluster, wanted, warm) = warm(lab, image)?;
    push_pause(lab, &cluster)?;
    Ok((cluster, wanted, warm))
}

fn image(lab: &Lab, more: &[Content<'_>]) -> Result<Image> {
    let base = busybox(lab, "owned-base")?;
    let dir = lab.dir().join("trees/owned");
    fs::create_dir_all(dir.join("owned"))?;
    let owned = |name: &str| dir.join("owned").join(name);
    fs::write(owned("data"), noise(7, DATA_BYTES))?;
    for (name, mode, owner) in [("secret", 0o640, (0, 0)), ("other", 0o644, (1000, 1001))] {
        fs::write(owned(name), "private\n")?;
        lchown(owned(name), Some(owner.0), Some(owner.1))?;
        fs::set_permissions(owned(name), fs::Permissions::from_mode(mode))?;
    }
    let layers = [Content::Tree(&base), Content::Tree(&dir)];
    assemble(lab, "owned", &LOOK, &layers.iter().chain(more).copied().collect::<Vec<_>>())
}

/// Background fetches would hide what a start reads.
fn node(cluster: &Cluster, lab: &Lab, containerd: Containerd, driver: &str) -> Result<D7yNode> {
    let (peer, snapshotter) = (options(&["fetch.background=false"]), options(&[&format!("driver={driver}")]));
    let node = cluster.node(lab, driver, UNLIMITED, &Extra { containerd, peer, snapshotter })?;
    wait_parked(&node)?;
    Ok(node)
}

/// A node whose containerd has been told how pods with user namespaces get their files.
fn node_with(
    cluster: &Cluster,
    lab: &Lab,
    containerd: &Containerd,
    driver: &str,
    how: &str,
) -> Result<D7yNode> {
    let mut node = node(cluster, lab, containerd.clone(), driver)?;
    let [socket, root] =
        ["snapshotter.sock", "snapshotter"].map(|name| node.node.host.dir.join(name).display().to_string());
    let words = ["config", "--write", "--user-namespaces", how, "--socket", &socket, "--root", &root];
    containerd_command(lab, &node, &words)?;
    restart_containerd(lab, &mut node)?;
    Ok(node)
}

/// Two pods of one image at once, each with users of its own.
fn look_twice(node: &D7yNode, wanted: &Wanted) -> Result<Vec<Started>> {
    let mut all = Vec::new();
    for (number, root) in ROOTS.into_iter().enumerate() {
        let started = printed(start_with(&with_root(root), node, wanted, &format!("pod{number}"))?, SEEN)?;
        for (name, user) in [("made", root), ("other", root + 1000)] {
            let owner = fs::metadata(started.rootfs.join("owned").join(name))?.uid();
            ensure!(owner == user, "{name} belongs to {owner} of the host");
        }
        all.push(started);
    }
    let snapshots = node.node.host.dir.join("snapshotter/s");
    ensure!(bytes_below(&snapshots)? < WRITTEN_BYTES, "the image was copied");
    let words = ["--namespace", CRI_NAMESPACE, "snapshots", "--snapshotter", "d7y", "list"];
    let rows = output(&mut node.node.ctr(&words))?;
    ensure!(!rows.contains("-remap"), "{rows}");
    Ok(all)
}

fn bytes_below(directory: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(directory)? {
        let Ok(entry) = entry else { continue };
        let metadata = entry.metadata()?;
        bytes += metadata.blocks() * 512;
        if metadata.is_dir() {
            bytes += bytes_below(&entry.path())?;
        }
    }
    Ok(bytes)
}
