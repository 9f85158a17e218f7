//! The end of a peer: what is under way is finished, and nobody is sent there any more.

use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_types::{ByteRange, LayerRef};
use tokio::net::TcpStream;

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, fallback_after, seed_with, until};
use crate::scheduled::join_with;
use crate::way::{Line, Way};
use crate::{SOON, blob_requests};

/// Some 400 kB/s.
const SLOW: Line = Line::Slow(Duration::from_millis(40));
/// More than anything takes here that is to be finished.
const DRAIN: HumanDuration = HumanDuration::from_secs(20);

/// A lazy node that has opened the layer over a slow link to the seed.
async fn far_node(cluster: &Cluster, seed: &Peer, layer: &LayerRef) -> Peer {
    seed.client.open_layer(layer, SOON).await.unwrap();
    let link = Way::to(seed.running.transfer, SLOW).await;
    let far = |config: &mut Config| {
        config.fetch.background = false;
        config.seeds = vec![link.address.to_string()];
        config.fetch.origin_fallback_after = HumanDuration::from_secs(60);
        config.shutdown.drain_timeout = DRAIN;
    };
    let node = cluster.start_with("node", &[], far).await;
    node.client.open_layer(layer, SOON).await.unwrap();
    node
}

/// All of a layer in one read.
async fn read_all(node: &Peer, reference: &LayerRef, layer: &TestLayer) {
    let range = ByteRange::new(0, layer.device.len() as u64);
    node.client.ensure_range(reference.digest, range, SOON).await.unwrap();
    node.assert_reads(reference, layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_stops_finishes_a_slow_transfer_and_is_nobodys_parent_any_more() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(60, 50_000).await;
    let scheduler = Scheduler::start().await;
    let role = seed_with(|config| config.shutdown.drain_timeout = DRAIN);
    let seed = join_with(&cluster, scheduler.address, "seed", role).await;
    let node = far_node(&cluster, &seed, &reference).await;

    let stopping = async {
        node.wait_for_metric("d7y_peer_received_bytes_total", 100_000.0).await;
        seed.begin_stop();
        until("it refuses", async || TcpStream::connect(seed.running.transfer).await.is_err()).await;
        scheduler.wait_for_metric("peers{role=\"seed\"}", 0.0).await;
        let left = reference.size as f64 - node.metric("d7y_peer_received_bytes_total").await;
        assert!(
            left > 500_000.0,
            "the transfer was not slow enough to show anything: {left} bytes were left"
        );
        let (seed, began) = (seed, Instant::now());
        seed.stop().await;
        began.elapsed()
    };
    let ((), took) = tokio::join!(read_all(&node, &reference, &layer), stopping);
    assert!(took < Duration::from_secs(15), "{took:?}");
    node.assert_metric("d7y_peer_received_chunks_total{source=\"seed\"}", chunks(&node).await).await;
    assert_eq!(blob_requests(&registry), 1);
}

async fn chunks(node: &Peer) -> f64 {
    f64::from(node.client.status(SOON).await.unwrap().layers[0].chunks)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_answers_the_reads_under_way() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let node = far_node(&cluster, &seed, &reference).await;
    let client = node.client.clone();
    let range = ByteRange::new(0, layer.device.len() as u64);
    let read = client.ensure_range(reference.digest, range, SOON);
    let stopping = async {
        node.wait_for_metric("d7y_peer_received_bytes_total", 100_000.0).await;
        assert!(node.metric("d7y_peer_received_bytes_total").await < 1_000_000.0);
        node.stop().await;
    };
    // There is no successor that could answer.
    let (read, ()) = tokio::join!(read, stopping);
    read.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_stops_finishes_what_it_reads_from_the_origin_for_who_follows() {
    let registry = FakeRegistry::start().await;
    let layer = TestLayer::random(60, 50_000);
    let reference = layer.push(&registry);
    // The first part, then nothing for as long as the seed waits.
    registry.then([Turn::Stall(300_000)]);
    let cluster = Cluster::new();
    let role = |config: &mut Config| {
        config.role = Role::Seed;
        config.origin.timeouts.idle = Some(Duration::from_secs(2).into());
        config.shutdown.drain_timeout = DRAIN;
    };
    let seed = cluster.start_with("seed", &[], role).await;
    let node = cluster.start_with("node", &[&seed], fallback_after(Duration::from_secs(60))).await;
    let stopping = async {
        node.wait_for_metric("d7y_peer_received_bytes_total", 1.0).await;
        seed.stop().await;
    };
    let (opened, ()) = tokio::join!(node.client.open_layer(&reference, SOON), stopping);
    opened.unwrap();
    assert_eq!(blob_requests(&registry), 2, "the read and its other part");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_end_within_the_deadline_is_cut() {
    let (cluster, registry, _layer, reference) = Cluster::new().with_layer(5, 50_000).await;
    registry.always(Turn::Stall(1000));
    let short = |config: &mut Config| {
        config.shutdown.drain_timeout = HumanDuration::from_secs(2);
        config.shutdown.stop_timeout = HumanDuration::from_secs(60);
    };
    let node = cluster.start_with("node", &[], short).await;
    let client = node.client.clone();
    let opening = tokio::spawn(async move { client.open_layer(&reference, SOON).await });
    node.wait_for_metric("d7y_peer_received_bytes_total", 1.0).await;
    let began = Instant::now();
    node.stop().await;
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(2) && took < Duration::from_secs(20), "{took:?}");
    opening.abort();
}
