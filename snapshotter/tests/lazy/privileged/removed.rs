//! What the peer hears of images that come and go: it drops the layers that none has any more.

use std::sync::atomic::Ordering;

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
async fn lists_are_sent_whole_only_to_a_peer_that_refuses_their_changes() {
    for (is_old, has_other_list) in [(false, false), (true, false), (false, true)] {
        let setting = Setting::new("auto", &[]).await;
        let peer = &setting.peer;
        peer.is_old.store(is_old, Ordering::Relaxed);
        setting.run("c1").await;
        wait_until(&peer.image_layers, "the layers of the image", |layers| *layers == setting.layers).await;
        if has_other_list {
            peer.image_layers.send_modify(|layers| _ = layers.insert(Sha256Digest([7; 32])));
        }
        crate::node::unmount(&setting.node.path().join("c1"));
        setting.containerd.remove("c1").await.unwrap();
        for chain_id in setting.chain_ids.iter().rev() {
            setting.containerd.remove(&chain_id.to_string()).await.unwrap();
        }
        setting.containerd.collect().await;
        assert!(peer.image_layers.borrow().is_empty() && peer.pinned.borrow().is_empty());
        // Each list is whole at least once, when the snapshotter connects.
        let whole = peer.whole_lists.load(Ordering::Relaxed);
        assert_eq!(whole > 2, is_old || has_other_list, "{whole} lists");
    }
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
