//! Docker writes into the mounts that Prepare returns for a container's init layer.

use super::*;
use crate::node::unmount;

#[tokio::test(flavor = "multi_thread")]
async fn an_init_layer_does_not_wait_for_the_index_and_keeps_the_images_attributes() {
    for driver in DRIVERS {
        let setting = Setting::new(driver, &["prepareWait=200ms"]).await;
        setting.peer.building.send_replace(true);
        let (top, id) = (setting.containerd.pull(&setting.chain_ids).await, "0f".repeat(32));
        let (key, init) = (format!("{id}-init-key"), format!("{id}-init"));
        let root = setting.node.mount("init", &setting.containerd.prepare(&key, &top, &[]).await.unwrap());
        fs::create_dir(root.join("etc")).unwrap();
        fs::write(root.join("etc/hosts"), "").unwrap();
        unmount(&root);
        setting.containerd.commit(&key, &init).await.unwrap();
        setting.containerd.prepare(&id, &init, &[]).await.unwrap();

        setting.peer.building.send_replace(false);
        let root = setting.node.mount("container", &setting.containerd.mounts(&id).await.unwrap());
        assert!(root.join("etc/hosts").exists());
        let trace = wait_for("the trace of the container's start", || async {
            check_files(&root).await;
            setting.peer.traces.lock().first().cloned()
        });
        assert!(!trace.await.runs.is_empty());
    }
}
