//! Several schedulers, one swarm. Most tests have no seed, so that only the origin lease keeps the nodes from the registry.

use std::net::SocketAddr;

use d7y_chassis::config::OriginBudgetConfig;
use d7y_chassis::{HumanDuration, Secret};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_proto::local::{OpenImage, RecordTrace, TraceRun};
use d7y_proto::scheduler as wire;
use d7y_types::rendezvous::{self, NameHash};
use d7y_types::{LayerRef, Sha256Digest};
use futures_util::future::{join_all, select_all};
use serde_json::json;

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::liar::{Liar, Lie};
use crate::liars::Session;
use crate::managed::{Site, layer_requests, placements};
use crate::rig::{Cluster, FROM_ORIGIN, Peer, SEED_KEY, member, metric_at, total, wait_for_metric_at};
use crate::scheduled::join_with;
use crate::way::{Line, Way, from_host};
use crate::{NEVER, SOON, blob_requests};

const NODES: &str = "peers{role=\"node\"}";

async fn scheduler(name: &str) -> Scheduler {
    scheduler_with(name, |_| ()).await
}

async fn scheduler_with(name: &str, change: impl FnOnce(&mut d7y_scheduler::Config)) -> Scheduler {
    let named = |config: &mut d7y_scheduler::Config| {
        config.name = name.into();
        config.join_delay = HumanDuration::from_secs(0);
        change(config);
    };
    Scheduler::start_with(named).await
}

/// A node that trusts the other nodes' indexes.
async fn node(cluster: &Cluster, name: &str, schedulers: &[SocketAddr]) -> Peer {
    let list: Vec<_> = schedulers.iter().map(SocketAddr::to_string).collect();
    let change = |config: &mut Config| {
        config.scheduler.address = list.join(",");
        config.index_trust.signing_key = Secret::new(SEED_KEY);
    };
    join_with(cluster, schedulers[0], name, change).await
}

/// Nodes that are connected to all of `up`.
async fn nodes(cluster: &Cluster, count: usize, listed: &[SocketAddr], up: &[&Scheduler]) -> Vec<Peer> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(node(cluster, &format!("node-{number}"), listed).await);
    }
    join_all(up.iter().map(|scheduler| scheduler.wait_for_metric(NODES, count as f64))).await;
    nodes
}

fn ranks(key: &Sha256Digest, order: &[&str]) -> bool {
    let mut ranked = order.to_vec();
    rendezvous::rank(&mut ranked, key, |name| (NameHash::of(name), *name));
    ranked == order
}

/// A layer for which the schedulers of these names rank in this order.
fn layer_of(registry: &FakeRegistry, order: &[&str]) -> (LayerRef, TestLayer) {
    let layers = (0..).map(|more| TestLayer::random(20, 30_000 + more));
    let mut pushed = layers.map(|layer| (layer.push(registry), layer));
    pushed.find(|(reference, _)| ranks(&reference.task(), order)).unwrap()
}

/// All nodes read a layer whose second half the registry withholds until `event` is over.
async fn read_across(
    registry: &FakeRegistry,
    (reference, layer): &(LayerRef, TestLayer),
    nodes: &[Peer],
    event: impl Future<Output = ()>,
) {
    let rest = registry.withhold(reference.size as usize / 2..usize::MAX);
    let reads = join_all(nodes.iter().map(async |node| {
        node.client.open_layer(reference, SOON * 3).await.unwrap();
        node.assert_reads(reference, layer).await;
    }));
    let meanwhile = async {
        select_all(nodes.iter().map(|node| Box::pin(node.wait_for_metric(FROM_ORIGIN, 1.0)))).await;
        event.await;
        drop(rest);
    };
    tokio::join!(reads, meanwhile);
    let copies = total(nodes, FROM_ORIGIN).await / reference.size as f64;
    assert!((1.0..=1.05).contains(&copies), "{copies} copies from the origin");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_task_has_one_owner_and_one_origin_read() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (a, b) = (scheduler("a").await, scheduler("b").await);
    let one = node(&cluster, "one", &[a.address, b.address]).await;
    let mut all = vec![one];
    for name in ["two", "three"] {
        all.push(node(&cluster, name, &[b.address, a.address]).await);
    }
    join_all([&a, &b].map(|scheduler| scheduler.wait_for_metric(NODES, 3.0))).await;
    for (order, owner, other) in [(["a", "b"], &a, &b), (["b", "a"], &b, &a)] {
        let (reference, layer) = layer_of(&registry, &order);
        let before =
            (owner.metric("assignments_sent_total").await, other.metric("assignments_sent_total").await);
        join_all(all.iter().map(|node| node.assert_reads(&reference, &layer))).await;
        owner.wait_for_metric("open_tasks", 0.0).await;
        assert!(owner.metric("assignments_sent_total").await > before.0, "{order:?}");
        assert_eq!(other.metric("assignments_sent_total").await, before.1, "{order:?}");
    }
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_owner_during_a_download_costs_no_copy() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (a, b) = (scheduler("a").await, scheduler("b").await);
    let nodes = nodes(&cluster, 3, &[a.address, b.address], &[&a, &b]).await;
    let kill = async {
        b.wait_for_metric("tasks", 1.0).await;
        drop(a);
        b.wait_for_metric("open_tasks", 1.0).await;
    };
    read_across(&registry, &layer_of(&registry, &["a", "b"]), &nodes, kill).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_move_away_from_a_scheduler_that_falls_silent() {
    let (registry, cluster, way) = (FakeRegistry::start().await, Cluster::new(), Way::new(Line::Good).await);
    let (a, b) = (scheduler("a").await, scheduler("b").await);
    way.lead_to(a.address);
    let nodes = nodes(&cluster, 3, &[way.address, b.address], &[&a, &b]).await;
    way.set(Line::Silent);
    read_across(&registry, &layer_of(&registry, &["a", "b"]), &nodes, async {}).await;
}

/// The nodes find the new scheduler at different times, because each has its own delay between attempts.
#[tokio::test(flavor = "multi_thread")]
async fn adding_an_owner_during_a_download_costs_no_copy() {
    let (registry, cluster, way) = (FakeRegistry::start().await, Cluster::new(), Way::new(Line::Good).await);
    let a = scheduler("a").await;
    let nodes = nodes(&cluster, 3, &[a.address, way.address], &[&a]).await;
    // Longer than the longest delay between a peer's attempts.
    let b = scheduler_with("b", |config| config.join_delay = HumanDuration::from_secs(8)).await;
    let add = async {
        way.lead_to(b.address);
        b.wait_for_metric("open_tasks", 1.0).await;
        a.wait_for_metric("open_tasks", 0.0).await;
    };
    read_across(&registry, &layer_of(&registry, &["b", "a"]), &nodes, add).await;
}

/// The last old scheduler goes while the new one is still joining.
#[tokio::test(flavor = "multi_thread")]
async fn replacing_all_schedulers_during_a_download_costs_no_copy() {
    let (registry, cluster, way) = (FakeRegistry::start().await, Cluster::new(), Way::new(Line::Good).await);
    let (a, b) = (scheduler("a").await, scheduler("b").await);
    let nodes = nodes(&cluster, 3, &[a.address, b.address, way.address], &[&a, &b]).await;
    let c = scheduler_with("c", |config| config.join_delay = HumanDuration::from_secs(NEVER.as_secs())).await;
    let replace = async {
        way.lead_to(c.address);
        c.wait_for_metric(NODES, 3.0).await;
        c.wait_for_metric("tasks", 1.0).await;
        drop(a);
        b.wait_for_metric("open_tasks", 1.0).await;
        assert_eq!(c.metric("assignments_sent_total").await, 0.0, "a joining scheduler owns nothing");
        drop(b);
        c.wait_for_metric("open_tasks", 1.0).await;
    };
    read_across(&registry, &layer_of(&registry, &["c", "a", "b"]), &nodes, replace).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_addresses_of_one_scheduler_make_one_session() {
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let way = Way::to(scheduler.address, Line::Good).await;
    let node = node(&cluster, "node", &[scheduler.address, way.address]).await;
    let ended = "d7y_scheduler_sessions_ended_total";
    wait_for_metric_at(scheduler.metrics, ended, 1.0).await;
    let (registry, layer) = (FakeRegistry::start().await, TestLayer::random(5, 10_000));
    node.assert_reads(&layer.push(&registry), &layer).await;
    assert_eq!(metric_at(scheduler.metrics, &format!("{ended}{{reason=\"replaced\"}}")).await, 0.0);
}

/// The two layers belong to different schedulers, and the budget allows one download.
#[tokio::test(flavor = "multi_thread")]
async fn a_budget_holds_across_schedulers_and_outlives_its_owner() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let limit = |config: &mut d7y_scheduler::Config| {
        let budget = OriginBudgetConfig { host: registry.host(), connections: 1, ..Default::default() };
        config.origin_budgets = vec![budget];
    };
    let mut both = vec![scheduler_with("a", limit).await, scheduler_with("b", limit).await];
    let nodes = nodes(&cluster, 2, &[both[0].address, both[1].address], &[&both[0], &both[1]]).await;
    let layers = [["a", "b"], ["b", "a"]].map(|order| layer_of(&registry, &order));
    let rest = registry.withhold(1000..usize::MAX);
    let reads =
        nodes.iter().zip(&layers).map(|(node, (reference, layer))| node.assert_reads(reference, layer));
    let [waiting, connections] =
        ["waiting_peers", "connections"].map(|name| format!("budget_{name}{{host=\"{}\"}}", registry.host()));
    let meanwhile = async {
        let waits = both.iter().map(|scheduler| Box::pin(scheduler.wait_for_metric(&waiting, 1.0)));
        let ((), owner, others) = select_all(waits).await;
        drop(others);
        both[owner].wait_for_metric(&connections, 1.0).await;
        assert_eq!(both[1 - owner].metric(&connections).await, 0.0);
        assert!(registry.seen().iter().filter(|seen| seen.is_blob()).count() <= 1);
        both.remove(owner);
        // The waiting node may be heard before the downloading one, and then both download.
        let counted = [1.0, 2.0].map(|count| Box::pin(both[0].wait_for_metric(&connections, count)));
        select_all(counted).await;
        drop(rest);
    };
    tokio::join!(join_all(reads), meanwhile);
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_outlives_its_owner_and_reaches_a_new_one() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let reference = TestLayer::random(10, 60_000).push(&registry);
    let mut digests = (0..=255).map(|byte| Sha256Digest([byte; 32]));
    let manifest_digest = digests.find(|digest| ranks(digest, &["c", "a", "b"])).unwrap().0.to_vec();
    let (a, b) = (scheduler("a").await, scheduler("b").await);
    let first = nodes(&cluster, 1, &[a.address, b.address], &[&a, &b]).await;
    let run = TraceRun { layer: reference.digest.0.to_vec(), first_chunk: 1, chunks: 2 };
    let trace =
        RecordTrace { manifest_digest: manifest_digest.clone(), runs: vec![run], ..Default::default() };
    first[0].client.record_trace(trace, SOON).await.unwrap();
    b.wait_for_metric("traces", 1.0).await;
    drop(a);

    let c = scheduler("c").await;
    let next = node(&cluster, "next", &[b.address, c.address]).await;
    let layers = vec![d7y_peer_client::layer_to_wire(&reference)];
    let image =
        OpenImage { manifest_digest, reference: "registry.example/app:1".into(), layers, wants_blobs: false };
    // A lookup gives up after 300 ms, which a loaded machine can exceed.
    let found = async {
        while !next.client.open_image(image.clone(), SOON).await.unwrap() || c.metric("traces").await == 0.0 {
        }
    };
    tokio::time::timeout(SOON, found).await.expect("the node gets the trace, and gives it to the new owner");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_counts_each_peer_once_and_outlives_a_scheduler() {
    let (site, registry, name, layers) = Site::with_image().await;
    let peers = [site.join("seed", Role::Seed).await, site.join("node", Role::Node).await];
    let second = scheduler_with("second", |config| config.manager = site.manager.section()).await;
    second.wait_for_metric(NODES, 1.0).await;
    second.wait_for_metric("peers{role=\"seed\"}", 1.0).await;
    for path in ["/api/v1/peers", "/api/v1/peers?state=active"] {
        site.wait_for_count(path, 2).await;
    }

    let rest = registry.withhold(100_000..usize::MAX);
    let job = site.preheat_with(&name, "all-peers", json!({})).await;
    peers[0].wait_for_metric(FROM_ORIGIN, 1.0).await;
    assert_eq!(site.ask("GET", "/api/v1/peers", &json!(null)).await.as_array().unwrap().len(), 2);
    drop(second);
    site.wait_for_count("/api/v1/schedulers", 1).await;
    drop(rest);
    let ended = site.assert_ends(job, "SUCCESS").await;
    assert_eq!(placements(&ended).len(), 4, "{ended}");
    assert_eq!(layer_requests(&registry, &layers), 2);
}

/// Neither scheduler gets two complaints about a task of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_liar_caught_on_tasks_of_two_schedulers_is_quarantined_by_both() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let both = [scheduler("a").await, scheduler("b").await];
    let liar = Liar::start(Lie::Rotten, member("liar")).await;
    let sessions = both.iter().map(|at| Session::of("liar", wire::Role::Seed, liar.address, at));
    let mut sessions = join_all(sessions).await;
    let mut nodes = Vec::new();
    for (host, order, session) in [(2, ["a", "b"], 0), (3, ["b", "a"], 1)] {
        let ways = [from_host(host, both[0].address).await, from_host(host, both[1].address).await];
        let node = join_with(&cluster, ways[0], &format!("node-{host}"), |config| {
            config.scheduler.address = format!("{},{}", ways[0], ways[1]);
        })
        .await;
        join_all(both.iter().map(|scheduler| scheduler.wait_for_metric(NODES, f64::from(host - 1)))).await;
        let (reference, layer) = layer_of(&registry, &order);
        sessions[session].claim(reference.task()).await;
        node.assert_reads(&reference, &layer).await;
        nodes.push(node);
    }
    join_all(both.iter().map(|scheduler| scheduler.wait_for_metric("quarantines_total", 1.0))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_connected_and_listed_schedulers() {
    let (cluster, way, a) = (Cluster::new(), Way::new(Line::Refused).await, scheduler("a").await);
    let status = node(&cluster, "node", &[a.address, way.address]).await.status().await;
    assert_eq!(status.schedulers, d7y_peer::status::SchedulersView { connected: 1, listed: 2 });
    assert_eq!(status.gossip, None);
}
