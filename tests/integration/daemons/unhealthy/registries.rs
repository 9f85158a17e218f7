//! Registries that lie, fail, drip or go away.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use futures_util::future::join_all;

use super::cluster::{
    DEFAULT_FALLBACK, FROM_ORIGIN, Knows, Layer, NOBODY, ONE_ATTEMPT, Peer, QUICK_FALLBACK, Scheduler,
    requests, until,
};
use crate::running::TIMEOUT;

/// A node that has the layer's index and none of its chunks: the seed that had them was killed.
async fn left_alone_with(layer: &Layer) -> Peer {
    let seed = Peer::seed("seed", NOBODY, &[]).await;
    seed.open(layer).await;
    let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[QUICK_FALLBACK]).await;
    node.open(layer).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn c1_one_wrong_byte_in_a_reply_costs_one_more_request() {
    let registry = FakeRegistry::start().await;
    let layer = Layer::push(&registry, 10);
    let node = left_alone_with(&layer).await;
    registry.then([Turn::Flip(layer.reference.size as usize / 3)]);
    node.pull(&layer).await;
    assert_eq!(requests(&registry), 3, "the seed's read, the bad reply, and a good one");
}

#[tokio::test(flavor = "multi_thread")]
async fn c2_the_seed_rides_out_an_unhealthy_registry_and_no_node_asks_it() {
    let access = Access::Token { login: Login::Anybody, uses: u32::MAX };
    let (registry, scheduler) = (FakeRegistry::start_with(access, Ending::Orderly).await, Scheduler::start());
    let knows = Knows::Scheduler(&scheduler);
    let seed = Peer::seed("seed", knows, &[ONE_ATTEMPT, "origin.timeouts.idle=2s"]).await;
    let nodes = join_all(["a", "b", "c", "d"].map(|name| Peer::node(name, knows, &[DEFAULT_FALLBACK]))).await;
    // From now on the seed has a token that was good.
    seed.pull(&Layer::push(&registry, 1)).await;
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"test\"", registry.host());
    let expired = Turn::Status(401, vec![("www-authenticate", challenge)], String::new());
    let faults = [Turn::status(503), Turn::status(429), Turn::Cut(10_000), Turn::Stall(10_000), expired];
    for (files, fault) in (10..).zip(faults) {
        let layer = Layer::push(&registry, files);
        let (asked, received) = (requests(&registry), seed.metric(FROM_ORIGIN));
        registry.then([fault.clone()]);
        join_all(nodes.iter().map(|node| node.pull(&layer))).await;
        assert_eq!(requests(&registry) - asked, 2, "{fault:?}: the fault, and one read for all");
        let (received, size) = (seed.metric(FROM_ORIGIN) - received, layer.reference.size);
        assert!((size..=size * 105 / 100).contains(&received), "{fault:?}: {received} bytes for {size}");
        assert!(nodes.iter().all(|node| node.metric(FROM_ORIGIN) == 0), "{fault:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn c3_after_the_seed_and_a_node_were_killed_reading_the_next_node_reads_at_once() {
    /// The least for which nobody read when the fault was seen.
    const SEEN: Duration = Duration::from_secs(15);
    let (registry, scheduler) = (FakeRegistry::start().await, Scheduler::start());
    let (layer, knows) = (Layer::push(&registry, 10), Knows::Scheduler(&scheduler));
    let seed = Peer::seed("seed", knows, &[]).await;
    let (first, next) = (Peer::node("first", knows, &[]).await, Peer::node("next", knows, &[]).await);
    registry.then([Turn::StallHead, Turn::StallHead]);
    ask_for(&first, &layer);
    until("the seed's request", || requests(&registry) == 1).await;
    drop(seed);
    until("the first node's request", || requests(&registry) == 2).await;
    ask_for(&next, &layer);
    drop(first);
    let killed = Instant::now();
    next.pull(&layer).await;
    assert!(killed.elapsed() < SEEN, "{:?}", killed.elapsed());
    assert_eq!(requests(&registry), 3, "one of each");
}

#[tokio::test(flavor = "multi_thread")]
async fn c9_registries_that_drip_leave_the_seed_a_slot_for_another() {
    /// Of each registry: more than a seed has slots for all.
    const LAYERS: usize = 10;
    let dripping = [FakeRegistry::start().await, FakeRegistry::start().await];
    let seed = Peer::seed("seed", NOBODY, &[]).await;
    let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[]).await;
    for (registry, first) in dripping.iter().zip([2, 2 + LAYERS]) {
        // The smallest layer takes more than ten minutes.
        registry.always(Turn::Drip(10));
        (first..first + LAYERS).for_each(|files| ask_for(&node, &Layer::push(registry, files)));
    }
    let begun = || dripping.each_ref().map(layers_asked_for);
    until("three layers of each registry to drip", || begun() == [3, 3]).await;

    let healthy = FakeRegistry::start().await;
    node.pull(&Layer::push(&healthy, 1)).await;
    assert_eq!((requests(&healthy), node.metric(FROM_ORIGIN)), (1, 0), "the seed reads it");
    assert!(begun().iter().all(|layers| *layers < 8), "one registry has all slots: {:?}", begun());
}

#[tokio::test(flavor = "multi_thread")]
async fn c13_a_layer_whose_registry_is_gone_is_read_where_another_image_has_it() {
    let (gone, other) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let node = left_alone_with(&Layer::push(&gone, 10)).await;
    drop(gone);
    node.restart().pull(&Layer::push(&other, 10)).await;
    assert_eq!(requests(&other), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn c13_a_wrong_registry_in_one_opening_fails_no_other_node() {
    let (wrong, right) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let seed = Peer::seed("seed", NOBODY, &[]).await;
    let knows = Knows::Seeds(&[seed.address]);
    let (misled, honest) = (Peer::node("misled", knows, &[]).await, Peer::node("honest", knows, &[]).await);
    wrong.always(Turn::status(404));
    misled.client.open_layer(&Layer::push(&wrong, 10).reference, TIMEOUT).await.unwrap_err();
    honest.pull(&Layer::push(&right, 10)).await;
    assert_eq!((requests(&right), honest.metric(FROM_ORIGIN)), (1, 0), "the seed reads it");
}

/// Opens the layer, whatever comes of it.
fn ask_for(node: &Peer, layer: &Layer) {
    let (client, reference) = (node.client.clone(), layer.reference.clone());
    tokio::spawn(async move { client.open_layer(&reference, TIMEOUT).await });
}

fn layers_asked_for(registry: &FakeRegistry) -> usize {
    let targets = registry.seen().into_iter().map(|seen| seen.target);
    targets.filter(|target| target.contains("/blobs/")).collect::<HashSet<_>>().len()
}
