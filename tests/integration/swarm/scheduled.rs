//! The same with a scheduler: peers know nobody but it.

use std::net::SocketAddr;
use std::time::Duration;

use d7y_chassis::{HumanDuration, Secret};
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use futures_util::future::join_all;

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{
    Cluster, FROM_ORIGIN, Peer, SEED_KEY, default_fallback, fallback_after, seed_with, until_within,
};
use crate::way::{Line, Way};
use crate::{NEVER, SOON, blob_requests};

/// Longer than all patience in the product.
const TIMEOUT: Duration = Duration::from_secs(90);

pub async fn join(cluster: &Cluster, scheduler: SocketAddr, name: &str, role: Role) -> Peer {
    join_with(cluster, scheduler, name, |config| config.role = role).await
}

/// Nodes that join one after the other.
pub async fn join_nodes(
    cluster: &Cluster,
    scheduler: SocketAddr,
    count: usize,
    change: impl Fn(&mut Config),
) -> Vec<Peer> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(join_with(cluster, scheduler, &format!("node-{number}"), &change).await);
    }
    nodes
}

pub async fn join_with(
    cluster: &Cluster,
    scheduler: SocketAddr,
    name: &str,
    change: impl FnOnce(&mut Config),
) -> Peer {
    let scheduled = move |config: &mut Config| {
        config.standalone = false;
        config.scheduler.address = scheduler.to_string();
        config.fetch.background = false;
        config.fetch.origin_fallback_after = HumanDuration::from_secs(8);
        change(config);
    };
    let peer = cluster.start_with(name, &[], scheduled).await;
    peer.wait_for_scheduler().await;
    peer
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_node_takes_from_the_first_what_it_has() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(100, 50_000).await;
    let scheduler = Scheduler::start().await;
    let seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let one = join(&cluster, scheduler.address, "one", Role::Node).await;
    one.assert_reads(&reference, &layer).await;
    // The scheduler names the first node only after it has heard of its chunks.
    scheduler.wait_for_metric("tasks", 1.0).await;
    scheduler.wait_for_metric("open_tasks", 0.0).await;
    let from_seed = seed.metric("d7y_peer_uploaded_bytes_total").await;
    let two = join(&cluster, scheduler.address, "two", Role::Node).await;
    two.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);
    let more = seed.metric("d7y_peer_uploaded_bytes_total").await - from_seed;
    let neighbour = one.metric("d7y_peer_uploaded_bytes_total").await;
    // How much more depends on how busy this machine is: a slow neighbour is helped by the seed.
    assert!(neighbour > more, "{neighbour} bytes from the neighbour, {more} more from the seed");
}

/// The seed said that it had all of the layer, so the scheduler let nobody read, and readers waited for 40 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_has_a_rotten_frame_is_told_and_reads_it_again() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(20, 50_000).await;
    let scheduler = Scheduler::start().await;
    let seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    seed.client.open_layer(&reference, SOON).await.unwrap();
    let node = join(&cluster, scheduler.address, "node", Role::Node).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    seed.damage_device(&reference);
    // Before the node would read by itself, four times its patience after the first read.
    let timeout = Duration::from_secs(8);
    let read = tokio::time::timeout(timeout * 3, node.assert_reads(&reference, &layer));
    read.await.expect("the seed is told");
    assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
}

/// Nobody asked it for anything any more: what it alone had was not read for most of a minute.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_has_rotted_in_many_places_gives_the_rest() {
    let registry = FakeRegistry::start().await;
    let layers: Vec<_> = (20..25).map(|files| TestLayer::random(files, 50_000)).collect();
    let references: Vec<_> = layers.iter().map(|layer| layer.push(&registry)).collect();
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let neighbour = join(&cluster, scheduler.address, "neighbour", Role::Node).await;
    let node = join(&cluster, scheduler.address, "node", Role::Node).await;
    for peer in [&neighbour, &node] {
        peer.assert_reads(&references[0], &layers[0]).await;
    }
    for (reference, layer) in references.iter().zip(&layers).skip(1) {
        seed.client.open_layer(reference, SOON).await.unwrap();
        node.client.open_layer(reference, SOON).await.unwrap();
        seed.damage_device(reference);
        let read = tokio::time::timeout(Duration::from_secs(24), node.assert_reads(reference, layer));
        read.await.expect("the seed is asked");
    }
    assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
}

/// It said that it had all, which was so of its data, and would see to it: a preheat of the others took most of a minute.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_corrupt_chunk_has_it_read_again_soon() {
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let trusting = |config: &mut Config| config.index_trust.signing_key = Secret::new(SEED_KEY);
    let one = join_with(&cluster, scheduler.address, "one", trusting).await;
    let two = join_with(&cluster, scheduler.address, "two", trusting).await;
    let (registry, layer) = (FakeRegistry::start().await, TestLayer::random(20, 50_000));
    let reference = layer.push(&registry);
    one.assert_reads(&reference, &layer).await;
    scheduler.wait_for_metric("tasks", 1.0).await;
    scheduler.wait_for_metric("open_tasks", 0.0).await;
    one.damage_device(&reference);
    let read = tokio::time::timeout(Duration::from_secs(24), two.assert_reads(&reference, &layer));
    read.await.expect("who reads it is clear soon");
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_without_a_seed_read_the_origin_once() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(30, 50_000).await;
    let scheduler = Scheduler::start().await;
    let shared = |config: &mut Config| config.index_trust.signing_key = Secret::new(SEED_KEY);
    let one = join_with(&cluster, scheduler.address, "one", shared).await;
    let two = join_with(&cluster, scheduler.address, "two", shared).await;
    tokio::join!(one.assert_reads(&reference, &layer), two.assert_reads(&reference, &layer));
    assert_eq!(blob_requests(&registry), 1, "the origin lease");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_do_not_trust_each_other_share_one_blob_unless_it_is_small() {
    for (files, requests) in [(10, 2), (30, 1)] {
        let (cluster, registry, layer, reference) = Cluster::new().with_layer(files, 50_000).await;
        let scheduler = Scheduler::start().await;
        let nodes = join_nodes(&cluster, scheduler.address, 2, default_fallback).await;
        join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
        assert_eq!(blob_requests(&registry), requests, "a blob of {} bytes", reference.size);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn when_the_seed_dies_after_long_work_one_node_takes_over_and_the_others_follow() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(300, 50_000).await;
    registry.then([Turn::Drip(50_000)]);
    let scheduler = Scheduler::start().await;
    let seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let timeout = Duration::from_secs(1);
    let trusting = |config: &mut Config| {
        config.index_trust.signing_key = Secret::new(SEED_KEY);
        config.fetch.origin_fallback_after = timeout.into();
        config.fetch.background = true;
    };
    let one = join_with(&cluster, scheduler.address, "one", trusting).await;
    let two = join_with(&cluster, scheduler.address, "two", trusting).await;
    let reading = std::time::Instant::now();
    let crash = async {
        seed.wait_for_metric(FROM_ORIGIN, 1.0).await;
        // Long after the patience of a node that gets nothing would be over, with a scheduler too.
        tokio::time::sleep_until((reading + timeout * 5).into()).await;
        seed.crash().await;
    };
    tokio::join!(one.assert_reads(&reference, &layer), two.assert_reads(&reference, &layer), crash);
    assert_eq!(blob_requests(&registry), 2, "the seed's read and one more");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_scheduler_is_not_noticed_and_a_new_one_learns_everything() {
    let registry = FakeRegistry::start().await;
    let (known, new) = (TestLayer::random(20, 50_000), TestLayer::random(21, 50_000));
    let (known_reference, new_reference) = (known.push(&registry), new.push(&registry));
    let (cluster, mut scheduler) = (Cluster::new(), Scheduler::start().await);
    let _seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let one = join(&cluster, scheduler.address, "one", Role::Node).await;
    one.client.open_layer(&known_reference, SOON).await.unwrap();
    scheduler.daemon.kill().await;
    one.assert_reads(&known_reference, &known).await;
    let _restarted = Scheduler::start_with(|config| config.server.listen = scheduler.address).await;
    one.wait_for_scheduler().await;
    one.assert_reads(&new_reference, &new).await;
    registry.always(Turn::status(500));
    let two = join(&cluster, scheduler.address, "two", Role::Node).await;
    two.assert_reads(&known_reference, &known).await;
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_just_started_waits_for_its_first_session() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let scheduler = Scheduler::start().await;
    let _seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let way = Way::to(scheduler.address, Line::Cut).await;
    let scheduled = |config: &mut Config| {
        (config.standalone, config.scheduler.address) = (false, way.address.to_string());
    };
    let node = cluster.start_with("node", &[], scheduled).await;
    assert!(node.client.open_layer(&reference, Duration::from_millis(200)).await.is_err());
    way.set(Line::Good);
    node.assert_reads(&reference, &layer).await;
    assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_scheduler_sends_nobody_to_the_origin_before_time() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let scheduler = Scheduler::start().await;
    let way = Way::to(scheduler.address, Line::Good).await;
    let timeout = Duration::from_secs(3);
    let node = join_with(&cluster, way.address, "node", fallback_after(timeout)).await;
    way.set(Line::Cut);
    let asked = std::time::Instant::now();
    node.assert_reads(&reference, &layer).await;
    assert!(asked.elapsed() >= timeout, "it read the origin after {:?}", asked.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_cut_off_from_the_scheduler_is_found_again() {
    let registry = FakeRegistry::start().await;
    let [before, meanwhile] = [5, 6].map(|files| TestLayer::random(files, 30_000));
    let [of_before, of_meanwhile] = [&before, &meanwhile].map(|layer| layer.push(&registry));
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let way = Way::to(scheduler.address, Line::Good).await;
    let trusting = |config: &mut Config| config.index_trust.signing_key = Secret::new(SEED_KEY);
    let node = join_with(&cluster, way.address, "node", trusting).await;
    node.assert_reads(&of_before, &before).await;
    way.set(Line::Cut);
    node.assert_reads(&of_meanwhile, &meanwhile).await;
    until_within(TIMEOUT, "it notices", async || {
        !node.client.status(SOON).await.unwrap().scheduler_connected
    })
    .await;
    way.set(Line::Good);
    node.wait_for_scheduler().await;
    registry.always(Turn::status(500));
    let other = join_with(&cluster, scheduler.address, "other", trusting).await;
    other.assert_reads(&of_before, &before).await;
    other.assert_reads(&of_meanwhile, &meanwhile).await;
}

/// As behind a firewall that is closed for one node. The scheduler does not believe one alone, and the node waited for 40 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_alone_does_not_reach_a_holder_reads_for_itself() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let scheduler = Scheduler::start().await;
    let way = Way::new(Line::Good).await;
    let behind_it = seed_with(|config| config.transfer.advertise = way.address.to_string());
    let seed = join_with(&cluster, scheduler.address, "seed", behind_it).await;
    way.lead_to(seed.running.transfer);
    let long_timeout = fallback_after(NEVER);
    let idle = join_with(&cluster, scheduler.address, "idle", long_timeout).await;
    let node = join_with(&cluster, scheduler.address, "node", long_timeout).await;
    // Who follows its first read has all of it.
    for peer in [&seed, &idle, &node] {
        peer.client.open_layer(&reference, SOON).await.unwrap();
    }
    way.set(Line::Silent);
    node.assert_reads_within(&reference, &layer, TIMEOUT).await;
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_that_have_all_lost_a_layer_do_not_wait_for_each_other() {
    let (cluster, registry, _layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let scheduler = Scheduler::start().await;
    let mut peers = Vec::new();
    for (name, role) in
        [("one", Role::Node), ("two", Role::Node), ("three", Role::Node), ("seed", Role::Seed)]
    {
        let long_timeout =
            |config: &mut Config| (config.role, config.fetch.origin_fallback_after) = (role, NEVER.into());
        peers.push(join_with(&cluster, scheduler.address, name, long_timeout).await);
    }
    for peer in &peers {
        peer.client.open_layer(&reference, SOON).await.unwrap();
    }
    assert_eq!(blob_requests(&registry), 1);
    peers.iter().for_each(Peer::delete_store);
    let opened = peers.iter().map(|peer| peer.client.open_layer(&reference, SOON));
    for opened in futures_util::future::join_all(opened).await {
        opened.unwrap();
    }
    assert_eq!(blob_requests(&registry), 2, "once more, for all");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scheduler_hears_of_completion_and_eviction_and_tasks_are_closed() {
    let registry = FakeRegistry::start().await;
    let (first, second) = (TestLayer::random(50, 50_000), TestLayer::random(51, 50_000));
    let (first_reference, second_reference) = (first.push(&registry), second.push(&registry));
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let small = |config: &mut Config| config.store.limit = d7y_chassis::ByteSize::mib(4);
    let node = join_with(&cluster, scheduler.address, "node", small).await;
    node.assert_reads(&first_reference, &first).await;
    // The gauges change at a tick, and no task was open before this one either.
    scheduler.wait_for_metric("tasks", 1.0).await;
    scheduler.wait_for_metric("open_tasks", 0.0).await;
    assert_eq!(scheduler.metric("tasks").await, 1.0);

    // Of the first layer only the node has anything now, and all of it.
    seed.crash().await;
    let other = join(&cluster, scheduler.address, "other", Role::Node).await;
    registry.always(Turn::status(404));
    other.assert_reads(&first_reference, &first).await;
    other.stop().await;

    registry.always(Turn::Serve);
    node.assert_reads(&second_reference, &second).await;
    // The first one made room, and nobody else is there any more that has it.
    scheduler.wait_for_metric("tasks", 1.0).await;
}
