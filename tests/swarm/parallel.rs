//! `fetch.layerConnections`: a large layer comes from the registry in ranges.

use d7y_origin::testing::{FakeRegistry, Turn};

use crate::blob_requests;
use crate::layer::TestLayer;
use crate::rig::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_layer_is_read_in_ranges_where_that_is_configured_and_possible() {
    let layer = TestLayer::plain(17);
    for (connections, turns, requests) in [
        (1, vec![], 1),
        (4, vec![], 3),
        (4, vec![Turn::Serve, Turn::status(503)], 4),
        (4, vec![Turn::IgnoreRange(usize::MAX)], 2),
    ] {
        let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
        let reference = layer.push(&registry);
        registry.then(turns);
        let node =
            cluster.start_with("node", &[], |config| config.fetch.layer_connections = connections).await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry), requests, "{connections}: {:?}", registry.seen());
    }
}
