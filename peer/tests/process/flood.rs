//! A seed at which one member opens invented layers, and closes each connection at once.

use std::fs::{self, File};
use std::io::BufReader;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use d7y_identity::Identity;
use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_transfer::{Open, OpenStream};
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use futures_util::future::join_all;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Notify;

use crate::{Place, Running, TIMEOUT};

/// More than a seed has room for in all; `D7Y_HOSTILE_OPENINGS` says another number.
const OPENINGS: u64 = 5000;
const DIALERS: usize = 16;
/// An opening takes about 35 KiB, and one address may have 512.
const MOST_GROWTH_KIB: u64 = 64 << 10;
const FILE: [u8; 4096] = [7; 4096];

#[tokio::test]
async fn c10_a_flood_of_openings_costs_bounded_memory_and_an_honest_node_is_served_beside_it() {
    let openings = std::env::var("D7Y_HOSTILE_OPENINGS").map_or(OPENINGS, |count| count.parse().unwrap());
    let registry = FakeRegistry::start().await;
    let layer = registry.add_blob("app", tar());
    // It never answers, so that no opening ends by itself.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let invented = LayerRef { registry: silent.local_addr().unwrap().to_string(), ..layer.clone() };
    let (seeds_place, nodes_place) = (Place::new(), Place::new());
    let seed = Seed::start(&seeds_place);
    let seeds = format!("seeds=[\"{}\"]", from_another_address(seed.address).await);
    let trust = format!("indexTrust.publicKeys=[\"{}\"]", seed.public_key);
    let only_the_seed = "fetch.originFallbackAfter=120s";
    let _node = Running::start(nodes_place.peer(&["peerId=node", &seeds, &trust, only_the_seed]));

    let (idle_kib, began) = (seed.peak_kib(), Instant::now());
    let (sent, enough) = (AtomicU64::new(0), Notify::new());
    let dialer = async || {
        loop {
            open_and_leave(seed.address, &invented).await;
            if sent.fetch_add(1, Ordering::Relaxed) + 1 == openings {
                enough.notify_one();
            }
        }
    };
    let honest = async {
        enough.notified().await;
        let asked = Instant::now();
        read(&nodes_place, &layer).await;
        asked.elapsed()
    };
    let served_in = tokio::select! {
        _ = join_all((0..DIALERS).map(|_| dialer())) => unreachable!(),
        served_in = honest => served_in,
    };
    let (peak_kib, took) = (seed.peak_kib(), began.elapsed());
    println!(
        "{sent:?} openings in {took:?}; peak {peak_kib} KiB, idle {idle_kib} KiB; served in {served_in:?}"
    );
    let at_the_seed = seeds_place.path("store/layers").join(layer.task().to_hex());
    assert!(at_the_seed.exists(), "the node had to read the registry itself");
    assert_eq!(registry.seen().iter().filter(|seen| seen.target.contains("/blobs/")).count(), 1);
    assert!(peak_kib - idle_kib < MOST_GROWTH_KIB, "from {idle_kib} KiB to {peak_kib} KiB");
}

struct Seed {
    running: Running,
    address: SocketAddr,
    public_key: String,
}

impl Seed {
    fn start(place: &Place) -> Self {
        let key = format!("indexTrust.signingKey=\"{}\"", "ab".repeat(32));
        let registries = r#"origin.registries=[{host: "127.0.0.1"}]"#;
        let mut child = place.peer(&["role=seed", &key, registries]).spawn().unwrap();
        let log = BufReader::new(child.stderr.take().unwrap());
        let mut running = Running { child, log };
        let line = running.wait_for("peer starts");
        let field = |name: &str| {
            let value = line.split_whitespace().find_map(|word| word.strip_prefix(name));
            value.unwrap_or_else(|| panic!("{name} is not in {line}")).trim_matches('"').to_owned()
        };
        running.wait_for("is ready");
        // A full pipe would stop it.
        let mut rest = File::from(running.log.get_ref().as_fd().try_clone_to_owned().unwrap());
        std::thread::spawn(move || std::io::copy(&mut rest, &mut std::io::sink()));
        Self { running, address: field("transfer=").parse().unwrap(), public_key: field("public_key=") }
    }

    fn peak_kib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.running.child.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        peak.trim_end_matches("kB").trim().parse().unwrap()
    }
}

/// Under an id of its own each time. Half of them ask it to go back to source: those go on without their asker.
async fn open_and_leave(seed: SocketAddr, like: &LayerRef) {
    let digest = Sha256Digest(rand::random());
    let layer = LayerRef { digest, diff_id: digest, ..like.clone() };
    let open = if rand::random() { Open::new(layer) } else { Open::back_to_source(layer, None) };
    OpenStream::connect(seed, &Identity::unencrypted(&digest.to_hex()), &open, TIMEOUT).await.unwrap();
}

/// An address whose connections reach the seed from 127.0.0.2.
async fn from_another_address(seed: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            let mut far = socket.connect(seed).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    address
}

async fn read(node: &Place, layer: &LayerRef) {
    let client = LocalClient::new(node.path("run/peer.sock"));
    let opened = client.open_layer(layer, TIMEOUT).await.expect("the honest node is served");
    client.ensure_range(layer.task(), ByteRange::new(0, FILE.len() as u64), TIMEOUT).await.unwrap();
    assert_eq!(fs::read(opened.device_path).unwrap(), FILE);
}

fn tar() -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_size(FILE.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_data(&mut header, "file", &FILE[..]).unwrap();
    tar.into_inner().unwrap()
}
