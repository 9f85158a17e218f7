//! Registry faults, each against plain containerd and against d7y. d7y must start a container wherever containerd does, and cost the
//! registry no more bytes or requests. The client is nerdctl, which pulls with containerd's own resolver.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use d7y_bench::rig::client::{Client, Wanted};
use d7y_bench::rig::cluster::Cluster;
use d7y_bench::rig::counter::{Answer, Asked, Traffic};
use d7y_bench::rig::image::{Content, assemble, busybox};
use d7y_bench::rig::lab::Lab;
use d7y_bench::rig::node::{Node, Snapshotter};
use http::header::LOCATION;
use http::{HeaderValue, StatusCode};

use crate::images::{STAY, noise};
use crate::stage::{SOON, UNLIMITED, node, push, with_nerdctl};
use crate::tar::Tar;

/// Large enough for nodes to share the layer's blob.
const LAYER_BYTES: u64 = 1_500_000;

/// A request for the faulty layer.
struct Request<'a> {
    asked: &'a Asked,
    /// The number of earlier requests for the layer, from all clients.
    earlier: u32,
    is_seed: bool,
}

struct Fault {
    name: &'static str,
    answer: fn(&Request<'_>) -> Answer,
    excess: Excess,
}

/// The load by which d7y is known to exceed plain pulls, for the whole cluster. Each is listed in `docs/reference/limitations.md`.
#[derive(Clone, Copy)]
struct Excess {
    copies: u64,
    requests: u64,
}

const NONE: Excess = Excess { copies: 0, requests: 0 };
/// The seed reads three bad replies before containerd pulls.
const BAD_REPLIES: Excess = Excess { copies: 3, requests: 3 };

const fn requests(requests: u64) -> Excess {
    Excess { copies: 0, requests }
}

const fn fault(name: &'static str, excess: Excess, answer: fn(&Request<'_>) -> Answer) -> Fault {
    Fault { name, answer, excess }
}

/// CI runs the first [`IN_CI`].
const FAULTS: &[Fault] = &[
    fault("none", NONE, |_| Answer::Pass),
    fault("503 for the seed", requests(5), |it| when(it.is_seed, status(503))),
    fault("wrong byte always", BAD_REPLIES, |_| Answer::Flip(500_000)),
    fault("cut once", NONE, |it| when(it.earlier == 0, Answer::Break(500_000))),
    fault("cut always", NONE, |_| Answer::Break(400_000)),
    fault("cut once, no ranges", NONE, |it| match it.earlier {
        0 => Answer::Break(500_000),
        _ => Answer::IgnoreRange,
    }),
    fault("wrong byte once", NONE, |it| when(it.earlier == 0, Answer::Flip(500_000))),
    fault("wrong byte for the seed", BAD_REPLIES, |it| when(it.is_seed, Answer::Flip(500_000))),
    fault("503 once", NONE, |it| when(it.earlier == 0, status(503))),
    fault("429 once", NONE, |it| when(it.earlier == 0, status(429))),
    fault("404", NONE, |_| status(404)),
    fault("slow first byte", NONE, |_| Answer::Late(Duration::from_secs(2))),
    fault("redirect loop", requests(10), |it| {
        let to = HeaderValue::from_str(&it.asked.path).expect("a path fits in a header");
        Answer::Refuse(StatusCode::TEMPORARY_REDIRECT, vec![(LOCATION, to)])
    }),
];
const IN_CI: usize = 4;

fn when(is_faulty: bool, answer: Answer) -> Answer {
    if is_faulty { answer } else { Answer::Pass }
}

fn status(code: u16) -> Answer {
    Answer::Refuse(StatusCode::from_u16(code).expect("a status code"), Vec::new())
}

#[test]
fn registry_faults_cost_no_more_than_with_plain_containerd() -> Result<()> {
    let faults = &FAULTS[..d7y_skip::size(IN_CI, FAULTS.len())];
    for nodes in d7y_skip::size(&[2][..], &[2, 8]) {
        with_nerdctl(|lab, client| compare(lab, client, *nodes, faults))?;
    }
    Ok(())
}

fn compare(lab: &Lab, client: &dyn Client, nodes: usize, faults: &[Fault]) -> Result<()> {
    let cluster = Cluster::start(lab, UNLIMITED)?;
    let (mut plain, mut lazy, mut daemons) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..nodes {
        plain.push(Node::start(lab, lab.host(&format!("plain{number}"), UNLIMITED)?, None)?);
        let node = node(&cluster, lab, &format!("node{number}"), &[], &[])?;
        node.peer.wait_connected()?;
        lazy.push(node.node.clone());
        daemons.push(node);
    }
    cluster.seed.wait_connected()?;
    let (base, mut failed) = (busybox(lab, "base")?, Vec::new());
    let base = crate::images::tar(&base, ".")?;
    for (number, fault) in (0..).zip(faults) {
        let tar = Tar::default().file(b"noise", &noise(number + 1, LAYER_BYTES as usize)).end();
        let image =
            assemble(lab, &format!("row{number}"), &STAY, &[Content::Tar(&base), Content::Tar(&tar)])?;
        let (wanted, (layer, layer_bytes)) = (push(&cluster, &image)?, &image.layers[1]);
        let run = |nodes: &[Node], snapshotter| {
            inject(&cluster, layer, fault);
            start_all(&cluster, client, nodes, &Wanted { snapshotter, ..wanted.clone() })
        };
        let (expected, limit) = run(&plain, Snapshotter::Overlayfs);
        let (started, cost) = run(&lazy, Snapshotter::D7y);
        let row = format!(
            "{}, {nodes} nodes: d7y started {started} for {} bytes in {} requests, containerd {expected} for {} in {}",
            fault.name, cost.body_bytes, cost.requests, limit.body_bytes, limit.requests
        );
        eprintln!("    {row}");
        ensure!(number > 0 || expected == nodes, "containerd fails without a fault: {row}");
        let is_cheap = cost.body_bytes <= limit.body_bytes + fault.excess.copies * layer_bytes
            && cost.requests <= limit.requests + fault.excess.requests;
        if started < expected || !is_cheap {
            failed.push(row);
        }
    }
    ensure!(failed.is_empty(), "d7y is worse than containerd:\n{}", failed.join("\n"));
    Ok(())
}

fn inject(cluster: &Cluster, layer: &str, fault: &Fault) {
    let (layer, answer, count) = (layer.to_owned(), fault.answer, AtomicU32::new(0));
    let seed: IpAddr = cluster.seed.address();
    cluster.registry.counter.set_rule(Some(Arc::new(move |asked| {
        if asked.blob.as_ref() != Some(&layer) {
            return Answer::Pass;
        }
        answer(&Request {
            asked,
            earlier: count.fetch_add(1, Ordering::Relaxed),
            is_seed: asked.client == seed,
        })
    })));
}

/// Starts the image on all nodes at once. Returns the number of containers that ran, and the registry's traffic.
fn start_all(cluster: &Cluster, client: &dyn Client, nodes: &[Node], wanted: &Wanted) -> (usize, Traffic) {
    let before = cluster.registry.counter.total();
    let runs = |node: &Node| {
        let started = client.start(node, wanted, &wanted.reference.tag);
        let output = started.and_then(|started| started.first_output(SOON));
        output.inspect_err(|error| eprintln!("      {}: {error:#}", node.host.name)).is_ok()
    };
    let started = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| runs(node))).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).filter(|ran| *ran).count()
    });
    (started, cluster.registry.counter.total().since(&before))
}
