//! A layer that its registry has lost fails the pull, or is reported as gone afterwards. Faults that may pass are not.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_proto::local::{FetchImage, Reason};
use d7y_types::{LayerRef, PLAIN_DOWNLOADS, Sha256Digest};

use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, until};
use crate::{SOON, blob_requests, refused};

/// The question of a snapshotter whose start has failed.
async fn is_gone(node: &Peer, layer: &LayerRef) -> bool {
    let wanted = FetchImage { layers: vec![layer.task().0.to_vec()], ..FetchImage::default() };
    node.client.fetch_image(wanted).await.is_err_and(|error| error.reason() == Reason::Gone)
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_layer_is_refused_when_its_turn_shows_that_it_is_lost() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let lower: Vec<_> =
        (1..).take(PLAIN_DOWNLOADS).map(|files| TestLayer::noise(files, 1 << 16).push(&registry)).collect();
    let lost = LayerRef { digest: Sha256Digest([7; 32]), ..lower[0].clone() };
    let withheld = registry.withhold(1000..1001);
    let (_seed, node) = cluster.seed_and_node().await;
    for layer in &lower {
        assert_eq!(refused(node.client.open_if_supplied(layer, SOON / 100, SOON).await).0, Reason::Deadline);
    }
    until("every slot is taken", async || blob_requests(&registry) >= PLAIN_DOWNLOADS).await;
    // A pull with little time accepts the layer, so it has waited in the queue for that long.
    let release = async {
        let hurried = node.client.open_if_supplied(&lost, SOON / 100, SOON / 8).await;
        assert_eq!(refused(hurried).0, Reason::Deadline);
        drop(withheld);
    };
    let (waited, ()) = tokio::join!(node.client.open_if_supplied(&lost, SOON / 100, SOON), release);
    assert_eq!(refused(waited).0, Reason::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_lasting_failure_that_the_seed_confirms_is_gone() {
    let play = async |(case, turn, has_seed, expected): (&str, Turn, bool, bool)| {
        let cluster = if has_seed { Cluster::new() } else { Cluster::with_quick_fallback() };
        let (cluster, registry, _layer, reference) = cluster.with_layer(4, 50_000).await;
        registry.always(turn);
        let (seed, node) = cluster.seed_and_node().await;
        if !has_seed {
            seed.stop().await;
        }
        let (reason, message) = refused(node.client.open_layer(&reference, SOON * 2).await);
        assert_ne!(reason, Reason::Deadline, "{case}");
        assert_eq!(is_gone(&node, &reference).await, expected, "{case}: {message}");
    };
    let cases = [
        ("a lost blob", Turn::status(404), true, true),
        ("an emptied blob", Turn::Length(0), true, true),
        ("a wrong digest", Turn::Flip(100), true, true),
        ("an ended login", Turn::status(403), true, false),
        ("a seed that is away may hold it", Turn::status(404), false, false),
        ("an outage", Turn::status(503), false, false),
    ];
    futures_util::future::join_all(cases.map(play)).await;
}
