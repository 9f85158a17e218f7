//! An ordinary image starts lazily on two nodes, its bytes taken from where they should come from.

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr};
use d7y_rig::compare;

use crate::images::everything;
use crate::stage::{
    in_lab, layer_bytes, metric, node, printed, serving, serving_data, start, start_with, wait_complete,
    with_nerdctl,
};

#[test]
fn nerdctl_runs_everything_that_a_tar_can_hold() -> Result<()> {
    with_nerdctl(runs_everything)
}

#[test]
fn a_cri_runs_everything_that_a_tar_can_hold() -> Result<()> {
    in_lab(|lab| runs_everything(lab, &Ctr))
}

fn runs_everything(lab: &d7y_rig::lab::Lab, client: &dyn Client) -> Result<()> {
    let image = everything(lab, "all")?;
    let expected = compare::unpacked(lab, &image)?;
    let (cluster, wanted) = serving(lab, &image)?;
    let one = node(&cluster, lab, "node1", &[], &[])?;
    let first = printed(start_with(client, &one, &wanted, "first")?, "up")?;
    compare::container(&expected, &first.rootfs)?.ensure_equal("node 1")?;
    let sent = cluster.registry.counter.total();
    for (digest, size) in &image.layers {
        let blob = sent.blobs.get(digest).context("a layer that nobody asked for")?;
        ensure!(
            blob.body_bytes == *size,
            "{digest} has {size} bytes, and the registry sent {}",
            blob.body_bytes
        );
    }
    wait_complete(&one.peer, &image)?;

    let two = node(&cluster, lab, "node2", &[], &["driver=erofs", "trace.window=0s"])?;
    let second = printed(start_with(client, &two, &wanted, "second")?, "up")?;
    compare::container(&expected, &second.rootfs)?.ensure_equal("node 2")?;
    wait_complete(&two.peer, &image)?;
    let warm = printed(start_with(client, &two, &wanted, "warm")?, "up")?;
    compare::container(&expected, &warm.rootfs)?.ensure_equal("node 2, mounted directly")?;
    let direct = metric(&two.snapshotter, "d7y_snapshotter_mounts_total", &[("kind", "Direct")])?;
    ensure!(direct > 0, "nothing of a complete image was mounted directly");
    ensure!(
        layer_bytes(&cluster, &image) == image.blob_bytes(),
        "node 2 made the registry send layers again"
    );
    Ok(())
}

#[test]
fn what_node_1_has_comes_from_node_1() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 40, 200_000)?;
        let one = node(&cluster, lab, "node1", &[], &[])?;
        let _first = printed(start(&one, &wanted, "first")?, &data.sum())?;
        wait_complete(&one.peer, &data.image)?;
        let two = node(&cluster, lab, "node2", &[], &[])?;
        let _second = printed(start(&two, &wanted, "second")?, &data.sum())?;
        wait_complete(&two.peer, &data.image)?;
        let received = two.peer.received()?;
        ensure!(received.origin_bytes == 0, "node 2 asked the registry: {received:?}");
        ensure!(received.node_bytes > received.seed_bytes, "node 2 asked the seed for more: {received:?}");
        Ok(())
    })
}
