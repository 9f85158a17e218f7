//! Real peers and schedulers, real sockets, a registry that misbehaves on request.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod advisories;
mod back_to_source;
mod builders;
mod crowded;
mod daemon;
mod disk;
mod drain;
mod early;
mod endpoints;
mod files;
mod gossip;
mod handover;
mod joined;
mod kernel_tls;
mod keys;
mod layer;
mod liar;
mod liars;
mod lost;
mod managed;
mod mirror;
mod moved;
mod parallel;
mod preheats;
mod private;
mod releases;
mod replies;
mod reuse;
mod rig;
mod rights;
mod scheduled;
mod schedulers;
mod scrub;
mod seeds;
mod seekable;
mod slow_disk;
mod tickets;
mod traced;
mod uncompressed;
mod unhealthy;
mod upgrade;
mod way;
mod zones;

use std::time::{Duration, Instant};

use d7y_chassis::Secret;
use d7y_image::IndexSigner;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_types::{ByteRange, LayerRef};
use futures_util::future::try_join_all;

use layer::TestLayer;
use rig::{Cluster, FROM_ORIGIN, any, fallback_after, seed_with};

const SOON: Duration = Duration::from_secs(20);
/// A wait that no test outlasts: a test that passes with it has not depended on that wait.
const NEVER: Duration = Duration::from_secs(600);

fn refused(result: Result<impl std::fmt::Debug, ClientError>) -> (Reason, String) {
    match result {
        Err(ClientError::Refused { reason, message }) => (reason, message),
        Err(error @ ClientError::Deadline(_)) => (error.reason(), error.to_string()),
        other => panic!("expected a refusal, got {other:?}"),
    }
}

fn blob_requests(registry: &FakeRegistry) -> usize {
    registry.seen().iter().filter(|seen| seen.target.contains("/blobs/")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_gives_each_byte_once_and_may_then_go_away() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let (seed, one) = cluster.seed_and_node().await;
    one.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);

    registry.always(Turn::status(500));
    let two = cluster.start("two", Role::Node, &[&seed]).await;
    two.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1, "the second node is served by the swarm");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_from_its_neighbour_when_the_seed_is_gone() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(20, 50_000).await;
    let (seed, one) = cluster.seed_and_node().await;
    one.assert_reads(&reference, &layer).await;
    seed.kill();
    registry.always(Turn::status(500));
    // Listed as a seed: a peer that may be asked.
    let two = cluster.start("two", Role::Node, &[&one]).await;
    two.assert_reads(&reference, &layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_readers_of_one_chunk_cause_one_fetch() {
    let (cluster, _registry, _layer, reference) = Cluster::new().with_layer(4, 60_000).await;
    let seed = cluster.seed_of(&reference).await;

    let two = cluster.start_lazy("two", &[&seed]).await;
    two.client.open_layer(&reference, SOON).await.unwrap();
    let range = ByteRange::new(0, 4096);
    let reads = (0..32).map(|_| two.client.ensure_range(reference.digest, range, SOON));
    try_join_all(reads).await.unwrap();
    // The seed counts a frame after it has sent it.
    seed.wait_for_metric("d7y_peer_uploaded_bytes_total", 1.0).await;
    let frames = seed.metric("d7y_peer_uploaded_bytes_total").await;
    assert!(frames < 70_000.0, "32 reads of one chunk moved {frames} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_seed_the_node_reads_the_origin_itself() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let node = cluster.start("alone", Role::Node, &[]).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);
}

/// Nobody would know otherwise why the seed is of no use.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_whose_key_is_not_listed_is_named() {
    const OTHER_KEY: &str = "2222222222222222222222222222222222222222222222222222222222222222";
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let signing = seed_with(|config| config.index_trust.signing_key = Secret::new(OTHER_KEY));
    let seed = cluster.start_with("seed", &[], signing).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2, "each has read it");
    let [untrusted] = &node.status().await.untrusted_seeds[..] else { panic!("one is named") };
    let key = IndexSigner::from_hex(OTHER_KEY).unwrap().public_key();
    assert_eq!(untrusted.public_key, hex::encode(key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_seed_does_not_keep_a_node_from_its_layer() {
    let (cluster, _registry, layer, reference) = Cluster::with_quick_fallback().with_layer(5, 30_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    seed.kill();
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    node.assert_reads(&reference, &layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_dies_after_long_work_may_come_back() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(100, 50_000).await;
    registry.then([Turn::Stall(2_000_000)]);
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let timeout = Duration::from_secs(4);
    let node = cluster.start_with("node", &[&seed], fallback_after(timeout)).await;
    let reading = std::time::Instant::now();
    let restart = async {
        seed.wait_for_metric(FROM_ORIGIN, 1.0).await;
        // Long after the patience of a node that gets nothing would be over.
        tokio::time::sleep_until((reading + timeout).into()).await;
        let address = seed.crash().await;
        let again = |config: &mut Config| (config.role, config.transfer.listen) = (Role::Seed, address);
        cluster.start_with("seed", &[], again).await
    };
    let (_, _seed) = tokio::join!(node.assert_reads(&reference, &layer), restart);
    assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_origin_refuses_is_said_clearly() {
    let cases = [
        (Turn::status(401), Reason::Unauthorized, "docker login"),
        (Turn::status(403), Reason::Unauthorized, "docker login"),
        (Turn::status(404), Reason::NotFound, "no such blob"),
    ];
    for (turn, reason, says) in cases {
        let (cluster, registry, _layer, reference) = Cluster::new().with_layer(3, 10_000).await;
        registry.always(turn);
        let (_seed, node) = cluster.seed_and_node().await;
        let (got, message) = refused(node.client.open_layer(&reference, SOON).await);
        assert_eq!(got, reason, "{message}");
        assert!(message.contains(says), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59354_a_layer_that_is_not_what_its_digests_say_is_refused_and_not_kept() {
    let registry = FakeRegistry::start().await;
    let good = TestLayer::random(3, 10_000).push(&registry);
    let other = TestLayer::random(4, 10_000).push(&registry);
    let forged_config = LayerRef { diff_id: other.diff_id, ..good.clone() };
    let cluster = Cluster::new();
    let (seed, node) = cluster.seed_and_node().await;
    let (reason, message) = refused(node.client.open_layer(&forged_config, SOON).await);
    assert_eq!(reason, Reason::Misnamed, "{message}");
    assert_eq!(blob_requests(&registry), 1, "once by the seed; containerd's pull checks its verdict");
    assert_eq!(node.client.status(SOON).await.unwrap().layers, []);
    assert_eq!(seed.client.status(SOON).await.unwrap().layers, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_that_breaks_off_is_resumed() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(30, 40_000).await;
    registry.then([Turn::status(503), Turn::status(429)]);
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&reference, &layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_whose_disk_lies_is_found_out_and_the_origin_helps() {
    let (cluster, _registry, layer, reference) = Cluster::with_quick_fallback().with_layer(10, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    cluster.start("one", Role::Node, &[&seed]).await.assert_reads(&reference, &layer).await;
    seed.damage_device(&reference);
    let two = cluster.start_lazy("two", &[&seed]).await;
    two.assert_reads(&reference, &layer).await;
    two.wait_for_metric("d7y_peer_rejected_chunks_total", 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_serves_what_it_kept() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&reference, &layer).await;
    node.stop().await;
    registry.always(Turn::status(500));
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&reference, &layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_fetches_for_readers_that_never_opened_the_layer_again() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    cluster.start("one", Role::Node, &[&seed]).await.assert_reads(&reference, &layer).await;
    registry.always(Turn::status(500));
    let two = cluster.start_lazy("two", &[&seed]).await;
    two.client.open_layer(&reference, SOON).await.unwrap();
    two.stop().await;
    let two = cluster.start_lazy("two", &[&seed]).await;
    let range = ByteRange::new(0, layer.device.len() as u64);
    two.client.ensure_range(reference.digest, range, SOON).await.unwrap();
}

/// Each first read of a layer asked it, and waited a second for it.
#[tokio::test(flavor = "multi_thread")]
async fn first_reads_after_a_restart_wait_for_no_scheduler() {
    const LAYERS: u32 = 24;
    let registry = FakeRegistry::start().await;
    let layers: Vec<_> = (0..LAYERS).map(|n| TestLayer::random(5 + n, 50_000).push(&registry)).collect();
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    // It takes connections and says nothing.
    let scheduler = std::net::TcpListener::bind(any()).unwrap();
    let address = scheduler.local_addr().unwrap().to_string();
    let scheduled = |config: &mut Config| {
        config.standalone = false;
        config.scheduler.address.clone_from(&address);
        config.fetch.background = false;
    };
    let node = cluster.start_with("node", &[&seed], scheduled).await;
    for layer in &layers {
        node.client.open_layer(layer, SOON).await.unwrap();
    }
    node.stop().await;
    let node = cluster.start_with("node", &[&seed], scheduled).await;
    let began = Instant::now();
    for layer in &layers {
        node.client.ensure_range(layer.digest, ByteRange::new(0, 1), SOON).await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_secs(u64::from(LAYERS) / 2), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_layer_gives_its_space_back_and_can_be_had_again() {
    let registry = FakeRegistry::start().await;
    let (first, second) = (TestLayer::random(50, 50_000), TestLayer::random(51, 50_000));
    let (first_reference, second_reference) = (first.push(&registry), second.push(&registry));
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    // Room for one of the two.
    let limited = |config: &mut Config| config.store.limit = d7y_chassis::ByteSize::mib(7);
    let node = cluster.start_with("node", &[&seed], limited).await;
    for _ in 0..2 {
        node.assert_reads(&first_reference, &first).await;
        node.assert_reads(&second_reference, &second).await;
    }
    let status = node.client.status(SOON).await.unwrap();
    assert!(status.store_bytes <= status.store_limit_bytes, "{status:?}");
    assert_eq!(node.metric("d7y_peer_store_full_total").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_serves_uncached_and_raises_one_alarm() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(60, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let limited = |config: &mut Config| {
        config.store.limit = d7y_chassis::ByteSize::mib(1);
        config.fetch.background = false;
    };
    let small = cluster.start_with("small", &[&seed], limited).await;
    small.assert_reads(&reference, &layer).await;
    small.wait_for_metric("d7y_peer_store_full_total", 1.0).await;
    small.wait_for_health(false).await;
    small.wait_for_health(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_layer_that_no_peer_has_exceeds_the_limit_and_is_downloaded_once_more() {
    let (cluster, registry, layer, reference) = Cluster::with_quick_fallback().with_layer(60, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    cluster.start("one", Role::Node, &[&seed]).await.assert_reads(&reference, &layer).await;
    let limited = |config: &mut Config| {
        config.store.limit = d7y_chassis::ByteSize::mib(1);
        config.fetch.background = false;
    };
    let small = cluster.start_with("small", &[&seed], limited).await;
    small.client.open_layer(&reference, SOON).await.unwrap();
    small.client.pin_layers([reference.task()], SOON).await.unwrap();
    seed.crash().await;
    small.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_nobody_can_serve_ends_at_its_deadline() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    cluster.start("one", Role::Node, &[&seed]).await.assert_reads(&reference, &layer).await;
    let two = cluster.start_lazy("two", &[&seed]).await;
    two.client.open_layer(&reference, SOON).await.unwrap();
    seed.crash().await;
    registry.always(Turn::status(500));
    let deadline = Duration::from_millis(700);
    let began = std::time::Instant::now();
    let (reason, _) =
        refused(two.client.ensure_range(reference.digest, ByteRange::new(0, 4096), deadline).await);
    assert_eq!(reason, Reason::Deadline);
    assert!(began.elapsed() < Duration::from_secs(3));
    let beyond = two.client.ensure_range(reference.digest, ByteRange::new(1 << 40, 4096), SOON).await;
    assert_eq!(refused(beyond).0, Reason::Invalid);
}
