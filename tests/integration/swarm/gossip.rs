//! Peers without a scheduler process: they find each other by gossip, and some of them run the scheduler.

use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use d7y_chassis::Secret;
use d7y_identity::{ClusterSecret, Component};
use d7y_origin::RegistryConfig;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::status::GossipView;
use d7y_peer::{Config, LayerTrust, Role};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::files::{content, wanted};
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, SEED_KEY, any, member, seed_keys, total, until};
use crate::{SOON, blob_requests};

const MEMBERS: &str = "d7y_peer_gossip_members";
const SCHEDULING: &str = "d7y_peer_gossip_scheduling";

/// A cluster with its own secret, whose `gossip.join` starts with an address that never replies.
struct Site {
    cluster: Cluster,
    silent: UdpSocket,
}

impl Site {
    fn new() -> Self {
        let site = Self { cluster: Cluster::new(), silent: UdpSocket::bind(any()).unwrap() };
        std::fs::write(site.secret_file(), ClusterSecret::generate().expose()).unwrap();
        site
    }

    fn secret_file(&self) -> PathBuf {
        self.cluster.directory.path().join("cluster.secret")
    }

    async fn start(&self, name: &str, contact: Option<&Peer>) -> Peer {
        self.start_with(name, contact, |_| {}).await
    }

    async fn start_with(&self, name: &str, contact: Option<&Peer>, change: impl FnOnce(&mut Config)) -> Peer {
        let configure = |config: &mut Config| {
            config.standalone = false;
            config.cluster.secret_file = self.secret_file();
            config.gossip.listen = any();
            config.gossip.join = vec![self.silent.local_addr().unwrap().to_string()];
            config.gossip.join.extend(contact.map(|peer| format!("localhost:{}", address(peer).port())));
            config.gossip.layer_trust = Some(LayerTrust::Members);
            config.index_trust.signing_key = Secret::new(SEED_KEY);
            config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
            change(config);
        };
        self.cluster.start_with(name, &[], configure).await
    }

    /// Starts nodes that each know only the one before, and waits until they form one cluster.
    async fn start_nodes(&self, count: usize) -> Vec<Peer> {
        let mut nodes: Vec<Peer> = Vec::new();
        for number in 0..count {
            let node = self.start(&format!("node-{number}"), nodes.last()).await;
            nodes.push(node);
        }
        wait_for_agreement(&nodes).await;
        nodes
    }
}

fn address(peer: &Peer) -> SocketAddr {
    peer.running.gossip.unwrap()
}

async fn each(nodes: &[Peer], metric: &str) -> Vec<f64> {
    join_all(nodes.iter().map(|node| node.metric(metric))).await
}

/// Waits until all nodes know exactly each other, have chosen the same three of them, and have a scheduler session.
async fn wait_for_agreement(nodes: &[Peer]) {
    let deadline = Instant::now() + 2 * SOON;
    loop {
        let (members, scheduling) = (each(nodes, MEMBERS).await, each(nodes, SCHEDULING).await);
        let chosen = nodes[0].running.schedulers();
        if members.iter().all(|count| *count == nodes.len() as f64)
            && scheduling.iter().sum::<f64>() == nodes.len().min(3) as f64
            && nodes.iter().all(|node| node.running.schedulers() == chosen)
        {
            break;
        }
        assert!(Instant::now() < deadline, "members: {members:?}, scheduling: {scheduling:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    join_all(nodes.iter().map(Peer::wait_for_scheduler)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_and_file_cost_one_origin_copy() {
    let (site, registry) = (Site::new(), FakeRegistry::start().await);
    let nodes = site.start_nodes(d7y_skip::size(6, 16)).await;
    assert_eq!(nodes[0].status().await.gossip, Some(GossipView { members: nodes.len(), isolated: false }));

    let bytes = content(2 << 20);
    let file = wanted(&registry.add_blob("files", bytes.clone()));
    for received in join_all(nodes.iter().map(|node| node.file(&file))).await {
        assert!(received.unwrap() == bytes);
    }
    assert_eq!(total(&nodes, FROM_ORIGIN).await, bytes.len() as f64);

    let (registry, layer) = (FakeRegistry::start().await, TestLayer::random(20, 50_000));
    let reference = layer.push(&registry);
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_seed_reads_the_origin_for_nodes_without_the_key() {
    let (site, registry, layer) = (Site::new(), FakeRegistry::start().await, TestLayer::random(10, 50_000));
    let mut peers: Vec<Peer> = Vec::new();
    for (name, role, key) in
        [("seed", Role::Seed, SEED_KEY), ("one", Role::Node, ""), ("two", Role::Node, "")]
    {
        let peer = site.start_with(name, peers.first(), |config| {
            (config.role, config.index_trust.signing_key) = (role, Secret::new(key));
            config.gossip.layer_trust = Some(LayerTrust::Listed);
            config.index_trust.public_keys = seed_keys();
        });
        peers.push(peer.await);
    }
    wait_for_agreement(&peers).await;
    until("the seed has reached all schedulers", async || peers[0].status().await.schedulers.connected >= 3)
        .await;
    let reference = layer.push(&registry);
    join_all(peers[1..].iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(each(&peers[1..], FROM_ORIGIN).await, [0.0, 0.0]);
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_peer_appoints_itself() {
    let (site, registry, layer) = (Site::new(), FakeRegistry::start().await, TestLayer::random(10, 50_000));
    let reference = layer.push(&registry);
    let lone = site.start("lone", None).await;
    lone.assert_reads(&reference, &layer).await;
    assert_eq!(lone.running.schedulers(), [address(&lone).to_string()]);
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_peer_finds_the_swarm_before_it_reads_the_origin() {
    let (site, registry, layer) = (Site::new(), FakeRegistry::start().await, TestLayer::random(10, 50_000));
    let reference = layer.push(&registry);
    let lone = site.start("lone", None).await;
    lone.assert_reads(&reference, &layer).await;
    let second = site.start("second", Some(&lone)).await;
    second.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_a_member_that_schedules_fails_no_read() {
    let (site, registry) = (Site::new(), FakeRegistry::start().await);
    let mut nodes = site.start_nodes(5).await;
    let victim = each(&nodes, SCHEDULING).await.iter().position(|is_chosen| *is_chosen == 1.0).unwrap();
    let victim = nodes.remove(victim);
    // Several layers, so that the victim is likely to be the scheduler of one.
    let layers: Vec<_> = (4..10).map(|files| TestLayer::random(files, 20_000)).collect();
    let references: Vec<_> = layers.iter().map(|layer| layer.push(&registry)).collect();
    let read_all = async |node: &Peer| {
        join_all(
            references.iter().zip(&layers).map(|(reference, layer)| node.assert_reads(reference, layer)),
        )
        .await;
    };
    read_all(&nodes[0]).await;
    registry.always(Turn::status(500));

    // Members keep sending to a dead member, so its port is reserved again.
    let port = address(&victim);
    let (_reserved, _) = tokio::join!(
        victim.crash().map(|_| UdpSocket::bind(port)),
        join_all(nodes[1..].iter().map(read_all))
    );
    wait_for_agreement(&nodes).await;
    read_all(&site.start("late", nodes.first()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_with_another_secret_stays_out_and_is_counted() {
    let dropped = |reason: &str| format!("d7y_peer_gossip_dropped_datagrams_total{{reason=\"{reason}\"}}");
    let (site, other_site) = (Site::new(), Site::new());
    let member = site.start("member", None).await;
    let stranger = other_site.start("stranger", Some(&member)).await;
    member.wait_for_metric(&dropped("forged"), 3.0).await;
    for (bytes, reason) in [(5000, "oversized"), (3, "malformed")] {
        site.silent.send_to(&vec![0; bytes], address(&member)).unwrap();
        member.wait_for_metric(&dropped(reason), 1.0).await;
    }
    stranger.wait_for_scheduler().await;
    assert_eq!(stranger.running.schedulers(), [address(&stranger).to_string()]);
    assert_eq!(stranger.status().await.gossip, Some(GossipView { members: 1, isolated: true }));
    assert_eq!(each(&[member, stranger], MEMBERS).await, [1.0, 1.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_without_gossip_cannot_pose_as_a_scheduler() {
    let cluster = Cluster::new();
    let node = cluster.start_with("node", &[], |_| {}).await;
    let client = member("client");
    let dial = || tokio::net::TcpStream::connect(node.running.transfer);
    assert!(client.connect(Component::Peer, dial).await.is_ok());
    assert!(client.connect(Component::Scheduler, dial).await.is_err());
}
