//! Replies that are not what was asked for, layers that are not what they are called, and layers that d7y does not take.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::Role;
use d7y_proto::local::Reason;
use d7y_types::LayerRef;
use tokio::io::AsyncReadExt;

use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN};
use crate::{SOON, blob_requests, refused};

const BAD_REPLIES: &str = "d7y_peer_bad_replies_total";

/// Ways in which one reply is bad.
fn bad(reference: &LayerRef) -> [Turn; 4] {
    let size = reference.size as usize;
    [Turn::Flip(0), Turn::Flip(size / 2), Turn::Flip(size - 1), Turn::Length(size + 1)]
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_reply_is_read_again_and_nobody_notices() {
    let registry = FakeRegistry::start().await;
    for files in 0..4 {
        let layer = TestLayer::random(5 + files, 40_000);
        let reference = layer.push(&registry);
        let turn = bad(&reference)[files as usize].clone();
        registry.then([turn.clone()]);
        let before = blob_requests(&registry);
        let cluster = Cluster::new();
        let (seed, node) = cluster.seed_and_node().await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry) - before, 2, "{turn:?}");
        assert!(node.metric(FROM_ORIGIN).await < 1.0, "{turn:?}: the node has read it itself");
        // A wrong length shows in the reply's head, and costs no build.
        let built = if matches!(turn, Turn::Flip(_)) { 1.0 } else { 0.0 };
        assert_eq!(seed.metric(BAD_REPLIES).await, built, "{turn:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_bad_in_every_reply_is_given_up_after_two_copies() {
    for turn in 0..4 {
        let (cluster, registry, _layer, reference) = Cluster::new().with_layer(3, 40_000).await;
        let turn = bad(&reference)[turn].clone();
        // A wrong length shows in the reply's head, and costs no copy.
        let requests = if matches!(turn, Turn::Flip(_)) { 2 } else { 3 };
        registry.always(turn.clone());
        let node = cluster.start("node", Role::Node, &[]).await;
        let (reason, message) = refused(node.client.open_layer(&reference, SOON).await);
        assert_eq!(reason, Reason::BadReply, "{turn:?}: {message}");
        assert_eq!(blob_requests(&registry), requests, "{turn:?}");
        assert_eq!(node.client.status(SOON).await.unwrap().layers, []);
    }
}

/// The node's verdict on the layer holds for its blob, which it would otherwise read three times more to share it.
#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_is_bad_for_a_node_without_a_seed_is_not_read_again_as_a_shared_blob() {
    let registry = FakeRegistry::start().await;
    let reference = TestLayer::noise(2, 600_000).push(&registry);
    registry.always(Turn::Flip(5000));
    let cluster = Cluster::new();
    let node = cluster.start("node", Role::Node, &[]).await;
    refused(node.client.open_layer(&reference, SOON).await);
    node.client.read_blob(&reference, SOON).await.unwrap().read_to_end(&mut Vec::new()).await.unwrap();
    assert_eq!(blob_requests(&registry), 3, "two for the layer, and containerd's");
}

/// The seed's path to the registry may be at fault, so containerd has the last word. Its pull is all that a node adds.
#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_is_bad_for_the_seed_costs_each_node_one_read() {
    let registry = FakeRegistry::start().await;
    // Large enough for its blob to be shared.
    let layer = TestLayer::noise(2, 600_000);
    let reference = layer.push(&registry);
    registry.always(Turn::Flip(5000));
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    for (nodes, name) in (1..).zip(["one", "two"]) {
        let node = cluster.start(name, Role::Node, &[&seed]).await;
        assert_eq!(refused(node.client.open_layer(&reference, SOON).await).0, Reason::BadReply);
        let mut blob = Vec::new();
        node.client.read_blob(&reference, SOON).await.unwrap().read_to_end(&mut blob).await.unwrap();
        assert_eq!(blob.len() as u64, reference.size);
        assert_eq!(blob_requests(&registry), 2 + nodes);
    }
}

/// The registry pays once for a layer that every node asks for and leaves to containerd.
#[tokio::test(flavor = "multi_thread")]
async fn what_d7y_does_not_take_is_read_once_and_said_as_that() {
    let registry = FakeRegistry::start().await;
    let reference = TestLayer::escaping().push(&registry);
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    for name in ["one", "two"] {
        let node = cluster.start(name, Role::Node, &[&seed]).await;
        let (reason, message) = refused(node.client.open_layer(&reference, SOON).await);
        assert_eq!(reason, Reason::NotTaken, "{message}");
        assert!(
            message.contains("d7y does not support the layer") && message.contains("\"../file-0\""),
            "{message}"
        );
        assert!(!message.contains("digest"), "its digests are right: {message}");
    }
    assert_eq!(blob_requests(&registry), 1);
    assert_eq!(seed.client.status(SOON).await.unwrap().layers, []);
}

/// Neither by the node nor by the seed that it asks.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_held_against_the_registry_and_not_against_the_layer() {
    let (closed, open) = (FakeRegistry::start().await, FakeRegistry::start().await);
    closed.always(Turn::status(403));
    let layer = TestLayer::random(3, 40_000);
    let cluster = Cluster::new();
    let (_seed, node) = cluster.seed_and_node().await;
    let (reason, message) = refused(node.client.open_layer(&layer.push(&closed), SOON).await);
    assert_eq!(reason, Reason::Unauthorized, "{message}");
    node.assert_reads(&layer.push(&open), &layer).await;
    assert_eq!(blob_requests(&open), 1, "the seed reads it for both");
}
