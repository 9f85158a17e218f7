//! Pulls that end before a snapshot names their layers: they were cancelled, or containerd has unpacked the layers itself.

use d7y_peer_client::layer_to_wire;
use d7y_proto::local::OpenImage;

use super::*;
use crate::rig::until_within;

async fn announce(node: &Peer, layers: &[&LayerRef]) {
    let (manifest_digest, wire) = (layers[0].digest.0.to_vec(), layers.iter().copied().map(layer_to_wire));
    let image = OpenImage { manifest_digest, layers: wire.collect(), ..OpenImage::default() };
    node.client.open_image(image, TIMEOUT).await.unwrap();
    for layer in layers {
        node.client.open_layer(layer, TIMEOUT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_layers_that_an_abandoned_pull_has_fetched_are_removed() {
    let (site, registry, name, preheated) = Site::with_image().await;
    let [named, cached, announced, prepared] =
        [1, 2, 3, 4].map(|files| TestLayer::random(files, 20 << 10).push(&registry));
    let _seed = site.join("seed", Role::Seed).await;
    let node = site.join("one", Role::Node).await;

    // These stay. They come first, so that a wrong removal would precede the expected ones.
    node.client.open_layer(&cached, TIMEOUT).await.unwrap();
    announce(&node, &[&named, &cached, &preheated[0].0]).await;
    node.client.set_image_layers([named.digest], &[], TIMEOUT).await.unwrap();
    site.assert_ends(site.preheat(&name, "all-peers").await, "SUCCESS").await;
    announce(&node, &[&preheated[1].0]).await;

    announce(&node, &[&announced]).await;
    node.client.open_if_supplied(&prepared, TIMEOUT, TIMEOUT).await.unwrap();

    let held = async || -> BTreeSet<_> {
        node.client.status(TIMEOUT).await.unwrap().layers.into_iter().map(|layer| layer.digest).collect()
    };
    let are_gone = async || {
        let held = held().await;
        [&announced, &prepared].iter().all(|layer| !held.contains(&layer.digest.0[..]))
    };
    until_within(2 * TIMEOUT, "the layers without a snapshot are removed", are_gone).await;
    let staying = [&named, &cached, &preheated[0].0, &preheated[1].0];
    assert_eq!(held().await, staying.map(|layer| layer.digest.0.to_vec()).into());
}
