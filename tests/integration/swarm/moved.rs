//! A preheat's tag moves when its manifest has been read. `tests/e2e` has it for pulls.

use d7y_origin::testing::Turn;
use d7y_peer::Role;
use serde_json::json;

use crate::blob_requests;
use crate::layer::TestLayer;
use crate::managed::{Site, assert_read};
use crate::rig::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_that_moves_during_a_preheat_changes_nothing_of_it() {
    let (site, registry, name, layers) = Site::with_image().await;
    let other = TestLayer::random(30, 40_000).push(&registry);
    let node = site.join("node", Role::Node).await;
    // The config, the first blob of all, takes about a second.
    registry.then([Turn::Drip(20)]);
    let job = site.preheat_with(&name, "all-peers", json!({})).await;
    until("the config is requested", async || blob_requests(&registry) > 0).await;
    registry.add_image("app", "1", std::slice::from_ref(&other));
    site.assert_ends(job, "SUCCESS").await;
    let of_other = |target: &str| target.ends_with(&other.digest.to_string());
    assert!(!registry.seen().iter().any(|seen| of_other(&seen.target)), "a layer of the tag's next image");
    drop(registry);
    assert_read([&node], &layers).await;
}
