//! A large layer comes from the registry in ranges.

use d7y_origin::testing::{FakeRegistry, Turn};

use crate::blob_requests;
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN};

#[tokio::test(flavor = "multi_thread")]
async fn a_large_layer_is_read_in_ranges_where_that_is_configured_and_possible() {
    let layer = TestLayer::plain(17);
    // The first response would take two seconds by itself.
    let slow = || Turn::Drip(900_000);
    let read = async |(case, connections, turns, requests): (&str, u8, Vec<Turn>, usize)| {
        let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
        let reference = layer.push(&registry);
        registry.then(turns);
        let node = cluster
            .start_with("node", &[], |config| config.fetch.layer_connections = Some(connections))
            .await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry).min(3), requests, "{case}: {:?}", registry.seen());
        node.assert_metric(FROM_ORIGIN, reference.size as f64).await;
    };
    for case in [
        ("one connection", 1, vec![], 1),
        ("ranges", 4, vec![slow()], 3),
        ("ranges are ignored", 4, vec![slow(), Turn::IgnoreRange(usize::MAX)], 2),
    ] {
        read(case).await;
    }
}
