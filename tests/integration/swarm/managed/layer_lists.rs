//! The snapshotter's lists of layers and the peer's reports, as they pass between the two.

use d7y_peer_client::layers_checksum;
use d7y_proto::local::{ChangeLayers, GetStatus, Reason};

use super::*;

fn wire(layers: &[&LayerRef]) -> Vec<Vec<u8>> {
    layers.iter().map(|layer| layer.task().0.to_vec()).collect()
}

fn change(of_images: bool, [added, removed, result]: [&[&LayerRef]; 3]) -> ChangeLayers {
    let checksum = layers_checksum(&result.iter().map(|layer| layer.task()).collect());
    ChangeLayers { of_images, added: wire(added), removed: wire(removed), checksum, layers: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_applies_only_to_the_list_that_its_sender_has() {
    let (site, registry, ..) = Site::with_image().await;
    let [first, second, mounted] = &[1, 2, 3].map(|files| TestLayer::random(files, 20 << 10).push(&registry));
    let _seed = site.join("seed", Role::Seed).await;
    let node = site.join("one", Role::Node).await;
    for layer in [first, second, mounted] {
        node.client.open_layer(layer, TIMEOUT).await.unwrap();
    }
    let held = async || {
        let layers = node.client.status(TIMEOUT).await.unwrap().layers;
        [first, second, mounted].map(|one| layers.iter().any(|layer| layer.digest == one.task().0))
    };
    let send = async |change| node.client.change_layers(change, TIMEOUT).await.map_err(|it| it.reason());
    node.client.set_image_layers([first.task()], &[], TIMEOUT).await.unwrap();
    send(change(true, [&[second, mounted], &[], &[first, second, mounted]])).await.unwrap();
    send(change(false, [&[mounted], &[], &[mounted]])).await.unwrap();

    assert_eq!(send(change(true, [&[], &[first], &[]])).await, Err(Reason::NotFound));
    assert_eq!(held().await, [true; 3]);
    // A client sends a request again after a reconnect.
    for _ in 0..2 {
        send(change(true, [&[], &[first, mounted], &[second]])).await.unwrap();
        assert_eq!(held().await, [false, true, true]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_waits_for_news() {
    let (site, registry, ..) = Site::with_image().await;
    let layer = TestLayer::random(1, 20 << 10).push(&registry);
    let _seed = site.join("seed", Role::Seed).await;
    let node = site.join("one", Role::Node).await;
    let ask = |lacked_room| node.client.status_of(GetStatus { wait_ms: u32::MAX, lacked_room }, TIMEOUT);
    let others = async {
        node.client.open_layer(&layer, TIMEOUT).await.unwrap();
        let status = tokio::time::timeout(TIMEOUT, ask(1)).await.unwrap().unwrap();
        assert_eq!((status.lacked_room, status.layers.len()), (0, 0));
    };
    tokio::select! {
        biased;
        early = ask(0) => panic!("the peer answered without news: {early:?}"),
        () = others => {}
    }
}
