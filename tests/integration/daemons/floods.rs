//! "Limits" of docs/explanation/security.md. The hostile client is 127.0.0.1, the honest one 127.0.0.2.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::task::Poll;

use d7y_identity::{ClusterConfig, Component, Identity, channel};
use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_proto::manager::DiscoverRequest;
use d7y_proto::manager::manager_client::ManagerClient;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_proto::scheduler::{Announce, PeerMessage, Role, peer_message, scheduler_message};
use d7y_rig::hostile;
use d7y_transfer::{Open, OpenStream, Opened};
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::Bytes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::daemon::{Daemon, MANAGER, PEER, SCHEDULER};
use crate::obstacles::free_address;
use crate::running::{Running, TIMEOUT, get};
use crate::unhealthy::layer::TestLayer;
use crate::way::from_host;

pub const SECRET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/integration/swarm/cluster.secret");
const CONNECTIONS: usize = 5000;
/// Fewer than a listener's backlog.
const CONNECTIONS_AT_ONCE: usize = 100;
/// The longest that the scheduler takes.
pub const MESSAGE_BYTES: usize = 4 << 20;
/// For a peer that reads layers at a registry of the test for anybody.
pub const SEED: [&str; 3] = [
    "role=seed",
    r#"indexTrust.signingKey="1111111111111111111111111111111111111111111111111111111111111111""#,
    r#"origin.registries=[{host: "127.0.0.1"}]"#,
];

/// A gRPC port: the daemon, its field in the log, what it is, and the call that every member may make.
type Grpc = (&'static Daemon, &'static str, Component, &'static str);
pub const OF_SCHEDULER: Grpc =
    (&SCHEDULER, "server=", Component::Scheduler, "/d7y.scheduler.v1.Scheduler/Session");
pub const OF_MANAGER: Grpc = (&MANAGER, "grpc=", Component::Manager, "/d7y.manager.v1.Manager/KeepAlive");

#[derive(Debug, Clone, Copy)]
enum Speaks {
    Pieces,
    Grpc(Component),
    Http,
}

pub struct Victim {
    pub running: Running,
    metrics: SocketAddr,
    idle_kib: u64,
    place: TempDir,
}

impl Victim {
    /// It also speaks unencrypted, so that a flood needs no handshakes.
    fn start(daemon: &Daemon) -> Self {
        Self::with(daemon, &["cluster.plaintext=true"])
    }

    /// It starts with the usual soft limit of open files.
    pub fn with(daemon: &Daemon, settings: &[&str]) -> Self {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
        let (place, metrics) = (tempfile::tempdir().unwrap(), free_address());
        let (listen, secret) = (daemon.metrics_at(&metrics), format!("cluster.secretFile={SECRET}"));
        let own = daemon.command(place.path(), &[&[&*listen, &secret], settings].concat());
        let mut limited = Command::new("prlimit");
        limited.arg("--nofile=1024:").arg(own.get_program()).args(own.get_args());
        limited.env_clear().stdout(Stdio::null()).stderr(Stdio::piped());
        let running = Running::start(limited);
        // The peak so far is forgotten (proc_pid_clear_refs(5)): the manager has hashed a password.
        std::fs::write(format!("/proc/{}/clear_refs", running.id()), "5").unwrap();
        Self { idle_kib: peak_kib(&running), running, metrics: metrics.parse().unwrap(), place }
    }

    fn assert_grew_less(&self, most_mib: u64, by: &str) {
        let grown_mib = peak_kib(&self.running).saturating_sub(self.idle_kib) >> 10;
        println!("{by}: {grown_mib} MiB more");
        assert!(grown_mib < most_mib, "{by}: {grown_mib} MiB more");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_thousand_silent_connections_keep_nobody_from_any_port() {
    let (scheduler, manager) = (Speaks::Grpc(Component::Scheduler), Speaks::Grpc(Component::Manager));
    let table: [(_, &[_]); 3] = [
        (&PEER, &[("transfer=", Speaks::Pieces, 1024), ("metrics", Speaks::Http, 32)]),
        (&SCHEDULER, &[("server=", scheduler, 128)]),
        (&MANAGER, &[("grpc=", manager, 128), ("rest=", Speaks::Http, 128)]),
    ];
    for (daemon, ports) in table {
        let victim = Victim::start(daemon);
        for (field, speaks, most) in ports {
            let port = if *field == "metrics" { victim.metrics } else { victim.running.address(field) };
            flood(port, b"", *speaks, *most).await;
        }
        victim.assert_grew_less(64, daemon.program);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_never_finish_their_preface_are_few_and_end() {
    let victim = Victim::start(&SCHEDULER);
    let port = victim.running.address("server=");
    let last = flood(port, b"PRI * HTTP", Speaks::Grpc(Component::Scheduler), 1024).await;
    victim.assert_grew_less(96, "prefaces");
    for mut stream in last.into_iter().map(|stream| TcpStream::from_std(stream).unwrap()) {
        let _ =
            tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.expect("it is closed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_thousand_requests_that_never_end_keep_nobody_from_a_peer() {
    let victim = Victim::start(&PEER);
    flood(victim.running.address("transfer="), &hostile::unfinished("slow"), Speaks::Pieces, 1024).await;
    victim.assert_grew_less(96, "slow senders");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_readers_of_one_address_that_take_nothing_cost_bounded_memory() {
    let (registry, victim) = (
        FakeRegistry::start().await,
        Victim::with(&PEER, &[&SEED[..], &["cluster.plaintext=true"]].concat()),
    );
    let (layer, port) = (TestLayer::noise(8, 64 << 10).push(&registry), victim.running.address("transfer="));
    let opened =
        LocalClient::new(victim.place.path().join("socket/peer.sock")).open_layer(&layer, TIMEOUT).await;
    let says = hostile::greedy("slow", &std::fs::read(opened.unwrap().index_path).unwrap()).unwrap();
    let (honest, open, mut held) = (from_host(2, port).await, Open::new(layer), Vec::new());
    for _ in 0..10 {
        for _ in 0..CONNECTIONS_AT_ONCE {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(4096).unwrap();
            let mut stream = socket.connect(port).await.unwrap();
            stream.write_all(&says).await.unwrap();
            held.push(stream);
        }
        let mut opening = OpenStream::connect(honest, &NODE, &open, TIMEOUT).await.unwrap();
        while !matches!(opening.next(TIMEOUT).await.unwrap(), Opened::Index(_)) {}
    }
    // The first one is sent frames, not refusals: those of all its chunks would be 64 KiB.
    tokio::time::timeout(TIMEOUT, held[0].read_exact(&mut vec![0; 128 << 10])).await.unwrap().unwrap();
    victim.assert_grew_less(192, "slow readers");
}

#[test]
fn every_daemon_says_in_its_metrics_whether_it_speaks_plaintext() {
    for daemon in [&PEER, &SCHEDULER, &MANAGER] {
        for (setting, expected) in [("cluster.plaintext=true", 1), ("cluster.plaintext=false", 0)] {
            let victim = Victim::with(daemon, &[setting]);
            let said = get(victim.metrics, "/metrics");
            let sample = format!("\n{}_plaintext {expected}\n", daemon.program.replace('-', "_"));
            assert!(said.contains(&sample), "{sample:?} is not in {said}");
        }
    }
}

/// Returns those that are still open.
async fn flood(port: SocketAddr, says: &[u8], speaks: Speaks, most: usize) -> Vec<std::net::TcpStream> {
    let (honest, mut held) = (from_host(2, port).await, Vec::new());
    for _ in 0..CONNECTIONS / CONNECTIONS_AT_ONCE {
        for _ in 0..CONNECTIONS_AT_ONCE {
            let mut stream = TcpStream::connect(port).await.unwrap();
            let _ = stream.write_all(says).await;
            held.push(stream.into_std().unwrap());
        }
        // It is accepted after them, so that those too many have been closed.
        is_served(honest, speaks).await;
        held.retain(is_open);
        assert!(held.len() <= most, "{speaks:?}: one address holds {} connections", held.len());
    }
    held
}

fn is_open(mut stream: &std::net::TcpStream) -> bool {
    stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_messages_of_one_address_take_bounded_memory() {
    for (daemon, field, component, path) in [OF_SCHEDULER, OF_MANAGER] {
        let victim = Victim::start(daemon);
        let port = victim.running.address(field);
        let (mut calls, mut sent) = (Vec::new(), Vec::new());
        // 384 MiB in all.
        for _ in 0..8 {
            let channel = connect(port, &Identity::unencrypted("hostile"), component).await;
            for _ in 0..12 {
                let (done, has_sent) = oneshot::channel::<()>();
                let mut done = Some(done);
                let silence = stream::poll_fn(move |_| {
                    done.take();
                    Poll::Pending
                });
                let all_but_the_end = stream::iter(message(MESSAGE_BYTES, &[0; 2]).take(MESSAGE_BYTES >> 16));
                calls.push(call(channel.clone(), path, all_but_the_end.chain(silence)));
                sent.push(has_sent);
            }
        }
        let calls = join_all(calls).await;
        // Each is sent, or refused and dropped.
        tokio::time::timeout(TIMEOUT, join_all(sent)).await.unwrap();
        is_served(from_host(2, port).await, Speaks::Grpc(component)).await;
        victim.assert_grew_less(100, path);
        let ends = tokio::time::timeout(TIMEOUT, join_all(calls.into_iter().map(end))).await;
        assert!(!ends.expect("no stream waits for ever").contains(&Code::Ok));
    }
}

/// Two bytes on the wire are a whole entry in memory.
#[tokio::test(flavor = "multi_thread")]
async fn giant_counts_of_a_node_are_not_decoded() {
    let victim = Victim::start(&SCHEDULER);
    let channel = connect(victim.running.address("server="), &NODE, Component::Scheduler).await;
    // PreheatRequest.layers.
    let layers = stream::iter(message(MESSAGE_BYTES, &[0x1a, 0]));
    let answer = call(channel, "/d7y.scheduler.v1.Placement/Preheat", layers).await;
    assert_eq!(end(answer).await, Code::PermissionDenied);
    victim.assert_grew_less(32, "two million layers");

    let victim = Victim::start(&MANAGER);
    let channel = connect(victim.running.address("grpc="), &NODE, Component::Manager).await;
    // MemberMessage.peers again and again, which are merged, each with one empty peer.
    let peers = stream::iter(message(2 * MESSAGE_BYTES, &[0x1a, 2, 0x0a, 0]));
    assert_ne!(end(call(channel, OF_MANAGER.3, peers).await).await, Code::Ok);
    victim.assert_grew_less(32, "two million peers");
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2023_44487_streams_that_are_reset_at_once_pile_nothing_up() {
    const RESETS: u32 = 500;
    for (daemon, field, component, path) in [OF_SCHEDULER, OF_MANAGER] {
        let victim = Victim::start(daemon);
        let port = victim.running.address(field);
        // RFC 7541: POST, http, and the path as a literal.
        let head = [&[0x83, 0x86, 0x04, u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
        let mut said = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame([4, 0], 0, &[])].concat();
        for stream in (1..2 * RESETS).step_by(2) {
            said.extend([frame([1, 4], stream, &head), frame([3, 0], stream, &[0, 0, 0, 8])].concat());
        }
        let honest = from_host(2, port).await;
        for _ in 0..20 {
            let mut stream = TcpStream::connect(port).await.unwrap();
            let _ = stream.write_all(&said).await;
            is_served(honest, Speaks::Grpc(component)).await;
            let ended = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
            assert!(ended.is_ok(), "the connection is still served");
        }
        victim.assert_grew_less(32, path);
    }
}

/// RFC 9113, 4.1.
fn frame(kind_and_flags: [u8; 2], stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &kind_and_flags, &stream.to_be_bytes(), payload].concat()
}

/// Its prefix, and then parts of 64 KiB.
pub fn message(bytes: usize, pattern: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
    let prefix = [&[0][..], &u32::try_from(bytes).unwrap().to_be_bytes()].concat();
    let part = Bytes::from(pattern.repeat((1 << 16) / pattern.len()));
    std::iter::once(prefix.into()).chain(std::iter::repeat_n(part, bytes >> 16))
}

pub async fn call(
    mut channel: Channel,
    path: &str,
    body: impl Stream<Item = Bytes> + Send + 'static,
) -> Option<http::Response<Body>> {
    let body = Body::new(StreamBody::new(body.map(|part| Ok::<_, Status>(Frame::data(part)))));
    let request = http::Request::post(path).header("content-type", "application/grpc").body(body).unwrap();
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.ok()?;
    channel.call(request).await.ok()
}

async fn end(answer: Option<http::Response<Body>>) -> Code {
    let Some((head, body)) = answer.map(http::Response::into_parts) else { return Code::Unknown };
    let trailers = body.collect().await.ok().and_then(|body| body.trailers().cloned());
    Status::from_header_map(&trailers.unwrap_or(head.headers)).map_or(Code::Unknown, |status| status.code())
}

static NODE: LazyLock<Identity> = LazyLock::new(|| {
    let config = ClusterConfig { secret_file: SECRET.into(), ..ClusterConfig::default() };
    Identity::open(&config, "node", &[Component::Peer], Ipv4Addr::LOCALHOST.into()).unwrap()
});

pub async fn connect(port: SocketAddr, me: &Identity, to: Component) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{port}")).unwrap().timeout(TIMEOUT);
    channel(&endpoint, me, to).await.unwrap()
}

async fn is_served(port: SocketAddr, speaks: Speaks) {
    match speaks {
        Speaks::Pieces => drop(d7y_transfer::identify(port, &NODE, TIMEOUT).await.unwrap()),
        Speaks::Grpc(Component::Manager) => {
            let mut manager = ManagerClient::new(connect(port, &NODE, Component::Manager).await);
            manager.discover(DiscoverRequest::default()).await.unwrap();
        }
        Speaks::Grpc(scheduler) => {
            let (peer_id, address, incarnation) = ("node".into(), "127.0.0.2:1".into(), "1".into());
            let announce =
                Announce { peer_id, role: Role::Node.into(), address, incarnation, ..Announce::default() };
            let message = PeerMessage { message: Some(peer_message::Message::Announce(announce)) };
            let mut scheduler = SchedulerClient::new(connect(port, &NODE, scheduler).await);
            let session = scheduler.session(stream::iter([message]).chain(stream::pending())).await.unwrap();
            let mut messages = session.into_inner();
            while !matches!(
                messages.message().await.unwrap().expect("a welcome").message,
                Some(scheduler_message::Message::Welcome(_))
            ) {}
        }
        Speaks::Http => {
            // The relay to the port needs this runtime meanwhile.
            let answer = tokio::task::spawn_blocking(move || get(port, "/healthy")).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        }
    }
}

fn peak_kib(running: &Running) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", running.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse().unwrap()
}
