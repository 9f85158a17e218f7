//! The wall clock jumps under a peer that has layers.

use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_rig::clock::{Clock, library};
use d7y_tests::tar::Tar;
use d7y_types::{ByteRange, LayerRef};

use crate::daemon::PEER;
use crate::obstacles::{free_address, healthy};
use crate::running::{Running, TIMEOUT, runtime};

const BYTES: usize = 100_000;

/// Ten years on, then back to an hour before the start: read from a file by libfaketime, which leaves the monotonic clock
/// and the files' times alone.
#[test]
fn the_peer_keeps_its_layers_when_the_clock_jumps() {
    if library().is_none() {
        return d7y_skip::test("libfaketime");
    }
    let place = tempfile::tempdir().unwrap();
    let (clock, address) = (Clock::new(place.path().join("clock")).unwrap(), free_address());
    let start = || {
        let listen = PEER.metrics_at(&address);
        let mut command = PEER.command(place.path(), &["standalone=true", &listen]);
        clock.give_to(&mut command);
        Running::start(command)
    };
    let runtime = runtime();
    let _inside = runtime.enter();
    let registry = runtime.block_on(FakeRegistry::start());
    let client = LocalClient::new(place.path().join(PEER.socket.unwrap().1));
    let reads = |layer: &LayerRef| {
        runtime.block_on(async {
            client.open_layer(layer, TIMEOUT).await.unwrap();
            client.ensure_range(layer.digest, ByteRange::new(0, BYTES as u64), TIMEOUT).await.unwrap();
        });
    };
    let mut peer = start();
    let (mut layers, mut seen) = (Vec::new(), Vec::new());
    for (number, jump) in ["+0", "+10y", "-1h"].into_iter().enumerate() {
        clock.set(jump).unwrap();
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
