//! The origin lease changes hands when its holder's way to the origin is what is sick.

use d7y_chassis::config::ByteSize;
use d7y_origin::RegistryConfig;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_types::LayerRef;
use d7y_types::rendezvous::NameHash;
use futures_util::future::join_all;

use crate::blob_requests;
use crate::daemon::Scheduler;
use crate::files::{content, wanted};
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, default_fallback, total};
use crate::scheduled::join_with;

/// A tenth of a second's bytes: 27 s for the layer.
const DRIP_BYTES: usize = 15_000;

struct Site {
    registry: FakeRegistry,
    layer: TestLayer,
    reference: LayerRef,
    /// The layer's owner first.
    seeds: Vec<Peer>,
    nodes: Vec<Peer>,
    _rest: (Cluster, Scheduler),
}

impl Site {
    async fn new(seeds: usize, of_owner: fn(&mut Config)) -> Self {
        Self::with_nodes(seeds, 3, of_owner).await
    }

    /// With enough nodes for a slow read to be handed over.
    async fn crowded(seeds: usize) -> Self {
        Self::with_nodes(seeds, 4, |_| ()).await
    }

    async fn with_nodes(seeds: usize, nodes: usize, of_owner: fn(&mut Config)) -> Self {
        let (registry, layer) = (FakeRegistry::start().await, TestLayer::noise(4, 1 << 20));
        let reference = layer.push(&registry);
        let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
        let mut names = ["seed-a", "seed-b"];
        names.sort_by_key(|name| std::cmp::Reverse(NameHash::of(name).score(&reference.task())));
        let mut peers = Vec::new();
        for name in names[..seeds].iter().chain(&["node-0", "node-1", "node-2", "node-3"][..nodes]) {
            let configure = |config: &mut Config| {
                // With a lease a node waits four times as long, so a read within `SOON` has not waited for the fallback.
                default_fallback(config);
                config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
                config.role = if name.starts_with("seed") { Role::Seed } else { Role::Node };
                if *name == names[0] {
                    of_owner(config);
                }
            };
            peers.push(join_with(&cluster, scheduler.address, name, configure).await);
        }
        let nodes = peers.split_off(seeds);
        Self { registry, layer, reference, seeds: peers, nodes, _rest: (cluster, scheduler) }
    }

    /// All nodes read the layer; gives the number of times that each seed has handed a lease over.
    async fn read(&self) -> Vec<f64> {
        join_all(self.nodes.iter().map(|node| node.assert_reads(&self.reference, &self.layer))).await;
        join_all(self.seeds.iter().map(|seed| seed.metric("d7y_peer_lease_handovers_total"))).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_whose_reply_stalls_or_drips_leaves_the_layer_to_the_next_seed() {
    let read = async |turn: Turn| {
        let site = Site::crowded(2).await;
        site.registry.then([turn.clone()]);
        assert_eq!((site.read().await, blob_requests(&site.registry)), (vec![1.0, 0.0], 2), "{turn:?}");
    };
    join_all([Turn::StallHead, Turn::Drip(DRIP_BYTES)].map(read)).await;
}

/// Hand-overs could cost the registry more requests than the plain pulls of three nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reply_is_read_to_its_end_while_few_nodes_wait() {
    let site = Site::new(2, |_| ()).await;
    site.registry.always(Turn::Drip(DRIP_BYTES * 2));
    assert_eq!((site.read().await, blob_requests(&site.registry)), (vec![0.0, 0.0], 1));
}

/// The former holder has pieces and half of one when its read is dropped, and takes the rest from its heir.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_whose_read_is_handed_over_is_whole_at_every_peer() {
    let site = Site::crowded(2).await;
    let content = content((4 << 20) + 1);
    let wanted = wanted(&site.registry.add_blob("files", content.clone()));
    site.registry.then([Turn::Drip(DRIP_BYTES)]);
    for peers in [&site.nodes, &site.seeds] {
        let got = join_all(peers.iter().map(|peer| peer.file(&wanted))).await;
        assert!(got.into_iter().all(|bytes| bytes.unwrap() == content));
    }

    assert_eq!(total(&site.seeds, "d7y_peer_lease_handovers_total").await, 1.0);
    let copies = total(&site.seeds, FROM_ORIGIN).await / content.len() as f64;
    assert!((1.0..2.0).contains(&copies), "{copies:.2} copies");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_bad_reply_the_next_seed_reads() {
    let site = Site::new(2, |_| ()).await;
    // The second one is slow, so that it cannot end before the scheduler has answered.
    site.registry.then([Turn::Flip(10_000), Turn::Drip(DRIP_BYTES * 8)]);
    assert_eq!(site.read().await, [1.0, 0.0]);
    assert!(blob_requests(&site.registry) <= 3, "a bad reply, one that is dropped, and a good one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_without_room_for_a_layer_does_not_read_it() {
    let site = Site::new(2, |config| config.store.limit = ByteSize::mib(1)).await;
    site.read().await;
    assert_eq!(blob_requests(&site.registry), 1);
    site.seeds[1].wait_for_metric(FROM_ORIGIN, site.reference.size as f64).await;
}

/// The others do not believe that node's index, and share the blob: `docs/adr/0010`.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_seed_drips_and_a_node_reads() {
    let site = Site::crowded(1).await;
    site.registry.then([Turn::Drip(DRIP_BYTES)]);
    assert_eq!(site.read().await, [1.0]);
    assert!(blob_requests(&site.registry) <= 2, "the seed's, and a node's for all others");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_reading_when_the_lease_returns_to_the_seed() {
    let site = Site::crowded(1).await;
    site.registry.then([DRIP_BYTES, DRIP_BYTES, DRIP_BYTES * 10].map(Turn::Drip));
    let while_the_seed_reads = async {
        site.seeds[0].wait_for_metric(FROM_ORIGIN, f64::from(2 << 20)).await;
        total(&site.nodes, FROM_ORIGIN).await
    };
    let (_, before) = tokio::join!(site.read(), while_the_seed_reads);
    assert_eq!((before > 0.0, total(&site.nodes, FROM_ORIGIN).await), (true, before));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_fails_only_the_seed_and_a_node_reads_one_copy_for_all() {
    let site = Site::new(1, |_| ()).await;
    // For three nodes the seed reads twice.
    site.registry.then(vec![Turn::status(503); 2]);
    assert_eq!(site.read().await, [1.0]);
    assert_eq!(blob_requests(&site.registry), 3, "as many as plain pulls");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_inherits_a_bad_layer_does_not_read_it_as_a_blob_and_again_as_a_layer() {
    let site = Site::new(1, |_| ()).await;
    site.registry.then([Turn::status(503)]);
    site.registry.always(Turn::Flip(10_000));
    let node = &site.nodes[0];
    crate::refused(node.client.open_layer(&site.reference, crate::SOON).await);
    let copies = node.metric(FROM_ORIGIN).await / site.reference.size as f64;
    // The node drops its second attempt when the seed takes the lease back.
    assert!((1.0..=2.0).contains(&copies), "{copies:.2} copies");
}

/// A seed does not ride out a 408, as it does not ride out a registry that it cannot reach.
#[tokio::test(flavor = "multi_thread")]
async fn the_seed_gives_up_and_a_node_reads_one_copy_for_all() {
    let site = Site::new(1, |config| config.origin.retry.attempts = std::num::NonZeroU32::MIN).await;
    site.registry.then([Turn::status(408)]);
    assert_eq!(site.read().await, [0.0]);
    assert_eq!(blob_requests(&site.registry), 2);
}
