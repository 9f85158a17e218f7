//! Daemons that run in the test's process, on loopback.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use d7y_chassis::metrics::{self, Health, Views};
use d7y_chassis::{DaemonName, Shutdown, Tasks};
use d7y_peer_client::{Answer, Handler, Stop, serve};
use d7y_proto::local::{DiskStatus, LayerStatus, Request, Status, response};

pub const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

pub fn tasks() -> Tasks {
    Tasks::new(Shutdown::default())
}

pub fn manager_config(directory: &Path) -> d7y_manager::Config {
    let (listen, directory) = (d7y_manager::ListenConfig { listen: ANY_PORT }, directory.join("manager"));
    let (rest, grpc) = (listen.clone().into(), listen.clone());
    d7y_manager::Config { rest, grpc, metrics: listen, directory, ..Default::default() }
}

/// A standalone peer with `store` and `peer.sock` in the directory.
pub fn peer_config(name: &str, directory: &Path) -> d7y_peer::Config {
    let mut config = d7y_peer::Config { peer_id: name.into(), standalone: true, ..Default::default() };
    (config.store.directory, config.local.socket) = (directory.join("store"), directory.join("peer.sock"));
    (config.transfer.listen, config.observability.listen) = (ANY_PORT, vec![ANY_PORT]);
    config.store.keep_free_percent = Some(0);
    config
}

/// Serves a peer's socket. The peer has a quarter of each of two layers, whose digests are all 1 and all 2, and its disk is behind.
/// Both came over one connection.
pub fn peer_with_slow_disk(socket: &Path) {
    struct SlowPeer;
    impl Handler for SlowPeer {
        async fn handle(&self, _: Request, _: Option<OwnedFd>) -> Answer {
            let layer = |byte| LayerStatus {
                digest: vec![byte; 32],
                chunks: 4,
                chunks_present: 1,
                device_bytes: 4_000_000_000,
                had_one_connection: true,
                ..Default::default()
            };
            let disk = DiskStatus {
                write_bytes_per_second: 125_000_000,
                buffered_bytes: 1 << 30,
                buffer_limit_bytes: 1 << 30,
                behind_ms: 40_000,
                ..Default::default()
            };
            let status = Status { layers: vec![layer(1), layer(2)], disk: Some(disk), ..Default::default() };
            Answer::of(response::Kind::Status(status))
        }
    }
    let (closing, stopping) = Default::default();
    let stop = Stop { closing, stopping, under_way: Arc::new(()) };
    tokio::spawn(serve(tokio::net::UnixListener::bind(socket).unwrap(), Arc::new(SlowPeer), stop));
}

/// Serves documents as the snapshotter's metrics port does, and returns the address.
pub async fn snapshotter_with(views: Views) -> String {
    let listener = tokio::net::TcpListener::bind(ANY_PORT).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let registry = Arc::new(metrics::registry(DaemonName::new("d7y-snapshotter"), "test"));
    metrics::serve_views(&tasks(), vec![listener], registry, Health::new(), views);
    address
}
