//! Two layers that have chunks in common: version 2 of an application.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::Role;
use d7y_transfer::{Open, Opened};
use d7y_types::LayerRef;

use crate::SOON;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, until};

const RECEIVED: &str = "d7y_peer_received_chunks_total";
const REUSED: &str = "d7y_peer_reused_bytes_total";

/// One file is one chunk. The second version has 30 of the first one's 40 files, at other places, and 10 of its own.
struct Versions {
    first: (LayerRef, TestLayer),
    second: (LayerRef, TestLayer),
}

impl Versions {
    /// Both are in the seed, and the registry gives nothing more.
    async fn in_seed(cluster: &Cluster, registry: &FakeRegistry) -> (Peer, Self) {
        let pushed = |layer: TestLayer| (layer.push(registry), layer);
        let first = pushed(TestLayer::numbered(0..40, 50_000));
        let second = pushed(TestLayer::numbered((100..110).chain(0..30), 50_000));
        let versions = Self { first, second };
        let seed = cluster.start("seed", Role::Seed, &[]).await;
        let one = cluster.start("one", Role::Node, &[&seed]).await;
        one.assert_reads(&versions.first.0, &versions.first.1).await;
        one.assert_reads(&versions.second.0, &versions.second.1).await;
        registry.always(Turn::status(500));
        (seed, versions)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_another_layer_holds_is_not_fetched_again() {
    let registry = FakeRegistry::start().await;
    let cluster = Cluster::new();
    let (seed, Versions { first, second }) = Versions::in_seed(&cluster, &registry).await;
    let two = cluster.start("two", Role::Node, &[&seed]).await;
    let lazy = cluster.start_lazy("lazy", &[&seed]).await;
    for node in [&two, &lazy] {
        node.assert_reads(&first.0, &first.1).await;
        node.assert_metric(RECEIVED, 40.0).await;
        node.assert_reads(&second.0, &second.1).await;
        // 30 of the second one's 40 chunks were here.
        node.assert_metric(RECEIVED, 50.0).await;
        node.wait_for_metric(REUSED, 30.0 * 30_000.0).await;
    }

    // What was taken from a layer here can be passed on.
    seed.kill();
    let three = cluster.start("three", Role::Node, &[&two]).await;
    three.assert_reads(&second.0, &second.1).await;
    three.assert_metric(RECEIVED, 40.0).await;
}

/// Nobody has read it: it is taken because the rest of a layer follows by itself.
#[tokio::test(flavor = "multi_thread")]
async fn the_rest_of_a_layer_is_taken_from_another_before_it_is_read() {
    let registry = FakeRegistry::start().await;
    let cluster = Cluster::new();
    let (seed, Versions { first, second }) = Versions::in_seed(&cluster, &registry).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    node.assert_reads(&first.0, &first.1).await;
    node.client.open_layer(&second.0, SOON).await.unwrap();
    node.wait_for_metric(REUSED, 30.0 * 30_000.0).await;
    node.assert_metric(RECEIVED, 50.0).await;
    node.assert_reads(&second.0, &second.1).await;
    node.assert_metric(RECEIVED, 50.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_chunk_is_fetched_rather_than_taken() {
    let registry = FakeRegistry::start().await;
    let cluster = Cluster::new();
    let (seed, Versions { first, second }) = Versions::in_seed(&cluster, &registry).await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    node.assert_reads(&first.0, &first.1).await;
    // Both versions have its first chunk.
    node.damage_device(&first.0);
    node.assert_reads(&second.0, &second.1).await;
    node.assert_metric(RECEIVED, 40.0 + 10.0 + 1.0).await;
    node.wait_for_metric("d7y_peer_damaged_chunks_total", 1.0).await;
}

/// As in a rollout: the node is the first to ask, and the seed has no index yet.
#[tokio::test(flavor = "multi_thread")]
async fn no_chunk_comes_ahead_of_the_index() {
    let registry = FakeRegistry::start().await;
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let (node, lazy) =
        (cluster.start("node", Role::Node, &[&seed]).await, cluster.start_lazy("lazy", &[&seed]).await);
    let first = TestLayer::numbered(0..40, 50_000);
    node.assert_reads(&first.push(&registry), &first).await;
    node.assert_metric(RECEIVED, 40.0).await;

    let second = TestLayer::numbered((100..110).chain(0..30), 50_000);
    let reference = second.push(&registry);
    registry.then([Turn::Drip(100_000)]);
    let opened =
        tokio::join!(node.client.open_layer(&reference, SOON), lazy.client.open_layer(&reference, SOON));
    opened.0.and(opened.1).unwrap();
    node.assert_reads(&reference, &second).await;
    node.assert_metric(RECEIVED, 50.0).await;
    assert_eq!(lazy.metric("d7y_peer_received_bytes_total").await, 0.0);
}

/// Who hears only that a parent is at work leaves it in the end, and the read of a large layer takes longer than that.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_takes_no_pieces_passes_on_that_its_parent_gets_some() {
    let registry = FakeRegistry::start().await;
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let lazy = cluster.start_lazy("lazy", &[&seed]).await;
    let reference = TestLayer::numbered(0..400, 50_000).push(&registry);
    registry.then([Turn::Drip(30_000)]);
    let listens = async {
        until("the seed is asked", async || seed.running_tasks("serve an opening") > 0).await;
        let mut stream = lazy.opening("behind", &Open::new(&reference)).await;
        for _ in 0..3 {
            while !matches!(stream.next(SOON).await.unwrap(), Opened::Supplied) {}
        }
    };
    tokio::select! {
        opened = lazy.client.open_layer(&reference, SOON) => panic!("{opened:?}"),
        () = listens => {}
    }
}
