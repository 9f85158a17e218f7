//! An image that `d7y containerd repair` copies to another snapshotter has the files of a plain pull, with all their attributes.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri};
use d7y_rig::cluster::D7yNode;
use d7y_rig::command::{command, output, run};
use d7y_rig::compare::{self, Tree};
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;
use sha2::{Digest, Sha256};

use super::switch::repair;
use crate::images::{STAY, everything};
use crate::stage::{ctr, in_lab, node, restart_containerd, serving};

#[test]
fn every_kind_of_file_is_copied_exactly() -> Result<()> {
    in_lab(|lab| check(lab, &everything(lab, "all")?, "fuse", &["overlayfs", "d7y"]))
}

#[test]
fn layers_of_the_erofs_driver_are_copied_exactly() -> Result<()> {
    in_lab(|lab| check(lab, &everything(lab, "all")?, "erofs", &["overlayfs"]))
}

/// `native` keeps a whole tree for each layer, as `zfs` and `btrfs` do.
#[test]
fn a_snapshotter_without_overlays_gets_and_gives_exact_copies() -> Result<()> {
    in_lab(|lab| check(lab, &everything(lab, "all")?, "fuse", &["native", "d7y"]))
}

/// Without its ACL, the file would be readable by its group.
#[test]
fn acls_are_copied() -> Result<()> {
    in_lab(|lab| {
        let (base, top) = (busybox(lab, "base")?, lab.dir().join("top"));
        make_dir(top.join("shared"))?;
        fs::write(top.join("shared/key"), "secret")?;
        // Version 2, and then the tag, permissions and id of the owner, user 1000, the group, the mask and others.
        let entries =
            [(1, 6, u32::MAX), (2, 4, 1000), (4, 0, u32::MAX), (16, 4, u32::MAX), (32, 0, u32::MAX)];
        let words = entries
            .into_iter()
            .flat_map(|(tag, permissions, id): (u32, u32, u32)| [tag | permissions << 16, id]);
        let acl: Vec<u8> = [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
        for (path, name) in
            [("shared/key", "system.posix_acl_access"), ("shared", "system.posix_acl_default")]
        {
            rustix::fs::setxattr(top.join(path), name, &acl, rustix::fs::XattrFlags::empty())?;
        }
        let mut tar =
            command("tar", ["--create", "--format=posix", "--xattrs", "--xattrs-include=*", "--directory"]);
        let tar = tar.arg(&top).arg("shared").output()?.stdout;
        let image = assemble(lab, "acl", &STAY, &[Content::Tree(&base), Content::Tar(&tar)])?;
        let copied = check_with_tree(lab, &image, "fuse", &["overlayfs", "d7y"])?;
        let key = copied.entries.get(&b"shared/key"[..]).context("the file is missing")?;
        ensure!(key.xattrs.get(&b"system.posix_acl_access"[..]) == Some(&acl), "{key:?}");
        Ok(())
    })
}

fn check(lab: &Lab, image: &Image, driver: &str, snapshotters: &[&str]) -> Result<()> {
    check_with_tree(lab, image, driver, snapshotters).map(drop)
}

/// Pulls the image lazily, has it copied to each snapshotter in turn, and returns the last copy's tree.
fn check_with_tree(lab: &Lab, image: &Image, driver: &str, snapshotters: &[&str]) -> Result<Tree> {
    let (cluster, wanted) = serving(lab, image)?;
    let mut node = node(&cluster, lab, "node", &[], &[&format!("driver={driver}")])?;
    Cri::default().pull(&node.node, &wanted)?;
    run(&mut ctr(
        &node,
        &["images", "label", &wanted.reference.to_string(), "io.cri-containerd.pinned=pinned"],
    ))?;
    let top = &chain_id(image)?;
    let (mut source, mut tree) = ("d7y", scan(lab, &node, "d7y", top)?);
    for target in snapshotters {
        select(lab, &mut node, target)?;
        repair(lab, &node)?;
        let copy = scan(lab, &node, target, top)?;
        compare::trees(&tree, &copy, &BTreeSet::new()).ensure_equal(&format!("{source} and {target}"))?;
        let label = format!("containerd.io/gc.ref.snapshot.{source}=");
        run(&mut ctr(&node, &["content", "label", &image.id()?, &label]))?;
        node.node.of_pods().collect_garbage()?;
        let left = output(&mut ctr(&node, &["snapshots", "--snapshotter", source, "list"]))?;
        ensure!(left.lines().count() == 1, "{source} still has snapshots: {left}");
        (source, tree) = (target, copy);
    }
    Ok(tree)
}

/// Makes this the snapshotter of the CRI plugin.
fn select(lab: &Lab, node: &mut D7yNode, snapshotter: &str) -> Result<()> {
    let file = node.node.config_file();
    let setting = |line: &str| match line.split_once("snapshotter = ") {
        Some((indent, _)) if indent.trim().is_empty() => format!("{indent}snapshotter = \"{snapshotter}\"\n"),
        _ => format!("{line}\n"),
    };
    fs::write(&file, fs::read_to_string(&file)?.lines().map(setting).collect::<String>())?;
    restart_containerd(lab, node)
}

fn scan(lab: &Lab, node: &D7yNode, snapshotter: &str, top: &str) -> Result<Tree> {
    let (root, snapshots) = (lab.dir().join("view"), ["snapshots", "--snapshotter", snapshotter]);
    make_dir(&root)?;
    // No lease holds the view, so a pending collection would remove it.
    node.node.of_pods().collect_garbage()?;
    let view = output(ctr(node, &snapshots).args(["view", "--target"]).arg(&root).args(["view", top]))?;
    run(ctr(node, &snapshots).args(["label", "view", "containerd.io/gc.root=test"]))?;
    run(&mut command("sh", ["-ec", &view]))?;
    let tree = Tree::scan(&root);
    run(command("umount", [&root]).arg("--recursive"))?;
    run(ctr(node, &snapshots).args(["rm", "view"]))?;
    tree
}

fn chain_id(image: &Image) -> Result<String> {
    let stack =
        |below, diff_id| format!("sha256:{}", hex::encode(Sha256::digest(format!("{below} {diff_id}"))));
    image.diff_ids()?.into_iter().reduce(stack).context("the image has no layers")
}
