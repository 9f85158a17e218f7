//! The bytes that a node has fetched when an application is ready: without an access trace, and with that of the node before it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{Pair, megabytes, touched};
use d7y_rig::client;
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::Lab;
use d7y_rig::measure::{self, Run};
use d7y_rig::own_disk::Had;

const LINK: Link = Link(Some(500));
const PATIENCE: Duration = Duration::from_secs(300);
const RECORDED: Duration = Duration::from_secs(30);

/// Of the first node and of the second: chunks as they lie on its disk, and as they came. Indexes are not counted.
const NAMES: [[&str; 2]; 2] = [
    ["fetched without a trace, MB", "the same on the wire"],
    ["fetched with a trace, MB", "the same with a trace on the wire"],
];

pub fn measure(lab: &Lab, image: &Image) -> Result<Vec<Pair>> {
    let touched = ("pages touched", megabytes(touched::bytes(lab, image)?));
    let (cluster, client) = (Cluster::managed(lab, Link(None))?, client::usual(&lab.places));
    let wanted = cluster.registry.offer(image, "app")?;
    let jobs = Jobs::of(cluster.manager.as_ref().context("the cluster has a manager")?);
    jobs.preheat_on("all-seeds", &wanted.reference, Instant::now() + PATIENCE, |_| ())?;
    let trace = image.digest.strip_prefix("sha256:").context("a digest of another kind")?;
    let (mut pairs, mut nodes) = (Vec::new(), Vec::<D7yNode>::new());
    for (number, [on_disk, on_the_wire]) in NAMES.into_iter().enumerate() {
        let node = cluster.node(lab, &format!("node{number}"), LINK, &Extra::on_demand())?;
        let run = Run::on(&node, image, &wanted, &cluster.registry.counter);
        let measured = measure::run(client.as_ref(), &run)?;
        pairs.push(((on_disk, megabytes(Had::look(&node.peer, image).bytes(&node.peer)?)), touched));
        pairs.push(((on_the_wire, megabytes(measured.until_first.received.total())), touched));
        measured.started.end();
        let recorder = &nodes.first().unwrap_or(&node).peer;
        let recorded = || recorder.store().join("traces").join(trace).exists();
        recorder.service.daemon.wait_ready(RECORDED, recorded).context("no trace is recorded")?;
        nodes.push(node);
    }
    Ok(pairs)
}
