//! What the peer hears of images that come and go: it drops the layers that none has any more.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_knows_which_layers_images_have() {
    let mut setting = Setting::new("auto", &[]).await;
    let names = &setting.peer.image_layers.clone();
    setting.run("c1").await;
    wait_until(names, "the layers of the image", |layers| *layers == setting.layers).await;
    setting.peer_process.take().unwrap().stop().await;
    names.send_replace(BTreeSet::new());
    setting.peer_process = Some(setting.peer.start(&setting.node.peer_socket()));
    wait_until(names, "a new peer to hear of them", |layers| *layers == setting.layers).await;

    crate::node::unmount(&setting.node.path().join("c1"));
    setting.containerd.remove("c1").await.unwrap();
    for chain_id in setting.chain_ids.iter().rev() {
        setting.containerd.remove(&chain_id.to_string()).await.unwrap();
    }
    setting.containerd.collect().await;
    // Whoever removes images looks at the disk when containerd has answered.
    assert!(names.borrow().is_empty() && setting.peer.pinned.borrow().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_containerd_has_unpacked_is_not_announced() {
    let setting = Setting::new("auto", &[]).await;
    let base = setting.chain_ids[0].to_string();
    setting.containerd.prepare("extract-loaded", "", &[]).await.unwrap();
    setting.containerd.commit("extract-loaded", &base).await.unwrap();
    let lazy = setting.containerd.pull_layer(setting.chain_ids[1], &base).await.unwrap_err();
    assert_eq!(lazy.code(), Code::AlreadyExists);
    assert_eq!(*setting.peer.announced.lock(), image()[1..].iter().map(|it| it.layer.digest).collect());
}
