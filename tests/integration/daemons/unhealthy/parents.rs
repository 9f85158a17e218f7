//! Parents that are wrong, lie, rot, hang or die.

use std::fs;
use std::time::{Duration, Instant};

use d7y_identity::Identity;
use d7y_origin::testing::{FakeRegistry, Turn};
use futures_util::future::join_all;
use nix::sys::signal::Signal;

use super::cluster::{
    FROM_ORIGIN, Knows, Layer, NOBODY, ONE_ATTEMPT, Peer, QUICK_FALLBACK, Scheduler, requests, until,
};
use super::liar::{Liar, Lie};

#[tokio::test(flavor = "multi_thread")]
async fn c4_a_layer_that_a_seed_calls_corrupt_is_left_to_containerd() {
    const BAD_REPLIES: &str = "d7y_peer_bad_replies_total";
    let (registry, scheduler) = (FakeRegistry::start().await, Scheduler::start());
    let (layer, knows) = (Layer::push(&registry, 5), Knows::Scheduler(&scheduler));
    let seed = Peer::seed("seed", knows, &[]).await;
    let node = Peer::node("node", knows, &[]).await;
    // As many as make the seed sure.
    registry.then(vec![Turn::Flip(5000); 2]);
    let refused = node.client.open_layer(&layer.reference, crate::running::TIMEOUT).await.unwrap_err();
    assert_eq!(refused.reason(), d7y_proto::local::Reason::BadReply);
    assert_eq!((seed.metric(BAD_REPLIES), node.metric(BAD_REPLIES)), (2, 0));
    assert_eq!((requests(&registry), node.metric(FROM_ORIGIN)), (2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn c5_a_parent_that_sends_what_is_no_layer_is_asked_once_and_so_is_the_registry() {
    for lie in [Lie::Rotten, Lie::Repeated, Lie::Endless] {
        let (registry, liar) =
            (FakeRegistry::start().await, Liar::start(lie.clone(), Identity::unencrypted("liar")).await);
        let node = Peer::node("node", Knows::Seeds(&[liar.address]), &[QUICK_FALLBACK]).await;
        node.pull(&Layer::push(&registry, 1)).await;
        assert_eq!((liar.openings(), requests(&registry)), (1, 1), "{lie:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn c6_one_rotten_frame_at_the_only_seed_holds_up_one_chunk_until_the_seed_has_repaired_it() {
    let (registry, layer, seed) = Peer::seed_with(20, &[QUICK_FALLBACK, ONE_ATTEMPT]).await;
    let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[]).await;
    let device = node.open(&layer).await;
    seed.rot_first_frame(&layer);
    registry.always(Turn::status(500));
    let meanwhile = async {
        // Nothing but the node's word makes it look: its scrub is off.
        seed.wait_for("d7y_peer_damaged_chunks_total", 1).await;
        until("the seed to be refused", || requests(&registry) > 1).await;
        node.read(&device, 1..layer.files).await;
        registry.always(Turn::Serve);
        requests(&registry)
    };
    let ((), while_down) = tokio::join!(node.read(&device, 0..1), meanwhile);
    assert!(requests(&registry) <= while_down + 1, "{:#?}", registry.seen());
    assert_eq!(node.metric(FROM_ORIGIN), 0, "the mended chunk comes from the seed too");
    assert_eq!(node.metric("d7y_peer_rejected_chunks_total"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn c7_a_parent_that_says_missing_and_have_in_turn_is_left_for_an_honest_one() {
    let (registry, layer, seed) = Peer::seed_with(20, &[]).await;
    let lie = Lie::Fickle(fs::read(seed.stored(&layer, "index")).unwrap());
    let liar = Liar::start(lie, Identity::unencrypted("liar")).await;
    let node = Peer::node("node", Knows::Seeds(&[liar.address, seed.address]), &[]).await;
    let device = node.open(&layer).await;
    // So that the liar is the one to ask.
    seed.signal(Signal::SIGSTOP);
    let meanwhile = async {
        until("the liar to be asked", || liar.denials() > 0).await;
        seed.signal(Signal::SIGCONT);
    };
    tokio::join!(node.read(&device, 0..layer.files), meanwhile);
    assert!(liar.denials() <= 2 * layer.files, "it was asked {} times", liar.denials());
    assert_eq!(requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn c8_when_the_only_seed_is_stopped_or_killed_the_node_reads_the_registry_once() {
    /// A read waited for 25 s when the fault was seen.
    const BEFORE: Duration = Duration::from_secs(20);
    let check = async |signal: Signal| {
        let (registry, layer, seed) = Peer::seed_with(20, &[]).await;
        let node = Peer::node("node", Knows::Seeds(&[seed.address]), &[QUICK_FALLBACK]).await;
        let device = node.open(&layer).await;
        node.read(&device, 0..1).await;
        seed.signal(signal);
        let began = Instant::now();
        node.read(&device, 0..layer.files).await;
        assert!(began.elapsed() < BEFORE, "{signal}: {:?}", began.elapsed());
        assert_eq!(requests(&registry), 2, "{signal}: the seed's read and the node's");
    };
    tokio::join!(check(Signal::SIGSTOP), check(Signal::SIGKILL));
}

#[tokio::test(flavor = "multi_thread")]
async fn c8_what_a_stopped_parent_owes_is_asked_of_another_and_not_of_the_registry() {
    let registry = FakeRegistry::start().await;
    let layer = Layer::push(&registry, 60);
    let seeds = [Peer::seed("one", NOBODY, &[]).await, Peer::seed("two", NOBODY, &[]).await];
    join_all(seeds.iter().map(|seed| seed.open(&layer))).await;
    let node = Peer::node("node", Knows::Seeds(&seeds.each_ref().map(|seed| seed.address)), &[]).await;
    let device = node.open(&layer).await;
    node.read(&device, 0..1).await;
    node.wait_for("d7y_peer_connected_parents", 2).await;
    // The one that the node is known to count on; the rest is so much that it asks both.
    let uploaded = |seed: &&Peer| seed.metric("d7y_peer_uploaded_bytes_total");
    until("an upload to be counted", || seeds.iter().any(|seed| uploaded(&seed) > 0)).await;
    seeds.iter().max_by_key(uploaded).unwrap().signal(Signal::SIGSTOP);
    node.read(&device, 0..layer.files).await;
    assert!(node.metric("d7y_peer_hedged_chunks_total") > 0);
    assert_eq!(requests(&registry), 2, "one of each seed");
}
