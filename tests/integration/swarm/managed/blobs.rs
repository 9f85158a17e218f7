use d7y_peer_client::layer_to_wire;
use d7y_proto::local::OpenImage;
use d7y_types::FileRef;
use tokio::io::AsyncReadExt;

use super::*;
use crate::rig::until;

async fn pull_with_blob(node: &Peer, layer: &LayerRef) {
    let (manifest_digest, layers) = (layer.digest.0.to_vec(), vec![layer_to_wire(layer)]);
    let image = OpenImage { manifest_digest, layers, wants_blobs: true, ..OpenImage::default() };
    node.client.open_image(image, TIMEOUT).await.unwrap();
    node.client.open_layer(layer, TIMEOUT).await.unwrap();
    let mut blob = Vec::new();
    node.client.read_blob(layer, TIMEOUT).await.unwrap().read_to_end(&mut blob).await.unwrap();
    assert_eq!(blob.len() as u64, layer.size);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_keeps_blobs_once_a_node_has_wanted_one() {
    let (site, registry, name, layers) = Site::with_image().await;
    let as_installed = |config: &mut Config| config.fetch.background = true;
    let seed = site.start_with("seed", Role::Seed, as_installed).await;
    seed.wait_for_scheduler().await;
    let node = site.start_with("one", Role::Node, as_installed).await;
    node.wait_for_scheduler().await;
    pull_with_blob(&node, &TestLayer::random(3, 16 << 10).push(&registry)).await;
    site.assert_ends(site.preheat(&name, "single-seed").await, "SUCCESS").await;
    for (layer, _) in &layers {
        let blob = FileRef::of_blob(layer).task().to_string();
        let is_kept = async || seed.client.tasks(TIMEOUT).await.unwrap().iter().any(|task| task.id == blob);
        until("the seed has the blob", is_kept).await;
        pull_with_blob(&node, layer).await;
    }
    assert_eq!(layer_requests(&registry, &layers), 2, "each layer once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_is_not_what_its_digest_says_is_not_kept() {
    let (site, registry, ..) = Site::with_image().await;
    let seed = site.start_with("seed", Role::Seed, |config| config.fetch.background = true).await;
    let (layer, right) = (TestLayer::random(3, 16 << 10), TestLayer::random(4, 16 << 10).push(&registry));
    let wrong = layer.push(&registry);
    layer.change(&registry, &wrong);
    let (manifest_digest, layers) = (wrong.digest.0.to_vec(), vec![layer_to_wire(&wrong)]);
    let image = OpenImage { manifest_digest, layers, wants_blobs: true, ..OpenImage::default() };
    seed.client.open_image(image, TIMEOUT).await.unwrap();
    seed.client.open_layer(&wrong, TIMEOUT).await.unwrap_err();
    pull_with_blob(&seed, &right).await;
    seed.wait_for_tasks("copy a blob", 0).await;
    let tasks = seed.client.tasks(TIMEOUT).await.unwrap();
    let is_kept = |layer| tasks.iter().any(|task| task.id == FileRef::of_blob(layer).task().to_string());
    assert_eq!((is_kept(&right), is_kept(&wrong)), (true, false));
}
