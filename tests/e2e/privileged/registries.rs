//! Registry faults, each against plain containerd and against d7y. d7y must start a container wherever containerd does, and cost the
//! registry no more bytes or requests. The client is nerdctl, which pulls with containerd's own resolver.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use d7y_rig::client::{Client, Wanted};
use d7y_rig::cluster::Cluster;
use d7y_rig::counter::{Answer, Asked, Traffic};
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use http::header::{LOCATION, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use tokio::sync::Barrier;

use self::Bound::{Copies, Plain};
use crate::images::{STAY, noise};
use crate::privileged::formats::changed;
use crate::stage::{SOON, UNLIMITED, node, opened, push, wait_until, with_nerdctl};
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
    bound: Bound,
    /// The image's config names another diff ID for the layer.
    has_wrong_diff_id: bool,
}

/// The most that d7y may cost the registry. `docs/explanation/guarantees.md` says why some faults cost more than plain pulls.
#[derive(Clone, Copy)]
enum Bound {
    /// No more than plain pulls.
    Plain,
    /// That, and no more than this many copies of the layer.
    Copies(f64),
    /// Plain pulls, and the seed's failed attempts: so many copies and requests for the cluster, with any number of nodes.
    PlainAnd { copies: u64, requests: u64 },
}

/// The seed reads two bad replies before containerd pulls.
const BAD_REPLIES: Bound = Bound::PlainAnd { copies: 2, requests: 2 };
const ONE_READ: Bound = Bound::PlainAnd { copies: 1, requests: 1 };

const fn requests(requests: u64) -> Bound {
    Bound::PlainAnd { copies: 0, requests }
}

const fn fault(name: &'static str, bound: Bound, answer: fn(&Request<'_>) -> Answer) -> Fault {
    Fault { name, answer, bound, has_wrong_diff_id: false }
}

/// CI runs the first [`IN_CI`].
const FAULTS: &[Fault] = &[
    fault("none", Plain, |_| Answer::Pass),
    fault("503 for the seed", Plain, |it| when(it.is_seed, status(503))),
    fault("wrong byte always", BAD_REPLIES, |_| Answer::Flip(500_000)),
    fault("cut once", Plain, |it| when(it.earlier == 0, Answer::Break(500_000))),
    fault("redirect loop", requests(2), |it| {
        let to = HeaderValue::from_bytes(it.asked.path.as_bytes()).expect("a path fits in a header");
        Answer::Refuse(StatusCode::TEMPORARY_REDIRECT, vec![(LOCATION, to)])
    }),
    fault("404", requests(1), |_| status(404)),
    fault("connections refused for 5 s", Copies(1.05), |it| {
        when(it.earlier == 0, Answer::Outage(500_000, Duration::from_secs(5)))
    }),
    fault("two stalls of 3 s", Copies(1.3), |it| match it.earlier {
        0 => Answer::Stall(&[300_000, 900_000], Duration::from_secs(3)),
        // The seed has left the first connection during its stall.
        1 if it.is_seed => Answer::Stall(&[300_000], Duration::from_secs(3)),
        _ => Answer::Pass,
    }),
    fault("cut always", Plain, |_| Answer::Break(400_000)),
    fault("cut once, no ranges", Plain, |it| match it.earlier {
        0 => Answer::Break(500_000),
        _ => Answer::IgnoreRange,
    }),
    fault("wrong byte once", Plain, |it| when(it.earlier == 0, Answer::Flip(500_000))),
    fault("wrong byte for the seed", BAD_REPLIES, |it| when(it.is_seed, Answer::Flip(500_000))),
    fault("503 once", Plain, |it| when(it.earlier == 0, status(503))),
    fault("429 once", Plain, |it| when(it.earlier == 0, status(429))),
    fault("slow first byte", Plain, |_| Answer::Late(Duration::from_secs(2))),
    fault("503 always", requests(6), |_| status(503)),
    fault("429 always", requests(6), |_| status(429)),
    fault("503 with Retry-After always", requests(6), |_| {
        Answer::Refuse(StatusCode::SERVICE_UNAVAILABLE, vec![(RETRY_AFTER, HeaderValue::from_static("1"))])
    }),
    Fault { has_wrong_diff_id: true, ..fault("wrong diff ID", ONE_READ, |_| Answer::Pass) },
];
const IN_CI: usize = 6;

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
        if fault.has_wrong_diff_id {
            // The last row's rule would hold up the copy of the config.
            cluster.registry.counter.set_rule(None);
            let other = format!("sha256:{}", "7".repeat(64));
            changed(lab, &wanted.reference, &wanted.reference.repository, |_, config| {
                config["rootfs"]["diff_ids"][1] = other.into();
            })?;
        }
        let run = |nodes: &[Node], snapshotter| {
            inject(&cluster, &image, fault, nodes.len());
            let outcome = start_all(&cluster, client, nodes, &Wanted { snapshotter, ..wanted.clone() })?;
            wait_until("the registry is back", || Ok(!cluster.registry.counter.is_down())).map(|()| outcome)
        };
        let (expected, limit) = run(&plain, Snapshotter::Overlayfs)?;
        let (started, cost) = run(&lazy, Snapshotter::D7y)?;
        let copies = |sent: &Traffic| {
            sent.blobs.get(layer).map_or(0, |blob| blob.body_bytes) as f64 / *layer_bytes as f64
        };
        let row = format!(
            "{}, {nodes} nodes: d7y started {started} for {:.2} copies in {} requests, containerd {expected} for {:.2} in {}",
            fault.name,
            copies(&cost),
            cost.requests,
            copies(&limit),
            limit.requests
        );
        eprintln!("    {row}");
        ensure!(number > 0 || expected == nodes, "containerd fails without a fault: {row}");
        let has_asked = |sent: &Traffic| sent.blobs.get(layer).is_some_and(|blob| blob.requests > 0);
        ensure!(has_asked(&cost) && has_asked(&limit), "the layer was not requested: {row}");
        let (more_copies, more_requests) = match fault.bound {
            Bound::PlainAnd { copies, requests } => (copies, requests),
            Plain | Copies(_) => (0, 0),
        };
        // A plain node that failed where d7y started would pull again, which is at least one more request for the layer.
        let pulls_again = started.saturating_sub(expected) as u64;
        let is_cheap = cost.body_bytes <= limit.body_bytes + more_copies.max(pulls_again) * layer_bytes
            && cost.requests <= limit.requests + more_requests.max(pulls_again)
            && !matches!(fault.bound, Copies(most) if started < nodes || copies(&cost) > most);
        if started < expected || !is_cheap {
            failed.push(row);
        }
    }
    ensure!(failed.is_empty(), "d7y is worse than containerd:\n{}", failed.join("\n"));
    Ok(())
}

fn inject(cluster: &Cluster, image: &Image, fault: &Fault, nodes: usize) {
    let (base, layer) = (image.layers[0].0.clone(), image.layers[1].0.clone());
    let (answer, count, all) = (fault.answer, AtomicU32::new(0), Arc::new(Barrier::new(nodes)));
    let seed: IpAddr = cluster.seed.address();
    cluster.registry.counter.set_rule(Some(Arc::new(move |asked| {
        match &asked.blob {
            Some(blob) if *blob == layer => {}
            // The config. Nodes get it together, so that a fault of the layer finds all of them past the manifest.
            Some(blob) if *blob != base => return Answer::Together(all.clone()),
            _ => return Answer::Pass,
        }
        answer(&Request {
            asked,
            earlier: count.fetch_add(1, Ordering::Relaxed),
            is_seed: asked.client == seed,
        })
    })));
}

/// Starts the image on all nodes at once. Returns the number of containers that ran, and the registry's traffic.
fn start_all(
    cluster: &Cluster,
    client: &dyn Client,
    nodes: &[Node],
    wanted: &Wanted,
) -> Result<(usize, Traffic)> {
    let (counter, is_lazy) = (&cluster.registry.counter, matches!(wanted.snapshotter, Snapshotter::D7y));
    // A late request of the seed must not raise the limit that plain pulls set.
    let sent = || match is_lazy {
        true => counter.total(),
        false => counter.total().since(&counter.of(cluster.seed.address())),
    };
    let failures = || opened(cluster, "failed");
    let (before, failures_before) = (sent(), failures()?);
    let runs = |node: &Node| {
        let started = client.start(node, wanted, &wanted.reference.tag);
        let output = started.and_then(|started| started.first_output(SOON));
        output.inspect_err(|error| eprintln!("      {}: {error:#}", node.host.name)).is_ok()
    };
    let started = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| runs(node))).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).filter(|ran| *ran).count()
    });
    // The seed may retry after the nodes have given up, and those requests count too.
    if is_lazy && started == 0 {
        wait_until("the seed gives up the layer", || Ok(failures()? > failures_before))?;
    }
    Ok((started, sent().since(&before)))
}
