//! What TLS between two daemons costs: bytes over loopback with and without, and connections per second.
//!
//!     cargo run --release -p d7y-identity --example speed

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use d7y_identity::{ClusterConfig, ClusterSecret, Component, Identity, Stream};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const BYTES: usize = 4 << 30;
/// As the peers' servers write.
const BATCH: usize = 256 << 10;
const CONNECTIONS: u32 = 2000;
const ROUNDS: u32 = 3;

#[tokio::main(worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let secret_file = directory.path().join("cluster.secret");
    std::fs::write(&secret_file, ClusterSecret::generate().expose())?;
    let config = ClusterConfig { secret_file, ..ClusterConfig::default() };
    let tls = Identity::open(&config, "peer", &[Component::Peer], Ipv4Addr::LOCALHOST.into())?;
    let plain = Identity::unencrypted("peer");
    println!("| | GB/s | CPU s per GB, both ends | connections/s |\n|---|---|---|---|");
    for _ in 0..ROUNDS {
        for (name, identity) in [("plaintext", &plain), ("TLS 1.3", &tls)] {
            let (began, before) = (Instant::now(), cpu()?);
            send(identity).await?;
            let (took, gigabytes) = (began.elapsed().as_secs_f64(), BYTES as f64 / 1e9);
            let cpu = (cpu()? - before).as_secs_f64() / gigabytes;
            let began = Instant::now();
            connect(identity).await?;
            let connections = f64::from(CONNECTIONS) / began.elapsed().as_secs_f64();
            println!("| {name} | {:.2} | {cpu:.2} | {connections:.0} |", gigabytes / took);
        }
    }
    Ok(())
}

/// User and system time of this process.
fn cpu() -> io::Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let time = usage.user_time() + usage.system_time();
    Ok(Duration::from_micros(time.num_microseconds().unsigned_abs()))
}

async fn pair(identity: &Identity, listener: &TcpListener) -> io::Result<(Stream, Stream)> {
    let address = listener.local_addr()?;
    let accepting = async { identity.accept(listener.accept().await?.0).await };
    // As the daemons dial: else the first word waits 40 ms for the handshake's last acknowledgement.
    let dial = async || {
        TcpStream::connect(address).await.and_then(|socket| socket.set_nodelay(true).map(|()| socket))
    };
    let connecting = identity.connect(Component::Peer, dial);
    let (accepted, connected) = tokio::try_join!(accepting, connecting)?;
    Ok((accepted.0, connected))
}

async fn send(identity: &Identity) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (mut from, mut to) = pair(identity, &listener).await?;
    let sending = tokio::spawn(async move {
        let batch = vec![7; BATCH];
        for _ in 0..BYTES / BATCH {
            from.write_all(&batch).await?;
        }
        from.shutdown().await
    });
    let (mut buffer, mut received) = (vec![0; BATCH], 0);
    while received < BYTES {
        received += match to.read(&mut buffer).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => count,
        };
    }
    sending.await?
}

async fn connect(identity: &Identity) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    for _ in 0..CONNECTIONS {
        let (mut accepted, mut connected) = pair(identity, &listener).await?;
        connected.write_u8(1).await?;
        connected.flush().await?;
        accepted.read_u8().await?;
    }
    Ok(())
}
