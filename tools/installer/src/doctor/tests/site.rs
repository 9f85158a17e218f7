//! The cluster and the registry around a node.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use d7y_chassis::{HumanDuration, Shutdown, Tasks};
use d7y_identity::{ClusterConfig, ClusterSecret, Component, Identity};
use d7y_manager_client::ManagerConfig;
use d7y_origin::testing::FakeRegistry;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::private_directory;

/// What a node needs around it, once for all rows.
pub struct Site {
    pub manager: SocketAddr,
    pub scheduler: SocketAddr,
    pub seed: SocketAddr,
    pub secret: PathBuf,
    pub registry: FakeRegistry,
    /// Answers /healthy with 200, and with 503.
    pub well: SocketAddr,
    pub ill: SocketAddr,
    /// A peer that has met a seed whose key it does not trust.
    pub doubting: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Site {
    pub async fn start() -> Self {
        let any: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
        let directory = private_directory();
        let listen = d7y_manager::ListenConfig { listen: any };
        let secret = directory.path().join("cluster.secret");
        fs::write(&secret, ClusterSecret::generate().expose()).unwrap();
        let cluster = ClusterConfig { secret_file: secret.clone(), ..ClusterConfig::default() };
        let identity = |component| Identity::open(&cluster, "test", component, any.ip()).unwrap();
        let config = d7y_manager::Config {
            rest: listen.clone().into(),
            grpc: listen.clone(),
            metrics: listen,
            directory: directory.path().join("manager"),
            cluster: cluster.clone(),
            ..d7y_manager::Config::default()
        };
        let tasks = || Tasks::new(Shutdown::default());
        let manager = d7y_manager::start(config, &tasks()).await.unwrap().grpc;
        let at = ManagerConfig { address: manager.to_string(), ..ManagerConfig::default() };
        let mut config = d7y_scheduler::Config { manager: at.clone(), ..d7y_scheduler::Config::default() };
        (config.server.listen, config.metrics.listen) = (any, any);
        config.settle = HumanDuration::from_millis(0);
        config.cluster = cluster.clone();
        d7y_scheduler::run(config, &tasks()).await.unwrap();
        let scheduler = joined(&at, &identity(&[Component::Peer])).await;
        let seed = seed(identity(&[Component::Peer, Component::Seed])).await;
        let registry = FakeRegistry::start().await;
        let well = answers("200 OK", "").await;
        let ill = answers("503 Service Unavailable", "store: the disk is gone\n").await;
        let doubting = answers("200 OK", DOUBTS).await;
        Self { manager, scheduler, seed, secret, registry, well, ill, doubting, _directory: directory }
    }
}

/// Waits until the manager knows the scheduler.
async fn joined(manager: &ManagerConfig, me: &Identity) -> SocketAddr {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    loop {
        let found = d7y_manager_client::ask(&d7y_manager_client::Asking::new(manager, me, "0"))
            .await
            .unwrap()
            .schedulers;
        if let Some(scheduler) = found.first() {
            return scheduler.parse().unwrap();
        }
        assert!(tokio::time::Instant::now() < deadline, "the scheduler has not joined the manager");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Says who it is, and nothing else.
async fn seed(identity: Identity) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let _ = identity.accept(socket).await;
        }
    });
    address
}

/// A public key of RFC 8032 (7.1, test 2).
pub const DOUBTED: &str = "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c";
/// What `/status` says on a node that does not trust a seed.
const DOUBTS: &str = r#"{"peerId": "node", "role": "node", "schedulerConnected": true, "parents": [], "layers": [],
    "standalone": false, "schedulers": {"connected": 1, "listed": 1}, "layersAtRisk": [], "unshared": [],
    "store": {"directory": "/", "keptBytes": 0, "limitBytes": 0, "evictedLayers": 0, "disk": {"writeBytesPerSecond": 0,
        "bufferedBytes": 0, "bufferLimitBytes": 0, "behindMs": 0, "discardedBytes": 0, "uploadWaitMs": 0}},
    "untrustedSeeds": [{"address": "seed:65003", "publicKey": "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c"}]}"#;

/// Says the same whatever it is asked.
async fn answers(status: &'static str, body: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let answer = format!("HTTP/1.0 {status}\r\n\r\n{body}");
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    address
}
