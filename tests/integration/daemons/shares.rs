//! "Limits" of docs/explanation/security.md: a host that has joined has one share, from however many addresses it comes.

use std::net::{Ipv4Addr, SocketAddr};

use d7y_identity::{ClusterConfig, ClusterFile, Component, Host, HostKey, Identity, Stream};
use d7y_rig::hostile;
use d7y_transfer::{Open, OpenStream, Opened};
use d7y_types::{Compression, Format, LayerRef, Sha256Digest};
use futures_util::future::{join_all, select_all};
use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tonic::{Code, Status};

use crate::daemon::{MANAGER, PEER, SCHEDULER};
use crate::floods::{MESSAGE_BYTES, OF_MANAGER, OF_SCHEDULER, SECRET, SEED, Victim, call, connect, message};
use crate::running::TIMEOUT;
use crate::way::from_host;

/// The last bytes of its addresses: none of them reaches its own limit.
const ADDRESSES: [u8; 8] = [11, 12, 13, 14, 15, 16, 17, 18];

#[tokio::test(flavor = "multi_thread")]
async fn one_name_from_many_addresses_has_the_connections_of_one_host() {
    /// HTTP/2's preface, and its first frame of settings.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // No ping goes unanswered meanwhile.
    let table: [(_, _, _, &[_]); 3] = [
        (&PEER, "transfer=", Component::Peer, &[]),
        (&SCHEDULER, "server=", Component::Scheduler, &["heartbeat.interval=60s"]),
        (&MANAGER, "grpc=", Component::Manager, &["keepAlive.interval=60s"]),
    ];
    let (hostile, honest) = (joined("hostile"), joined("honest"));
    for (daemon, field, to, settings) in table {
        let victim = Victim::with(daemon, settings);
        let port = victim.running.address(field);
        let answered = async |me: &Identity, last| {
            let says = if to == Component::Peer { hostile::idle(me.name()) } else { PREFACE.to_vec() };
            tokio::time::timeout(TIMEOUT, greet(me, last, (port, to), &says)).await.unwrap()
        };
        let mut held = Vec::new();
        for _ in 0..1024 / ADDRESSES.len() {
            held.extend(
                join_all(ADDRESSES.map(|last| answered(&hostile, last)))
                    .await
                    .into_iter()
                    .map(Result::unwrap),
            );
        }
        assert!(answered(&hostile, 19).await.is_err(), "{to:?} takes one more");
        answered(&honest, ADDRESSES[0]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_name_from_many_addresses_has_the_call_memory_of_one_host() {
    let (hostile, honest) = (joined("hostile"), joined("honest"));
    for (daemon, field, to, path) in [OF_SCHEDULER, OF_MANAGER] {
        let victim = Victim::with(daemon, &[]);
        let port = victim.running.address(field);
        let channel = async |me, last| connect(from_host(last, port).await, me, to).await;
        let begin = async |channel| {
            let prefix = stream::iter(message(MESSAGE_BYTES, &[0]).take(1));
            let answer = call(channel, path, prefix.chain(stream::pending())).await.unwrap();
            (Status::from_header_map(answer.headers()).map(|status| status.code()), answer)
        };
        let channels = join_all(ADDRESSES.map(|last| channel(&hostile, last))).await;
        // Sixteen are all that one host may have.
        let mut calls = Vec::new();
        for channel in channels.iter().cycle().take(15 * ADDRESSES.len()) {
            calls.push(begin(channel.clone()).await);
        }
        assert!(calls.iter().any(|(code, _)| *code == Some(Code::ResourceExhausted)), "{path}");
        assert_eq!(begin(channel(&honest, 19).await).await.0, None, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_name_from_many_addresses_has_the_openings_of_one_host() {
    let (victim, hostile) = (Victim::with(&PEER, &SEED), joined("hostile"));
    // It never answers, so that no opening ends by itself.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = victim.running.address("transfer=");
    let mut openings = Vec::new();
    for last in ADDRESSES {
        let address = from_host(last, port).await;
        for _ in 0..=512 / ADDRESSES.len() {
            let digest = Sha256Digest::of_fields([openings.len().to_string()]);
            let open = Open::new(LayerRef {
                registry: silent.local_addr().unwrap().to_string(),
                repository: "invented".into(),
                digest,
                diff_id: digest,
                size: 1024,
                compression: Compression::Gzip,
                format: Format::Tar,
            });
            openings.push(OpenStream::connect(address, &hostile, &open, TIMEOUT).await.unwrap());
        }
    }
    let failures = openings.iter_mut().map(|opening| {
        Box::pin(async {
            loop {
                if let Opened::Failed { message, .. } = opening.next(TIMEOUT).await.unwrap() {
                    return message;
                }
            }
        })
    });
    let (first, ..) = tokio::time::timeout(TIMEOUT, select_all(failures)).await.expect("one is refused");
    assert!(first.contains("too many layers for the requesting host"), "{first}");
}

/// A connection from 127.0.0.`last` that is answered.
async fn greet(
    me: &Identity,
    last: u8,
    (port, to): (SocketAddr, Component),
    says: &[u8],
) -> std::io::Result<Stream> {
    let dial = || async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, last], 0).into())?;
        socket.set_nodelay(true)?;
        socket.connect(port).await
    };
    let mut stream = me.connect(to, dial).await?;
    stream.write_all(says).await?;
    stream.flush().await?;
    stream.read_u8().await.map(|_| stream)
}

/// With a certificate as the manager issues it. As a scheduler it may send the manager long messages.
fn joined(name: &str) -> Identity {
    let (components, key, place) =
        ([Component::Peer, Component::Scheduler], HostKey::generate(), tempfile::tempdir().unwrap());
    let open = |secret_file| {
        let config = ClusterConfig { secret_file, ..ClusterConfig::default() };
        Identity::open(&config, name, &components, Ipv4Addr::LOCALHOST.into()).unwrap()
    };
    let membership = open(SECRET.into())
        .issue(
            key.public(),
            d7y_identity::HostTerms { name, components: &components, cluster: None },
            0..u64::MAX,
        )
        .unwrap()
        .membership;
    let file =
        ClusterFile { secrets: Vec::new(), host: Some(Host { key, membership }), index_keys: Vec::new() };
    std::fs::write(place.path().join("cluster.secret"), file.expose()).unwrap();
    open(place.path().join("cluster.secret"))
}
