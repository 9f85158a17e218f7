//! Reads of other layers beside a layer whose data does not arrive.

use super::*;

/// More than the peer's socket carries at once.
const READERS: usize = 1100;
const READER_NAME: &str = "stalled-reader";

/// The readers that wait in the kernel.
fn waiting_readers() -> usize {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let states = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    states.filter(|state| state.contains(&format!("({READER_NAME}) D"))).count()
}

/// With the FUSE driver, because it sends a request for each small file.
#[tokio::test(flavor = "multi_thread")]
async fn many_readers_of_a_stalled_layer_block_no_other_layer() {
    let names: Vec<&str> = (0..READERS).map(|number| &*format!("f{number}").leak()).collect();
    let files: Vec<_> = names.iter().map(|name| file(name, b"stalled".to_vec())).collect();
    let layers = vec![build(&[file("local", noise(1, 5000))]), build(&top()), build(&files)];
    let setting = Setting::with(layers, "fuse", &["readDeadline=10m"]).await;
    let root = setting.run("c1").await;
    assert!(read(&root, "local").unwrap() == noise(1, 5000));
    let local = fs::File::open(root.join("local")).unwrap();
    rustix::fs::fadvise(local, 0, None, rustix::fs::Advice::DontNeed).unwrap();

    setting.peer.hold.send_replace(true);
    let before = *setting.peer.ranges.borrow();
    let spawn = |name: &'static str| {
        let root = root.clone();
        let thread = std::thread::Builder::new().name(READER_NAME.into()).stack_size(64 << 10);
        thread.spawn(move || read(&root, name).unwrap()).unwrap()
    };
    let readers: Vec<_> = names.into_iter().map(spawn).collect();
    wait_for("all readers to wait", || async { (waiting_readers() == READERS).then_some(()) }).await;
    wait_until(&setting.peer.ranges, "the layer's share of requests", |ranges| *ranges == before + 128).await;

    let (local, missing) = (spawn("local"), spawn("opt/app"));
    wait_for("a read of local data", || async { local.is_finished().then_some(()) }).await;
    wait_until(&setting.peer.ranges, "a request for another layer", |ranges| *ranges > before + 128).await;
    setting.peer.hold.send_replace(false);
    blocking(move || {
        assert!(local.join().unwrap() == noise(1, 5000) && missing.join().unwrap() == noise(5, 200_000));
        assert!(readers.into_iter().all(|reader| reader.join().unwrap() == b"stalled"));
    })
    .await;
}
