//! The console's report of an image that the seed cannot read.

use d7y_origin::testing::{Access, Ending};
use d7y_peer_client::LocalClient;
use serde_json::json;

use super::*;

/// In a cluster without TLS, a node does not supply the seed.
#[tokio::test(flavor = "multi_thread")]
async fn the_overview_names_an_image_that_is_not_shared_and_the_cause() {
    let registry = FakeRegistry::start_with(Access::Basic("robot", "hunter2"), Ending::Orderly).await;
    let layer = push_layer_of(&registry, 0);
    let (site, host) = (Site::alone().await, registry.host());
    site.add_scheduler("").await;
    let seed = d7y_peer::Config { role: d7y_peer::Role::Seed, ..site.node_config("", "seed") };
    d7y_peer::start(seed, tasks()).await.unwrap();
    let (mut node, logins) = (site.node_config("", "one"), site.directory.path().join("docker.json"));
    std::fs::write(&logins, json!({ "auths": { &host: { "auth": "cm9ib3Q6aHVudGVyMg==" } } }).to_string())
        .unwrap();
    node.origin.docker_config = Some(logins);
    let client = LocalClient::new(node.local.socket.clone());
    d7y_peer::start(node, tasks()).await.unwrap();
    site.wait("peers", |peers| peers[1].is_object()).await;

    client.open_layer(&layer, std::time::Duration::from_secs(60)).await.unwrap();
    site.wait("live/overview", |overview| {
        let problem = &overview["clusters"][0]["problems"][0];
        let detail = problem["detail"].as_str().unwrap_or_default();
        problem["kind"] == "images_not_shared"
            && detail.starts_with(&format!("{host}/app: "))
            && detail.contains("401")
    })
    .await;
}
