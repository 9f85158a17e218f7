//! A preheat's tag moves when its manifest has been read. `tests/e2e` has it for pulls.

use std::time::{Duration, Instant};

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::Role;
use serde_json::json;

use crate::layer::TestLayer;
use crate::managed::{Site, image};
use crate::{SOON, blob_requests};

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_that_moves_during_a_preheat_changes_nothing_of_it() {
    let registry = FakeRegistry::start().await;
    let (name, layers) = image(&registry);
    let other = TestLayer::random(30, 40_000).push(&registry);
    let site = Site::new().await;
    let node = site.join("node", Role::Node).await;
    // The config, the first blob of all, takes about a second.
    registry.then([Turn::Drip(20)]);
    let job = site.preheat_with(&name, "all-peers", json!({})).await;
    let deadline = Instant::now() + SOON;
    while blob_requests(&registry) == 0 {
        assert!(Instant::now() < deadline, "nobody asks for the config");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    registry.add_image("app", "1", std::slice::from_ref(&other));
    let ended = site.wait_for_job(job).await;
    assert_eq!(ended["state"], "SUCCESS", "{ended}");
    let of_other = |target: &str| target.ends_with(&other.digest.to_string());
    assert!(!registry.seen().iter().any(|seen| of_other(&seen.target)), "a layer of the tag's next image");
    drop(registry);
    for (reference, layer) in &layers {
        node.assert_reads(reference, layer).await;
    }
}
