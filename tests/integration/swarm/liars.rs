//! A liar with a session of its own, among real nodes (`docs/explanation/security.md`).

use std::net::SocketAddr;
use std::time::Duration;

use d7y_chassis::HumanDuration;
use d7y_identity::{Component, Identity};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_proto::scheduler::peer_message::Message;
use d7y_proto::scheduler::scheduler_client::SchedulerClient;
use d7y_proto::scheduler::{self as wire, PeerMessage, SchedulerMessage, scheduler_message};
use d7y_transfer::{Open, Opened};
use d7y_types::{FailureCode, Format, LayerRef, TaskId};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::SOON;
use crate::daemon::Scheduler;
use crate::files::{content, wanted};
use crate::joined::to;
use crate::layer::TestLayer;
use crate::liar::{Liar, Lie};
use crate::rig::{Cluster, any, in_cluster, member};
use crate::scheduled::join;
use crate::way::from_host;

/// A session that says what the test likes, and heartbeats.
pub struct Session {
    say: mpsc::Sender<Message>,
    heard: Streaming<SchedulerMessage>,
}

pub fn announce(name: &str, role: wire::Role, address: &str) -> wire::Announce {
    wire::Announce { peer_id: name.into(), role: role.into(), address: address.into(), ..Default::default() }
}

impl Session {
    pub async fn open(channel: Channel, announce: wire::Announce) -> Result<Self, Status> {
        let (say, said) = mpsc::channel(4);
        let beating =
            ReceiverStream::new(said).timeout_repeating(tokio::time::interval(Duration::from_secs(1)));
        let rest = beating.map(|said| said.unwrap_or_else(|_| Message::Heartbeat(Default::default())));
        let all = tokio_stream::once(Message::Announce(announce)).chain(rest);
        let all = all.map(|message| PeerMessage { message: Some(message) });
        let heard = SchedulerClient::new(channel).session(all).await?.into_inner();
        let mut session = Self { say, heard };
        session.hear().await?;
        Ok(session)
    }

    /// Skips the scheduler's state, which matters only to a peer that divides its tasks.
    async fn hear(&mut self) -> Result<Option<scheduler_message::Message>, Status> {
        loop {
            let heard = self.heard.message().await?.and_then(|heard| heard.message);
            if !matches!(heard, Some(scheduler_message::Message::State(_))) {
                return Ok(heard);
            }
        }
    }

    /// As a member that may be a seed, and says that it listens at `address`.
    pub async fn of(name: &str, role: wire::Role, address: SocketAddr, scheduler: &Scheduler) -> Self {
        let me =
            Identity::open(&in_cluster(), name, &[Component::Peer, Component::Seed], any().ip()).unwrap();
        let channel = to(scheduler.address, &me, Component::Scheduler).await;
        Self::open(channel, announce(name, role, &address.to_string())).await.unwrap()
    }

    /// The scheduler has heard it when this returns.
    pub async fn claim(&mut self, task: TaskId) {
        let (task, state) = (task.0.to_vec(), wire::inventory::State::Complete.into());
        self.say.send(Message::Inventory(wire::Inventory { task: task.clone(), state })).await.unwrap();
        self.say.send(Message::GetTrace(wire::GetTrace { image: task })).await.unwrap();
        let answer = self.hear().await.unwrap();
        assert!(matches!(answer, Some(scheduler_message::Message::Trace(_))), "{answer:?}");
    }
}

/// It poses as a seed, and so is the first that a node asks.
#[tokio::test(flavor = "multi_thread")]
async fn a_liar_that_nodes_of_two_hosts_have_caught_is_not_named_to_the_next() {
    let (registry, cluster, scheduler) =
        (FakeRegistry::start().await, Cluster::new(), Scheduler::start().await);
    let liar = Liar::start(Lie::Rotten, member("liar")).await;
    let mut session = Session::of("liar", wire::Role::Seed, liar.address, &scheduler).await;
    let mut nodes = Vec::new();
    for (number, host, quarantines) in [(1, 2, 0.0), (2, 2, 0.0), (3, 3, 1.0)] {
        let way = from_host(host, scheduler.address).await;
        let node = join(&cluster, way, &format!("node-{number}"), Role::Node).await;
        let layer = TestLayer::random(number, 10_000);
        let reference = layer.push(&registry);
        session.claim(reference.task()).await;
        node.assert_reads(&reference, &layer).await;
        // The complaint reaches the scheduler independently of the read.
        scheduler.wait_for_metric("quarantines_total", quarantines).await;
        assert_eq!(
            (liar.asked(), scheduler.metric("quarantines_total").await),
            (number as usize, quarantines)
        );
        nodes.push(node);
    }
    let layer = TestLayer::random(4, 10_000);
    let reference = layer.push(&registry);
    nodes[0].assert_reads(&reference, &layer).await;
    session.claim(reference.task()).await;
    join(&cluster, scheduler.address, "next", Role::Node).await.assert_reads(&reference, &layer).await;
    assert_eq!(liar.asked(), 3);
}

/// Who runs pods on two nodes can give any blob a size that is too small.
#[tokio::test(flavor = "multi_thread")]
async fn a_parent_that_has_more_than_an_image_says_is_not_accused() {
    let (registry, cluster, scheduler) =
        (FakeRegistry::start().await, Cluster::new(), Scheduler::start().await);
    let parent = Liar::start(Lie::Endless, member("liar")).await;
    let mut session = Session::of("seed", wire::Role::Seed, parent.address, &scheduler).await;
    for host in [2, 3] {
        let way = from_host(host, scheduler.address).await;
        let node = join(&cluster, way, &format!("node-{host}"), Role::Node).await;
        let content = content(10_000 * usize::from(host));
        let file = registry.add_blob("files", content.clone());
        session.claim(LayerRef { format: Format::File, ..file.clone() }.task()).await;
        assert!(node.file(&wanted(&file)).await.unwrap() == content);
    }
    assert_eq!((parent.asked(), scheduler.metric("quarantines_total").await), (2, 0.0));
}

/// The node waited for four times its patience. The forger is a real node's piece protocol, and the test's word to the scheduler.
#[tokio::test(flavor = "multi_thread")]
async fn a_forged_completion_is_found_out_by_the_forgers_own_map() {
    let (registry, cluster, scheduler) =
        (FakeRegistry::start().await, Cluster::new(), Scheduler::start().await);
    let layer = TestLayer::random(20, 50_000);
    let reference = layer.push(&registry);
    let long_timeout = |config: &mut Config| {
        (config.fetch.background, config.fetch.origin_fallback_after) =
            (false, HumanDuration::from_secs(600));
    };
    let seed = cluster.seed_of(&reference).await;
    let forger = cluster.start_with("forger", &[&seed], long_timeout).await;
    forger.client.open_layer(&reference, SOON).await.unwrap();
    seed.crash().await;
    let mut session = Session::of("forger", wire::Role::Node, forger.running.transfer, &scheduler).await;
    session.claim(reference.task()).await;
    join(&cluster, scheduler.address, "node", Role::Node).await.assert_reads(&reference, &layer).await;
}

/// The answer that is held against its inventory.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_says_that_it_lacks_a_layer_only_where_it_does() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (held, other) = (TestLayer::random(1, 10_000), TestLayer::random(2, 10_000));
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&held.push(&registry), &held).await;
    let elsewhere = LayerRef { registry: "127.0.0.2:1".into(), ..held.push(&registry) };
    for (reference, lacks) in [(other.push(&registry), true), (elsewhere, false)] {
        let mut stream = node.opening("asker", &Open::new(reference)).await;
        let code = loop {
            if let Opened::Failed { code, .. } = stream.next(SOON).await.unwrap() {
                break code;
            }
        };
        assert_eq!(code == FailureCode::NotHeld, lacks, "{code:?}");
    }
}
