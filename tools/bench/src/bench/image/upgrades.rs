//! The bytes that a node fetches of an image, all of which is read, when it has the version before.

use std::collections::HashSet;

use anyhow::{Result, ensure};

use super::{Pair, megabytes};
use d7y_rig::client::{Ctr, Wanted};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::compare::{Kind, Tree};
use d7y_rig::host::Link;
use d7y_rig::image::recipe::OUTDATED;
use d7y_rig::image::{Image, obtain_tagged};
use d7y_rig::lab::Lab;
use d7y_rig::node::Snapshotter;

/// Nothing for an image without an earlier version.
pub fn measure(lab: &Lab, new: &Image) -> Result<Vec<Pair>> {
    let Some(old) = obtain_tagged(lab, &OUTDATED, std::slice::from_ref(&new.tag))?.pop() else {
        return Ok(Vec::new());
    };
    let cluster = Cluster::start(lab, Link(None))?;
    let node = cluster.node(lab, "node", Link(None), &Extra::on_demand())?;
    let read = |image: &Image, tag: &str| {
        let reference = cluster.registry.push_as(image, "app", tag)?.parse()?;
        let before = node.peer.received()?;
        let held = Ctr.hold(&node.node, &Wanted { reference, snapshotter: Snapshotter::D7y }, tag)?;
        anyhow::Ok((Tree::scan(&held.rootfs)?, node.peer.received()?.since(before).total()))
    };
    let ((before, _), (after, fetched)) = (read(&old, "old")?, read(new, "new")?);
    let shared = old.diff_ids()?.iter().zip(new.diff_ids()?).take_while(|(old, new)| *old == new).count();
    ensure!((1..new.layers.len()).contains(&shared), "the versions have {shared} layers in common");
    let pulled = new.layers[shared..].iter().map(|(_, bytes)| bytes).sum();
    let known: HashSet<_> = contents(&before).collect();
    let changed = contents(&after).filter(|file| !known.contains(file)).map(|(bytes, _)| bytes).sum();
    let fetched = ("chunks fetched of an upgrade, MB", megabytes(fetched));
    Ok(vec![
        (fetched, ("a plain pull", megabytes(pulled))),
        (fetched, ("changed files, uncompressed", megabytes(changed))),
    ])
}

/// Length and digest of each file.
fn contents(tree: &Tree) -> impl Iterator<Item = (u64, [u8; 32])> {
    tree.entries.values().filter_map(|entry| match entry.kind {
        Kind::File { size, sha256 } => Some((size, sha256)),
        _ => None,
    })
}
