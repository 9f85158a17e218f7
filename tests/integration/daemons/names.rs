//! The registry's name, with a DNS server that is silent, then wrong, then right.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_tests::tar::Tar;
use d7y_types::LayerRef;

use crate::daemon::{Daemon, PEER};
use crate::obstacles::{free_address, healthy, wait_for};
use crate::running::{Running, TIMEOUT, runtime};

/// Of the test's own, so that nobody else has its port 53.
const SERVER: Ipv4Addr = Ipv4Addr::new(127, 36, 0, 1);
/// Nobody listens there.
const NOWHERE: Ipv4Addr = Ipv4Addr::new(127, 36, 0, 2);

const SILENT: u8 = 0;
const WRONG: u8 = 1;
const RIGHT: u8 = 2;

const DEADLINE: Duration = Duration::from_secs(2);
/// Less than the resolver waits for a silent server, which is six seconds.
const ENDED: Duration = Duration::from_secs(5);

pub fn silent_then_wrong_then_right() {
    let place = tempfile::tempdir().unwrap();
    let answers = serve();
    let runtime = runtime();
    let registry = runtime.block_on(FakeRegistry::start());
    let layer = |name: &str| {
        let host = registry.host().replace("127.0.0.1", name);
        LayerRef { registry: host, ..registry.add_blob("app", layer_of_one_file(name)) }
    };
    let (cached, wanted) = (layer("one.test"), layer("two.test"));
    let address = free_address();
    let running = Running::start(peer(&PEER, place.path(), &[&cached, &wanted], &address));
    let client = runtime.block_on(async { LocalClient::new(place.path().join("socket/peer.sock")) });
    let open = async |layer: &LayerRef, deadline| client.open_layer(layer, deadline).await.is_ok();

    answers.store(RIGHT, Ordering::Relaxed);
    assert!(runtime.block_on(open(&cached, TIMEOUT)), "{:#?}", running.said);
    for answer in [SILENT, WRONG] {
        answers.store(answer, Ordering::Relaxed);
        let began = Instant::now();
        let both = async { tokio::join!(open(&wanted, DEADLINE), open(&cached, ENDED)) };
        let (opened, served) = runtime.block_on(both);
        assert!(!opened && began.elapsed() < ENDED, "{answer}: {opened} after {:?}", began.elapsed());
        assert!(served, "{answer}: what is cached needs no name");
        assert!(healthy(&address).starts_with("HTTP/1.1 200"), "{answer}: {}", healthy(&address));
    }
    answers.store(RIGHT, Ordering::Relaxed);
    wait_for("the layer to be opened", || runtime.block_on(open(&wanted, DEADLINE)));
}

/// It reads these layers itself, by names that only the test's server knows.
fn peer(daemon: &Daemon, place: &Path, layers: &[&LayerRef], address: &str) -> Command {
    let resolver = place.join("resolv.conf");
    fs::write(&resolver, format!("nameserver {SERVER}\noptions timeout:3 attempts:2\n")).unwrap();
    let entries = layers.iter().map(|layer| format!("{{host: \"{}\", scheme: http}}", layer.registry));
    let registries = format!("origin.registries=[{}]", entries.collect::<Vec<_>>().join(", "));
    let prepare = format!("mount --bind {} /etc/resolv.conf", resolver.display());
    daemon.command_after(&prepare, place, &[&registries, &PEER.metrics_at(address), "standalone=true"])
}

pub fn layer_of_one_file(name: &str) -> Vec<u8> {
    Tar::default().file(name.as_bytes(), name.as_bytes()).end()
}

/// A DNS server for as long as the test runs; what it answers can be set.
fn serve() -> Arc<AtomicU8> {
    let answers = Arc::new(AtomicU8::new(SILENT));
    let (socket, mode) = (UdpSocket::bind((SERVER, 53)).unwrap(), Arc::clone(&answers));
    std::thread::spawn(move || {
        let mut question = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut question) {
            let address = match mode.load(Ordering::Relaxed) {
                SILENT => continue,
                WRONG => NOWHERE,
                _ => Ipv4Addr::LOCALHOST,
            };
            let _ = socket.send_to(&answer(&question[..length], address), from);
        }
    });
    answers
}

/// RFC 1035, section 4: the question again, with one address, or with none where another type was asked for.
fn answer(question: &[u8], address: Ipv4Addr) -> Vec<u8> {
    const HEADER_BYTES: usize = 12;
    let name = question[HEADER_BYTES..].iter().position(|byte| *byte == 0).unwrap();
    let end = HEADER_BYTES + name + 5;
    let asks_address = question[end - 4..end] == [0, 1, 0, 1];
    let mut answer = question[..end].to_vec();
    answer[2..HEADER_BYTES].copy_from_slice(&[0x81, 0x80, 0, 1, 0, u8::from(asks_address), 0, 0, 0, 0]);
    if asks_address {
        answer.extend([0xc0, HEADER_BYTES as u8, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend(address.octets());
    }
    answer
}
