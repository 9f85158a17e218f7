//! Callers that come right after a restart, leave half-way, or only take up room.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use d7y_origin::testing::FakeRegistry;
use d7y_transfer::ServerLimits;
use d7y_types::ByteRange;
use futures_util::future::join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::cluster::{FROM_ORIGIN, Knows, Layer, NOBODY, Peer, Scheduler, requests, seeds_setting};
use crate::running::TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn c11_first_reads_after_a_restart_wait_for_no_stopped_scheduler() {
    const LAYERS: usize = 20;
    let (registry, scheduler) = (FakeRegistry::start().await, Scheduler::start());
    let layers: Vec<_> = (1..=LAYERS).map(|files| Layer::push(&registry, files)).collect();
    let seed = Peer::seed("seed", Knows::Scheduler(&scheduler), &[]).await;
    join_all(layers.iter().map(|layer| seed.open(layer))).await;
    let node = Peer::node("node", Knows::Scheduler(&scheduler), &[&seeds_setting(&[seed.address])]).await;
    let devices = join_all(layers.iter().map(|layer| node.open(layer))).await;
    scheduler.running.signal(Signal::SIGSTOP);
    let node = node.restart();
    let began = Instant::now();
    for device in &devices {
        node.read(device, 0..1).await;
    }
    // The scheduler's word is waited for for a second, where it is.
    assert!(began.elapsed() < Duration::from_secs(LAYERS as u64), "{:?}", began.elapsed());
    // They were not here already. A chunk counts a moment after it can be read.
    node.wait_for("d7y_peer_received_chunks_total", LAYERS as u64).await;
    assert_eq!(requests(&registry), LAYERS, "the seed's reads");
}

#[tokio::test(flavor = "multi_thread")]
async fn c12_a_layer_whose_first_reader_has_hung_up_has_parents_for_the_next() {
    let (registry, layer, seed) = Peer::seed_with(10, &[]).await;
    let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[]).await;
    let device = node.open(&layer).await;
    // The new process learns of the layer from a read, which cannot end before its caller has gone.
    seed.signal(Signal::SIGSTOP);
    let node = node.restart();
    let first = node.another_client();
    tokio::select! {
        read = first.ensure_range(layer.reference.task(), ByteRange::new(0, 1), TIMEOUT) => panic!("{read:?}"),
        () = node.wait_for("d7y_peer_waiting_reads", 1) => {}
    }
    drop(first);
    seed.signal(Signal::SIGCONT);
    node.read(&device, 0..layer.files).await;
    assert_eq!(requests(&registry), 1, "the seed's read");
}

#[tokio::test(flavor = "multi_thread")]
async fn c14_idle_connections_of_one_address_leave_the_port_open_to_others() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let registry = FakeRegistry::start().await;
    let seed = Peer::seed("seed", NOBODY, &[]).await;
    let limits = ServerLimits::default();
    let mut idle = Vec::new();
    for _ in 0..limits.connections {
        idle.extend(greet(seed.address).await);
    }
    assert!(idle.len() >= limits.of_one_address, "only {} were greeted", idle.len());
    // On a slow machine the first ones have been ended by now, and others have their places.
    idle.retain(|socket| socket.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
    assert!(idle.len() < limits.connections / 2, "one address holds {} connections", idle.len());

    let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[]).await;
    node.pull(&Layer::push(&registry, 10)).await;
    assert_eq!((requests(&registry), node.metric(FROM_ORIGIN)), (1, 0), "the seed reads it");
}

/// A connection from 127.0.0.2 that has exchanged hellos with the peer "seed"; nothing when it is turned away.
async fn greet(seed: SocketAddr) -> Option<TcpStream> {
    /// Kind 1, version 3, and a name of four bytes, as the documentation of `d7y_transfer` has it.
    const HELLO: [u8; 20] = *b"\x01\0\0\0\0\0\0\0\x03\0\0\0\x04\0\0\0idle";
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
    let mut stream = socket.connect(seed).await.ok()?;
    stream.write_all(&HELLO).await.ok()?;
    let mut answer = [0; HELLO.len()];
    tokio::time::timeout(TIMEOUT, stream.read_exact(&mut answer)).await.unwrap().ok()?;
    Some(stream)
}
