//! An image's access trace is read into the page cache while its container starts.

use d7y_proto::local::TraceRun;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn traced_chunks_enter_the_page_cache_as_they_arrive_and_none_is_requested() {
    let setting = Setting::new("fuse", &[]).await;
    let run = |layer: &[u8], first_chunk| TraceRun { layer: layer.to_vec(), first_chunk, chunks: u32::MAX };
    let base = image()[0].layer.digest.0;
    setting.peer.known_trace.lock().runs = vec![run(b"malformed", 0), run(&base, 1 << 30), run(&base, 0)];
    let root = setting.run("c1").await;
    let written = || setting.snapshotter.as_ref().unwrap().written_bytes();
    assert!(written() < BIG_BYTES);

    setting.peer.fill();
    let log = setting.node.path().join("snapshotter.log");
    let is_done = || fs::read_to_string(&log).unwrap().contains("read an image's access trace into");
    wait_for("the prefetch", || async { (is_done() && written() >= BIG_BYTES).then_some(()) }).await;
    assert_eq!(*setting.peer.ranges.borrow(), 0);
    let before = written();
    assert!(blocking(move || read(&root, "usr/big").unwrap()).await == noise(1, BIG_BYTES));
    assert!(written() - before < BIG_BYTES / 2, "the file was read through FUSE again");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_beside_traced_files_are_looked_up_before_the_container_asks() {
    let setting = Setting::new("fuse", &[]).await;
    let base = image()[0].layer.digest.0;
    setting.peer.known_trace.lock().runs =
        vec![TraceRun { layer: base.to_vec(), first_chunk: 0, chunks: u32::MAX }];
    let top = setting.containerd.pull(&setting.chain_ids).await;
    setting.containerd.prepare("c1", &top, &[]).await.unwrap();
    let root = setting.node.mount("c1/rootfs", &setting.containerd.mounts("c1").await.unwrap());
    let log = setting.node.path().join("snapshotter.log");
    let is_done = || fs::read_to_string(&log).unwrap().contains("looked up a container's files");
    wait_for("the lookups", || async { is_done().then_some(()) }).await;

    setting.snapshotter.as_ref().unwrap().freeze();
    // `etc/only` is in a layer that the trace does not name.
    for path in ["usr/other", "usr/same", "etc/only"] {
        let mut test = tokio::process::Command::new("test");
        let status = test.arg("-e").arg(root.join(path)).kill_on_drop(true).status();
        let status = tokio::time::timeout(Duration::from_secs(30), status).await;
        assert!(status.unwrap_or_else(|_| panic!("{path} needs a FUSE request")).unwrap().success());
    }
}
