//! "Secure a plaintext cluster" of docs/how-to/upgrade.md, host by host while nodes read.

use std::net::SocketAddr;
use std::time::Duration;

use d7y_chassis::{HumanDuration, Secret, Shutdown, Tasks};
use d7y_identity::{ClusterConfig, Identity};
use d7y_image::IndexSigner;
use d7y_manager::ListenConfig;
use d7y_manager_client::ManagerConfig;
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use futures_util::future::join_all;
use tokio::runtime::Runtime;

use crate::SOON;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, SEED_KEY, in_cluster, runtime};
use crate::scheduled::any;

/// The first host, with manager and scheduler.
struct Control {
    manager: SocketAddr,
    scheduler: SocketAddr,
    tasks: Tasks,
    runtime: Option<Runtime>,
}

impl Control {
    async fn start(site: &Cluster, cluster: &ClusterConfig, [grpc, sessions]: [SocketAddr; 2]) -> Self {
        let listen = |listen| ListenConfig { listen };
        let mut of_manager = d7y_manager::Config {
            rest: listen(any()).into(),
            grpc: listen(grpc),
            metrics: listen(any()),
            directory: site.directory.path().join("manager"),
            cluster: cluster.clone(),
            ..d7y_manager::Config::default()
        };
        of_manager.discovery.refresh = HumanDuration::from_millis(100);
        let mut config = d7y_scheduler::Config::default();
        (config.server.listen, config.metrics.listen) = (sessions, any());
        (config.settle, config.cluster) = (HumanDuration::from_millis(0), cluster.clone());
        let (tasks, runtime) = (Tasks::new(Shutdown::new(config.shutdown.clone())), runtime());
        let both = tasks.clone();
        let starting = runtime.spawn(async move {
            let manager = d7y_manager::start(of_manager, &both).await.unwrap().grpc;
            config.manager = at(manager);
            (manager, d7y_scheduler::run(config, &both).await.unwrap().server)
        });
        let (manager, scheduler) = starting.await.unwrap();
        Self { manager, scheduler, tasks, runtime: Some(runtime) }
    }

    async fn restart(mut self, site: &Cluster, cluster: &ClusterConfig) -> Self {
        let (runtime, tasks) = (self.runtime.take().unwrap(), self.tasks.clone());
        tasks.shutdown().begin("restarted by the test");
        runtime.spawn(async move { tasks.finish().await }).await.unwrap().unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(Duration::from_secs(5))).await.unwrap();
        let addresses = [self.manager, self.scheduler];
        // Its tasks hold the lock of the manager's directory.
        drop(self);
        Self::start(site, cluster, addresses).await
    }

    async fn peer(&self, site: &Cluster, cluster: &ClusterConfig, name: &str, listen: SocketAddr) -> Peer {
        let change = |config: &mut Config| {
            (config.standalone, config.manager) = (false, at(self.manager));
            (config.cluster, config.transfer.listen) = (cluster.clone(), listen);
            config.fetch.origin_fallback_after = HumanDuration::from_secs(8);
            config.index_trust.public_keys =
                vec![hex::encode(IndexSigner::from_hex(SEED_KEY).unwrap().public_key())];
            if name == "seed" {
                (config.role, config.index_trust.signing_key) = (Role::Seed, Secret::new(SEED_KEY));
            }
        };
        let peer = site.start_with(name, &[], change).await;
        peer.wait_for_scheduler().await;
        peer
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn at(manager: SocketAddr) -> ManagerConfig {
    ManagerConfig { address: manager.to_string(), ..ManagerConfig::default() }
}

/// Layers that nobody has yet.
struct Reads {
    registry: FakeRegistry,
    layers: u32,
}

impl Reads {
    async fn one_more(&mut self, nodes: &[&Peer]) {
        self.layers += 1;
        let layer = TestLayer::numbered((0..4).map(|file| self.layers * 4 + file), 20_000);
        let reference = layer.push(&self.registry);
        join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    }

    /// All the while.
    async fn during<T>(&mut self, nodes: &[&Peer], restart: impl Future<Output = T>) -> T {
        let is_over = std::cell::Cell::new(false);
        let reading = async {
            while !is_over.get() {
                self.one_more(nodes).await;
            }
        };
        let restarting = async {
            let restarted = restart.await;
            is_over.set(true);
            restarted
        };
        tokio::join!(biased; reading, restarting).1
    }

    /// That the hosts speak with each other, and not only each with the registry.
    async fn of_the_seed(&mut self, nodes: [&Peer; 2]) {
        const FROM_ORIGIN: &str = "d7y_peer_received_bytes_total{source=\"origin\"}";
        let deadline = std::time::Instant::now() + SOON;
        loop {
            let before = join_all(nodes.map(|node| node.metric(FROM_ORIGIN))).await;
            self.one_more(&nodes).await;
            if before == join_all(nodes.map(|node| node.metric(FROM_ORIGIN))).await {
                return;
            }
            assert!(std::time::Instant::now() < deadline, "a node goes on reading the registry itself");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plaintext_cluster_comes_to_tls_host_by_host_and_no_read_fails() {
    let (site, mut reads) = (Cluster::new(), Reads { registry: FakeRegistry::start().await, layers: 0 });
    let both = ClusterConfig { plaintext: true, ..in_cluster() };
    let without_secret = ClusterConfig { secret_file: "/nonexistent".into(), ..both.clone() };
    let mut control = Control::start(&site, &without_secret, [any(); 2]).await;
    let mut seed = control.peer(&site, &without_secret, "seed", any()).await;
    let mut one = control.peer(&site, &without_secret, "one", any()).await;
    let mut two = control.peer(&site, &without_secret, "two", any()).await;
    for cluster in [&both, &in_cluster()] {
        let restart = async |control: &Control, peer: Peer, name| {
            let listen = peer.running.transfer;
            peer.stop().await;
            control.peer(&site, cluster, name, listen).await
        };
        // A node first and a node last: each side is ahead of the other once.
        one = reads.during(&[&two], restart(&control, one, "one")).await;
        reads.of_the_seed([&one, &two]).await;
        control = reads.during(&[&one, &two], control.restart(&site, cluster)).await;
        reads.of_the_seed([&one, &two]).await;
        seed = reads.during(&[&one, &two], restart(&control, seed, "seed")).await;
        reads.of_the_seed([&one, &two]).await;
        two = reads.during(&[&one], restart(&control, two, "two")).await;
        reads.of_the_seed([&one, &two]).await;
    }
    for peer in [&seed, &one, &two] {
        let in_clear =
            d7y_transfer::identify(peer.running.transfer, &Identity::unencrypted("nobody"), SOON).await;
        assert!(in_clear.is_err());
    }
}
