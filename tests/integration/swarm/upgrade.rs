//! "Secure a plaintext cluster" of docs/how-to/upgrade.md, host by host while nodes read.

use std::net::SocketAddr;
use std::time::Duration;

use d7y_chassis::{HumanDuration, Secret};
use d7y_identity::{ClusterConfig, Identity};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use futures_util::future::join_all;

use crate::SOON;
use crate::daemon::{Manager, Scheduler};
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, SEED_KEY, any, in_cluster, seed_keys};

/// The first host, with manager and scheduler.
struct Control {
    manager: Manager,
    scheduler: Scheduler,
}

impl Control {
    async fn start(site: &Cluster, cluster: &ClusterConfig, [grpc, sessions]: [SocketAddr; 2]) -> Self {
        let of_manager =
            |config: &mut d7y_manager::Config| (config.grpc.listen, config.cluster) = (grpc, cluster.clone());
        let manager = Manager::start(site.directory.path(), Duration::ZERO, of_manager).await;
        let of_scheduler = |config: &mut d7y_scheduler::Config| {
            (config.server.listen, config.cluster) = (sessions, cluster.clone());
            config.manager = manager.section();
        };
        Self { scheduler: Scheduler::start_with(of_scheduler).await, manager }
    }

    async fn restart(mut self, site: &Cluster, cluster: &ClusterConfig) -> Self {
        tokio::join!(self.manager.daemon.stop(), self.scheduler.daemon.stop());
        Self::start(site, cluster, [self.manager.grpc, self.scheduler.address]).await
    }

    async fn peer(&self, site: &Cluster, cluster: &ClusterConfig, name: &str, listen: SocketAddr) -> Peer {
        let change = |config: &mut Config| {
            (config.standalone, config.manager) = (false, self.manager.section());
            (config.cluster, config.transfer.listen) = (cluster.clone(), listen);
            config.fetch.origin_fallback_after = HumanDuration::from_secs(8);
            config.index_trust.public_keys = seed_keys();
            if name == "seed" {
                (config.role, config.index_trust.signing_key) = (Role::Seed, Secret::new(SEED_KEY));
            }
        };
        let peer = site.start_with(name, &[], change).await;
        peer.wait_for_scheduler().await;
        peer
    }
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
