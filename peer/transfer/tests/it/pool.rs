//! Openings that follow each other on one connection.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use d7y_identity::{Component, Identity};
use d7y_transfer::{
    AccessKey, Address, Client, ClientError, Dialing, Grant, Listener, Open, OpenPool, OpenStream, Opened,
    Opening, ServerLimits, Wire,
};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use crate::fake::{Fake, LIMIT, TIMEOUT, me, reference, serving, start, within};
use crate::raw::{self, HELLO, INDEX_END, OPEN, SIGNATURE, VERSION, WORKING};
use crate::wires::{Endpoint, Over, accept, on_both_wires};

on_both_wires!(
    openings_share_one_connection,
    rights_do_not_carry_over,
    an_unfinished_opening_is_not_reused,
    a_server_that_closes_after_each_opening_works,
    late_frames_do_not_reach_the_next_opening,
    an_idle_connection_leaves_its_place_to_others,
    an_idle_connection_does_not_delay_a_stop,
);

/// No test reaches it.
const LONG: Duration = Duration::from_secs(3600);

/// An address that counts its connections.
#[derive(Clone)]
struct Counted(Endpoint, Arc<AtomicUsize>);

impl Address for Counted {
    fn dial<'a>(&'a self, me: &'a Identity, to: Component) -> Dialing<'a> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.dial(me, to)
    }
}

impl fmt::Display for Counted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "parent")
    }
}

struct Node {
    pool: OpenPool,
    parent: Counted,
}

impl Node {
    fn new(parent: Endpoint, lifetime: Duration) -> Self {
        Self { pool: OpenPool::new(me(), lifetime), parent: Counted(parent, Arc::default()) }
    }

    fn connections(&self) -> usize {
        self.parent.1.load(Ordering::Relaxed)
    }

    async fn open(&self, open: &Open, key: Option<AccessKey>) -> OpenStream {
        self.pool.open(self.parent.clone(), open, key, TIMEOUT).await.unwrap()
    }

    /// Expects the index as the next answer, and keeps the connection.
    async fn finish(&self, mut stream: OpenStream) -> Bytes {
        let answer = stream.next(TIMEOUT).await.unwrap();
        let Opened::Index(index) = answer else { panic!("{answer:?}") };
        self.pool.keep(stream).await;
        index
    }

    /// Runs a whole opening, and returns the request as the provider saw it.
    async fn get(&self, fake: &Fake, open: &Open, key: Option<AccessKey>) -> Open {
        fake.will_open().send(Opening::Index(Bytes::from_static(b"index"))).await.unwrap();
        assert_eq!(self.finish(self.open(open, key).await).await, "index");
        fake.opened.borrow().clone().unwrap().0
    }
}

fn servers_hello() -> Vec<u8> {
    raw::message(HELLO, 0, [0, VERSION], b"seed-1")
}

/// Answers the first opening of a new connection with an empty index, and reads the Hello with which the client keeps it.
async fn answer_one(listener: &mut Listener) -> Box<dyn Wire> {
    let mut socket = accept(listener).await;
    assert_eq!(raw::read(&mut socket).await.kind, HELLO);
    socket.write_all(&servers_hello()).await.unwrap();
    assert_eq!(raw::read(&mut socket).await.kind, OPEN);
    socket.write_all(&raw::header(INDEX_END, 0, [0; 3])).await.unwrap();
    assert_eq!(raw::read(&mut socket).await.kind, HELLO);
    socket
}

async fn openings_share_one_connection(over: Over) {
    let (fake, server) = serving(over, 20).await;
    let node = Node::new(server.at(), LONG);
    for file in 0..20_u8 {
        let feeder = fake.will_open();
        let mut stream = node.open(&reference(), None).await;
        let piece = Opening::Staged { number: 0, record: [file; 40], frame: fake.region(file.into()) };
        feeder.send(piece).await.unwrap();
        let piece = stream.next(TIMEOUT).await.unwrap();
        assert!(matches!(&piece, Opened::Staged { frame, .. } if frame[0] == file), "{piece:?}");
        feeder.send(Opening::Index(vec![file].into())).await.unwrap();
        assert_eq!(&**stream.peer_id(), "seed-1");
        assert_eq!(node.finish(stream).await, vec![file]);
    }
    assert_eq!(node.connections(), 1);
}

async fn rights_do_not_carry_over(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let (node, task) = (Node::new(server.at(), LONG), reference().content.task());
    for key in [Some(AccessKey([1; 32])), None, Some(AccessKey([2; 32]))] {
        let seen = node.get(&fake, &reference(), key).await;
        let channel = fake.opened.borrow().clone().unwrap().1.channel;
        assert_eq!(seen.ticket, key.map(|key| key.ticket(task, channel)));
    }
    assert_eq!(node.connections(), 1);
    // The first connection has not shown that the server is a seed.
    for grant in [Grant::new("Bearer one", 60), None, Grant::new("Bearer two", 60)] {
        let open = Open { grant, ..reference() };
        assert_eq!(node.get(&fake, &open, None).await, open);
        assert_eq!(node.connections(), 2);
    }
}

async fn an_unfinished_opening_is_not_reused(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let (node, feeder) = (Node::new(server.at(), LONG), fake.will_open());
    let mut stream = node.open(&reference(), None).await;
    feeder.send(Opening::Working).await.unwrap();
    stream.next(TIMEOUT).await.unwrap();
    node.pool.keep(stream).await;
    within(feeder.closed()).await;
    node.get(&fake, &reference(), None).await;
    assert_eq!(node.connections(), 2);
}

async fn a_server_that_closes_after_each_opening_works(over: Over) {
    let (mut listener, address) = over.listen().await;
    let node = Node::new(address, LONG);
    for count in 1..=3 {
        let client = async { node.finish(node.open(&reference(), None).await).await };
        drop(tokio::join!(answer_one(&mut listener), client));
        assert_eq!(node.connections(), count);
    }
}

/// A client with one idle connection, and the server's end of it.
async fn idle(over: Over, lifetime: Duration) -> (Node, Box<dyn Wire>) {
    let (mut listener, address) = over.listen().await;
    let node = Node::new(address, lifetime);
    let client = async { node.finish(node.open(&reference(), None).await).await };
    let (socket, _) = tokio::join!(answer_one(&mut listener), client);
    (node, socket)
}

async fn late_frames_do_not_reach_the_next_opening(over: Over) {
    let (node, mut socket) = idle(over, LONG).await;
    let late = raw::message(SIGNATURE, 0, [0, 1], &[0; 96]);
    socket.write_all(&[late, servers_hello(), raw::header(WORKING, 0, [0; 3])].concat()).await.unwrap();
    let first = node.open(&reference(), None).await.next(TIMEOUT).await.unwrap();
    assert!(matches!(first, Opened::Working), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_idle_connection_costs_one_timeout() {
    let ((node, _socket), began) = (idle(Over::Memory, LONG).await, Instant::now());
    let opened = node.pool.open(node.parent.clone(), &reference(), None, LIMIT).await;
    assert!(matches!(opened, Err(ClientError::Timeout(_))), "{opened:?}");
    assert_eq!((began.elapsed(), node.connections()), (LIMIT, 1));
}

#[tokio::test(start_paused = true)]
async fn the_client_closes_an_idle_connection_after_its_lifetime() {
    let ((_node, mut socket), began) = (idle(Over::Memory, LIMIT).await, Instant::now());
    assert_eq!((raw::drain(&mut socket).await, began.elapsed()), (0, LIMIT));
}

#[tokio::test(start_paused = true)]
async fn either_side_ends_reuse_some_time_after_the_handshake() {
    for (lifetime, first_request) in [(LIMIT, LONG), (LONG, LIMIT)] {
        let fake = Fake::new(1);
        let server =
            start(Over::Memory, &fake, ServerLimits { first_request, ..ServerLimits::default() }).await;
        let node = Node::new(server.at(), lifetime);
        for connections in [1, 1, 2] {
            node.get(&fake, &reference(), None).await;
            assert_eq!(node.connections(), connections);
            tokio::time::sleep(LIMIT * 2 / 3).await;
        }
    }
}

async fn an_idle_connection_leaves_its_place_to_others(over: Over) {
    let fake = Fake::new(1);
    let limits = ServerLimits { connections: 1, first_request: LONG, ..ServerLimits::default() };
    let server = start(over, &fake, limits).await;
    let node = Node::new(server.at(), LONG);
    node.get(&fake, &reference(), None).await;
    let _other = within(async {
        loop {
            if let Ok(other) = Client::connect(server.at(), &me(), TIMEOUT).await {
                break other;
            }
        }
    })
    .await;
    // Reuse needs a place again.
    assert!(node.pool.open(node.parent.clone(), &reference(), None, TIMEOUT).await.is_err());
}

async fn an_idle_connection_does_not_delay_a_stop(over: Over) {
    let fake = Fake::new(1);
    let server = start(over, &fake, ServerLimits { first_request: LONG, ..ServerLimits::default() }).await;
    let node = Node::new(server.at(), LONG);
    node.get(&fake, &reference(), None).await;
    server.drain().await;
    within(server.ended).await.unwrap();
}
