//! A large layer comes from the registry in ranges.

use d7y_origin::testing::{FakeRegistry, Turn};

use crate::blob_requests;
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN};

#[tokio::test(flavor = "multi_thread")]
async fn a_large_layer_is_read_in_ranges_where_that_is_configured_and_possible() {
    let (layer, storage) = (TestLayer::plain(17), FakeRegistry::start().await);
    storage.add_page("/signed", layer.blob.clone());
    let redirect = || Turn::Redirect(format!("http://{}/signed", storage.host()));
    for (case, connections, turns, at_storage, requests) in [
        ("one connection", 1, vec![], vec![], 1),
        ("ranges", 4, vec![], vec![], 3),
        ("a range fails once", 4, vec![Turn::Serve, Turn::status(503)], vec![], 4),
        ("a range breaks off", 4, vec![Turn::Serve, Turn::Cut(100_000)], vec![], 4),
        ("ranges are ignored", 4, vec![Turn::IgnoreRange(usize::MAX)], vec![], 1),
        ("a redirect", 4, vec![redirect()], vec![], 1),
        ("the signed URL expires", 4, vec![redirect(), redirect()], vec![Turn::Serve, Turn::status(403)], 2),
    ] {
        let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
        let reference = layer.push(&registry);
        registry.then(turns);
        storage.then(at_storage);
        let node = cluster
            .start_with("node", &[], |config| config.fetch.layer_connections = Some(connections))
            .await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry), requests, "{case}: {:?}", registry.seen());
        node.assert_metric(FROM_ORIGIN, reference.size as f64).await;
    }
}
