//! A registry that serves its blobs itself gets what containerd would send, unless a setting allows ranges.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_proto::local::Reason;

use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, loopback_origin, seed_with};
use crate::{SOON, blob_requests};

#[tokio::test(flavor = "multi_thread")]
async fn a_large_layer_is_read_in_ranges_where_that_is_configured_and_possible() {
    let layer = TestLayer::plain(17);
    for (case, connections, is_listed, turns, requests) in [
        ("no setting", None, None, vec![], 1),
        ("a listed host", None, Some(true), vec![], 3),
        ("one connection", Some(1), Some(true), vec![], 1),
        ("fixed connections", Some(4), None, vec![], 3),
        ("fixed connections and a forbidden host", Some(4), Some(false), vec![], 1),
        ("ranges are ignored", Some(4), None, vec![Turn::IgnoreRange(usize::MAX)], 1),
    ] {
        let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
        let reference = layer.push(&registry);
        registry.then(turns);
        let node = cluster.start_with("node", &[], |config| {
            config.fetch.layer_connections = connections;
            config.origin.parallel_ranges.extend(is_listed.map(|class| (registry.host(), class)));
        });
        let node = node.await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry).min(3), requests, "{case}: {:?}", registry.seen());
        node.assert_metric(FROM_ORIGIN, reference.size as f64).await;
    }
}

async fn seed_and_node(cluster: &Cluster) -> (Peer, Peer) {
    let settings = seed_with(|config: &mut Config| config.origin = loopback_origin());
    let seed = cluster.start_with("seed", &[], settings).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    (seed, node)
}

/// Otherwise containerd would pull the waiting layers itself, beside the seed.
#[tokio::test(flavor = "multi_thread")]
async fn layers_that_wait_for_their_turn_are_not_left_to_containerd() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let references: Vec<_> = (1..12).map(|files| TestLayer::noise(files, 1 << 16).push(&registry)).collect();
    registry.always(Turn::Drip(10));
    let (_seed, node) = seed_and_node(&cluster).await;
    let opened = references.iter().map(|layer| node.client.open_if_supplied(layer, SOON / 100, SOON / 4));
    for opened in futures_util::future::join_all(opened).await {
        assert_eq!(crate::refused(opened).0, Reason::Deadline);
    }
    assert_eq!(blob_requests(&registry), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_learns_that_one_connection_was_the_limit() {
    // Ranges would not help the smaller layer.
    for mebibytes in [17, 3] {
        let (registry, cluster, layer) =
            (FakeRegistry::start().await, Cluster::new(), TestLayer::plain(mebibytes));
        let reference = layer.push(&registry);
        registry.always(Turn::Drip(300_000));
        let (seed, node) = seed_and_node(&cluster).await;
        node.assert_reads(&reference, &layer).await;
        seed.assert_metric(FROM_ORIGIN, reference.size as f64).await;
        assert_eq!(node.client.status(SOON).await.unwrap().layers[0].had_one_connection, mebibytes > 16);
    }
}
