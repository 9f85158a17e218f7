//! What a sick member costs the others. Each test is a fault that was seen: egress of the registry grew with the number of nodes,
//! or containers waited for minutes.

use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_types::{ByteRange, LayerRef};
use futures_util::future::{join_all, try_join_all};

use crate::daemon::Scheduler;
use crate::files::{content, wanted};
use crate::layer::TestLayer;
use crate::liar::{Liar, Lie};
use crate::rig::{Cluster, Peer, member, seed_with};
use crate::scheduled::{join_nodes, join_with};
use crate::way::{Line, Way};
use crate::{SOON, blob_requests};

const NODES: usize = 4;

/// A node and the seed of a cluster that is given one try by its registry each time.
fn hasty(config: &mut Config) {
    config.fetch.background = false;
    config.fetch.origin_fallback_after = HumanDuration::from_secs(8);
    config.origin.retry.attempts = std::num::NonZeroU32::MIN;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_registry_is_ridden_out_by_the_seed_and_read_once() {
    for turn in [Turn::status(503), Turn::status(429)] {
        let (cluster, registry, layer, reference) = Cluster::new().with_layer(20, 50_000).await;
        let scheduler = Scheduler::start().await;
        let role = seed_with(hasty);
        let _seed = join_with(&cluster, scheduler.address, "seed", role).await;
        let nodes = join_nodes(&cluster, scheduler.address, NODES, hasty).await;
        registry.then([turn.clone(), turn.clone()]);
        join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
        assert_eq!(blob_requests(&registry), 3, "two refusals and one read for all: {turn:?}");
    }
}

/// Pulls went on failing for some seconds, and the next one waited for another twelve.
#[tokio::test(flavor = "multi_thread")]
async fn a_repaired_registry_is_read_at_once() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let scheduler = Scheduler::start().await;
    let role = seed_with(hasty);
    let _seed = join_with(&cluster, scheduler.address, "seed", role).await;
    let long_timeout = |config: &mut Config| {
        hasty(config);
        // Who waited for it would come too late.
        config.fetch.origin_fallback_after = HumanDuration::from_secs(60);
    };
    let node = join_with(&cluster, scheduler.address, "node", long_timeout).await;
    let (tried, other) = (TestLayer::random(20, 50_000), TestLayer::random(21, 50_000));
    registry.always(Turn::status(503));
    let reference = tried.push(&registry);
    assert!(node.client.open_layer(&reference, Duration::from_secs(3)).await.is_err());
    registry.always(Turn::Serve);
    let repaired = Instant::now();
    let new = other.push(&registry);
    tokio::join!(node.assert_reads(&reference, &tried), node.assert_reads(&new, &other));
    // The pause before the next attempt is 4 s by then; the rest is for a busy machine.
    assert!(repaired.elapsed() < Duration::from_secs(10), "{:?}", repaired.elapsed());
}

/// The index is known, and the seed that had the chunks is gone.
async fn unheld(registry: &FakeRegistry, layer: &TestLayer) -> (Cluster, Peer, LayerRef) {
    let reference = layer.push(registry);
    let cluster = Cluster::with_quick_fallback();
    let seed = cluster.seed_of(&reference).await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    seed.crash().await;
    (cluster, node, reference)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_byte_in_a_reply_is_no_changed_layer() {
    let registry = FakeRegistry::start().await;
    let layer = TestLayer::random(20, 50_000);
    let (_cluster, node, reference) = unheld(&registry, &layer).await;
    registry.then([Turn::Flip(reference.size as usize / 3)]);
    node.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 3, "the seed's read, the bad reply, and a good one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_read_where_another_image_has_it() {
    let (gone, other) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let layer = TestLayer::random(20, 50_000);
    let (_cluster, node, reference) = unheld(&gone, &layer).await;
    gone.always(Turn::status(404));
    let elsewhere = layer.push(&other);
    assert_eq!(reference.digest, elsewhere.digest);
    node.assert_reads(&elsewhere, &layer).await;
    assert_eq!(blob_requests(&other), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rotten_frame_at_the_only_seed_costs_one_chunk_and_is_repaired() {
    let (cluster, registry, layer, reference) = Cluster::with_quick_fallback().with_layer(20, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    seed.damage_device(&reference);
    registry.always(Turn::status(500));
    let read = async |first: u64, deadline| {
        let range = ByteRange::new(first * (52 << 10), 4096);
        node.client.ensure_range(reference.digest, range, deadline).await
    };
    assert!(
        read(0, Duration::from_secs(1)).await.is_err(),
        "the first chunk is rotten, and nobody else has it"
    );
    for chunk in 1..20 {
        read(chunk, SOON).await.unwrap();
    }
    // It is told, looks, and says that it has the chunk no more.
    seed.wait_for_metric("d7y_peer_damaged_chunks_total", 1.0).await;
    registry.always(Turn::Serve);
    node.assert_reads(&reference, &layer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_does_not_wait_for_a_parent_that_falls_silent() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(200, 50_000).await;
    let way = Way::new(Line::Good).await;
    let one = cluster.start("one", Role::Seed, &[]).await;
    one.assert_reads(&reference, &layer).await;
    way.lead_to(one.running.transfer);
    let two = cluster.start("two", Role::Seed, &[&one]).await;
    two.assert_reads(&reference, &layer).await;
    let both = |config: &mut Config| {
        config.fetch.background = false;
        config.seeds.push(way.address.to_string());
    };
    let node = cluster.start_with("node", &[&two], both).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    registry.always(Turn::status(500));
    let read = |chunks: std::ops::Range<u64>, deadline| {
        let ranges = chunks.map(|chunk| ByteRange::new(chunk * (52 << 10), 4096));
        try_join_all(ranges.map(|range| node.client.ensure_range(reference.digest, range, deadline)))
    };
    let uploaded = one.metric("d7y_peer_uploaded_bytes_total").await;
    read(0..1, SOON).await.unwrap();
    node.wait_for_metric("d7y_peer_connected_parents", 2.0).await;
    // Each of them is asked for some of what is read at once.
    let mut first = 1;
    while one.metric("d7y_peer_uploaded_bytes_total").await == uploaded {
        read(first..first + 8, SOON).await.unwrap();
        first += 8;
    }
    way.set(Line::Silent);
    read(first..180, SOON).await.unwrap();
    node.wait_for_metric("d7y_peer_hedged_chunks_total", 1.0).await;
}

/// It was asked 121,841 times, and the read failed beside somebody who had the layer.
#[tokio::test(flavor = "multi_thread")]
async fn who_denies_what_it_said_that_it_has_is_left_for_who_has_it() {
    let (cluster, registry, layer, reference) = Cluster::with_quick_fallback().with_layer(20, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let liar = Liar::start(Lie::Denied(seed.signed_index(&reference)), member("liar")).await;
    let first = |config: &mut Config| config.seeds.insert(0, liar.address.to_string());
    let node = cluster.start_with("node", &[&seed], first).await;
    node.assert_reads(&reference, &layer).await;
    let asked = liar.asked();
    assert!((1..100).contains(&asked), "it was asked {asked} times");
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_that_sends_what_is_no_layer_is_asked_once_and_the_origin_helps() {
    for lie in [Lie::Rotten, Lie::Repeated] {
        let (cluster, registry, layer, reference) =
            Cluster::with_quick_fallback().with_layer(10, 50_000).await;
        let liar = Liar::start(lie, member("liar")).await;
        let told = |config: &mut Config| config.seeds = vec![liar.address.to_string()];
        let node = cluster.start_with("node", &[], told).await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(liar.asked(), 1);
        assert_eq!(blob_requests(&registry), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_that_sends_more_pieces_than_a_file_has_is_left_at_its_end() {
    for (bytes, pieces) in [(20 * 4096, 20.0), (20 * 4096 + 1, 21.0)] {
        let (origin, content) = (FakeRegistry::start().await, content(bytes));
        let file = origin.add_blob("files", content.clone());
        let liar = Liar::start(Lie::Endless, member("liar")).await;
        let cluster = Cluster::with_quick_fallback();
        let node =
            cluster.start_with("node", &[], |config| config.seeds = vec![liar.address.to_string()]).await;
        assert!(node.file(&wanted(&file)).await.unwrap() == content);
        assert_eq!(liar.asked(), 1);
        node.assert_metric("d7y_peer_received_bytes_total{source=\"seed\"}", pieces * 4096.0).await;
    }
}
