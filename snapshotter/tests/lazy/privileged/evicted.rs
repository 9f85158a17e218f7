//! A peer whose store is so small that it evicts what it has just opened.

use std::sync::atomic::Ordering;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_is_evicted_while_it_is_opened_is_opened_again() {
    for driver in DRIVERS {
        let mut setting = Setting::new(driver, &[]).await;
        let top = setting.containerd.pull(&setting.chain_ids).await;
        // With FUSE, the pull has opened the layers already.
        setting.kill_snapshotter();
        setting.start_snapshotter().await;
        setting.peer.evictions.store(3, Ordering::Relaxed);
        let root = setting.run_on("c1", &top).await;
        assert_eq!(setting.peer.evictions.load(Ordering::Relaxed), 0, "nothing was opened");
        check_files(&root).await;
    }
}
