//! Layers that were answered with AlreadyExists while they were being read, and that then turned out not to be taken.

use std::sync::atomic::Ordering;

use super::*;
use crate::image::{tar, xattr};

/// The second one: it implies a directory of the first and hides a file of it.
fn odd() -> Vec<u8> {
    tar(&implied())
}

/// An image of which one layer is still being read when containerd asks for it.
async fn pulled_too_early(driver: &'static str) -> (Setting, String, Sha256Digest) {
    let setting = Setting::new(driver, &["prepareWait=200ms", "startDeadline=20s"]).await;
    let odd = crate::image::sha256(&odd());
    setting.peer.dripping.send_replace([odd].into());
    let top = setting.containerd.pull(&setting.chain_ids).await;
    setting.containerd.prepare("c1", &top, &[]).await.unwrap();
    (setting, top, odd)
}

#[tokio::test(flavor = "multi_thread")]
async fn containerd_unpacks_a_layer_that_turns_out_not_to_be_taken() {
    for driver in DRIVERS {
        let (mut setting, top, layer) = pulled_too_early(driver).await;
        setting.peer.blobs.lock().insert(layer, odd());
        setting.peer.refused.lock().insert(layer, Reason::NotTaken);
        setting.peer.dripping.send_replace(BTreeSet::new());
        let root = setting.node.mount("c1", &setting.containerd.mounts("c1").await.unwrap());
        check_files(&root).await;

        setting.kill_snapshotter();
        setting.start_snapshotter().await;
        let root = setting.run_on("c2", &top).await;
        check_files(&root).await;
        assert_eq!(setting.peer.blobs_read.load(Ordering::Relaxed), 1, "it was unpacked more than once");
    }
}

/// A file inherits the default ACL at its first name in the tar, and an index does not say which one that was.
#[tokio::test(flavor = "multi_thread")]
async fn links_across_default_acls_are_unpacked_by_containerd() {
    let entries = [(1, 7, 0), (2, 7, 33), (4, 5, 0), (16, 7, 0), (32, 5, 0)];
    let acl = entries.map(|(tag, rights, id)| [tag, 0, rights, 0, id, 0, 0, 0]);
    let acl = String::from_utf8([&[2, 0, 0, 0], acl.as_flattened()].concat()).unwrap();
    let layer = [
        file("outside", b"x".to_vec()),
        xattr("system.posix_acl_default", &acl),
        directory("a/", 0o755, 0),
        file("a/inside", b"x".to_vec()),
        hard_link("a/link", "outside"),
    ];
    for (entries, blobs_read) in [(&layer[..4], 0), (&layer[..], 1)] {
        let setting = Setting::with(vec![build(entries)], "auto", &[]).await;
        setting.peer.blobs.lock().insert(crate::image::sha256(&tar(entries)), tar(entries));
        let root = setting.run("c1").await;
        let has_acl = |path: &str| {
            rustix::fs::getxattr(root.join(path), "system.posix_acl_access", &mut [0u8; 64][..]).is_ok()
        };
        assert_eq!([has_acl("outside"), has_acl("a/inside")], [false, true]);
        assert_eq!(setting.peer.blobs_read.load(Ordering::Relaxed), blobs_read);
    }
}

/// As plain containerd does it; and the next start tries again.
#[tokio::test(flavor = "multi_thread")]
async fn what_containerd_cannot_unpack_either_is_refused_until_it_can() {
    let (setting, top, layer) = pulled_too_early("auto").await;
    setting.peer.refused.lock().insert(layer, Reason::BadReply);
    setting.peer.dripping.send_replace(BTreeSet::new());
    let mut other = odd();
    other[0] ^= 1;
    let cut = odd()[..1000].to_vec();
    let table = [
        (None, Code::Unavailable, "the registry does not answer"),
        (Some(other), Code::FailedPrecondition, "unexpected commit digest|does not match its digest"),
        (Some(cut), Code::Unavailable, "1000 of the layer's"),
    ];
    for (blob, code, says) in table {
        *setting.peer.blobs.lock() = blob.into_iter().map(|blob| (layer, blob)).collect();
        let refused = setting.containerd.mounts("c1").await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
        assert!(says.split('|').any(|words| refused.message().contains(words)), "{refused}");
    }
    setting.peer.blobs.lock().insert(layer, odd());
    let root = setting.run_on("c2", &top).await;
    check_files(&root).await;
}

/// Whoever mounts an image into a directory mounts what Prepare answers.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_volume_of_an_image_waits_for_its_index() {
    let setting = Setting::new("auto", &["prepareWait=100ms"]).await;
    setting.peer.building.send_replace(true);
    let top = setting.containerd.pull(&setting.chain_ids).await;
    let mut preparing = Box::pin(setting.containerd.prepare("/run/containerd/image-volumes/1/2", &top, &[]));
    let longer_than_containers_wait = tokio::time::sleep(Duration::from_millis(300));
    tokio::select! {
        prepared = &mut preparing => panic!("it did not wait: {prepared:?}"),
        () = longer_than_containers_wait => setting.peer.building.send_replace(false),
    };
    let root = setting.node.mount("volume", &preparing.await.unwrap());
    check_files(&root).await;
}
