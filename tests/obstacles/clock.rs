//! The wall clock jumps under a peer that has layers.

use std::fs;
use std::path::{Path, PathBuf};

use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_tests::tar::Tar;
use d7y_types::{ByteRange, LayerRef};

use crate::daemon::PEER;
use crate::obstacles::{free_address, healthy};
use crate::running::{PATIENCE, Running};

const BYTES: usize = 100_000;

/// Ten years on, then back to an hour before the start: read from a file by libfaketime, which leaves the monotonic clock
/// and the files' times alone.
#[test]
fn the_peer_keeps_its_layers_when_the_clock_jumps() {
    let Some(library) = library() else { return d7y_skip::test("libfaketime") };
    let place = tempfile::tempdir().unwrap();
    let (clock, address) = (place.path().join("clock"), free_address());
    let start = || {
        let listen = PEER.metrics_at(&address);
        let mut command = PEER.command(place.path(), &["standalone=true", &listen]);
        command.env("LD_PRELOAD", &library).env("FAKETIME_TIMESTAMP_FILE", &clock);
        for setting in ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
            command.env(setting, "1");
        }
        Running::start(command)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _inside = runtime.enter();
    let registry = runtime.block_on(FakeRegistry::start());
    let client = LocalClient::new(place.path().join(PEER.socket.unwrap().1));
    let reads = |layer: &LayerRef| {
        runtime.block_on(async {
            client.open_layer(layer, PATIENCE).await.unwrap();
            client.ensure_range(layer.digest, ByteRange::new(0, BYTES as u64), PATIENCE).await.unwrap();
        });
    };
    // Never empty: every look at the time reads it.
    let set = |jump: &str| {
        let next = clock.with_extension("next");
        fs::write(&next, jump).and_then(|()| fs::rename(&next, &clock)).unwrap();
    };
    set("+0");
    let mut peer = start();
    let (mut layers, mut seen) = (Vec::new(), Vec::new());
    for (number, jump) in ["+0", "+10y", "-1h"].into_iter().enumerate() {
        set(jump);
        let tar = Tar::default().file(b"data", &vec![number as u8 + 1; BYTES]).end();
        layers.push(registry.add_blob("app", tar));
        layers.iter().for_each(reads);
        assert!(healthy(&address).starts_with("HTTP/1.1 200"), "{jump}: {}", healthy(&address));
        // Each line of the log begins with its time.
        seen.push(peer.wait_for("the layer's index is ready"));
    }
    assert!(seen[2] < seen[0] && seen[0] < seen[1], "the clock did not jump: {seen:#?}");
    drop((peer, registry));
    let _again = start();
    layers.iter().for_each(reads);
}

/// Where Debian has it.
fn library() -> Option<PathBuf> {
    let below = fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok);
    let mut places = below.map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"));
    places.find(|place| Path::exists(place))
}
