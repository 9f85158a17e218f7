//! Chunks that readers want and that no peer holds, and peers that are there and do not help.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use d7y_chassis::config::ByteSize;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_proto::local::Reason;
use d7y_transfer::{Open, Opened, Purpose};
use d7y_types::{ByteRange, LayerRef};
use futures_util::future::{join_all, try_join_all};

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, fallback_after, seed_with, total, until};
use crate::scheduled::{join_nodes, join_with};
use crate::way::{Line, Way};
use crate::{NEVER, SOON, blob_requests, refused};

/// A lazy node: what it lacks when its parents go, it has to get anew.
fn lazy(config: &mut Config) {
    config.fetch.background = false;
    config.fetch.origin_fallback_after = HumanDuration::from_millis(1500);
}

/// Lets the seed read a layer before anybody follows: who asks later gets the index and no chunk.
async fn read(seed: &Peer, layer: &LayerRef) {
    seed.client.open_layer(layer, SOON).await.unwrap();
}

/// A peer that never reads the origin because it has waited too long: a read that succeeds has not waited for that.
fn long_timeout(config: &mut Config) {
    lazy(config);
    config.fetch.origin_fallback_after = NEVER.into();
}

fn long_timeout_seed(config: &mut Config) {
    config.role = Role::Seed;
    config.fetch.origin_fallback_after = NEVER.into();
}

/// A seed with room for one of the two layers: what it reads again it keeps unpacked, too.
fn small_seed(config: &mut Config) {
    long_timeout_seed(config);
    config.store.limit = ByteSize::mib(5);
}

async fn open_at(nodes: impl IntoIterator<Item = &Peer>, layer: &LayerRef) {
    for node in nodes {
        read(node, layer).await;
    }
}

/// The seed reads another layer, for which it has no room beside this one.
async fn evict(seed: &Peer, layer: &LayerRef, other: &LayerRef) {
    read(seed, other).await;
    until("the layer is evicted", async || !seed.file_of(layer, "index").exists()).await;
}

/// Both nodes read a piece of the layer that no peer has, and then all of it.
async fn read_unheld([one, two]: [&Peer; 2], reference: &LayerRef, layer: &TestLayer) {
    let pieces =
        [one, two].map(|node| node.client.ensure_range(reference.digest, ByteRange::new(0, 4096), SOON));
    try_join_all(pieces).await.unwrap();
    tokio::join!(one.assert_reads(reference, layer), two.assert_reads(reference, layer));
}

/// Two seeds that name each other. The first one is restarted to learn the second one's address.
async fn pair_of_seeds(cluster: &Cluster, timeout: Duration) -> [Peer; 2] {
    let seed = seed_with(fallback_after(timeout));
    let first = cluster.start_with("first", &[], &seed).await;
    let second = cluster.start_with("second", &[&first], &seed).await;
    second.wait_for_seeds().await;
    let address = first.crash().await;
    let again = |config: &mut Config| {
        seed(config);
        config.transfer.listen = address;
    };
    let first = cluster.start_with("first", &[&second], again).await;
    first.wait_for_seeds().await;
    [first, second]
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_seed_has_evicted_it_reads_again_soon() {
    check_evicted_layer(Some(&Scheduler::start().await)).await;
}

async fn check_evicted_layer(scheduler: Option<&Scheduler>) {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(50, 50_000).await;
    let other = TestLayer::random(100, 50_000).push(&registry);
    let start = async |name: &str, seeds: &[&Peer], change: fn(&mut Config)| match scheduler {
        Some(scheduler) => join_with(&cluster, scheduler.address, name, change).await,
        None => cluster.start_with(name, seeds, change).await,
    };
    let seed = start("seed", &[], small_seed).await;
    read(&seed, &reference).await;
    let (one, two) = (start("one", &[&seed], long_timeout).await, start("two", &[&seed], long_timeout).await);
    open_at([&one, &two], &reference).await;
    evict(&seed, &reference, &other).await;
    read_unheld([&one, &two], &reference, &layer).await;
    assert_eq!(blob_requests(&registry), 3, "each layer once, and one of them once more");
}

/// A seed that was asked for one piece first fetched all that a node had, however long that took.
#[tokio::test(flavor = "multi_thread")]
async fn a_piece_that_nobody_has_does_not_wait_for_those_that_a_node_has() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(80, 50_000).await;
    let other = TestLayer::random(160, 50_000).push(&registry);
    let scheduler = Scheduler::start().await;
    let small_seed = |config: &mut Config| {
        small_seed(config);
        config.store.limit = ByteSize::mib(8);
    };
    let seed = join_with(&cluster, scheduler.address, "seed", small_seed).await;
    read(&seed, &reference).await;
    let way = Way::new(Line::Good).await;
    let behind_it = |config: &mut Config| {
        long_timeout(config);
        config.transfer.advertise = way.address.to_string();
    };
    let one = join_with(&cluster, scheduler.address, "one", behind_it).await;
    way.lead_to(one.running.transfer);
    let two = join_with(&cluster, scheduler.address, "two", long_timeout).await;
    open_at([&one, &two], &reference).await;
    let half = layer.device.len() as u64 / 2;
    one.client.ensure_range(reference.digest, ByteRange::new(0, half), SOON).await.unwrap();
    evict(&seed, &reference, &other).await;
    // The half takes seven seconds.
    way.set(Line::Slow(Duration::from_millis(50)));
    let held = f64::from(one.client.status(SOON).await.unwrap().layers[0].chunks_present);
    two.client.ensure_range(reference.digest, ByteRange::new(half + (1 << 20), 4096), SOON).await.unwrap();
    let fetched = seed.metric("d7y_peer_received_chunks_total{source=\"node\"}").await;
    assert!(fetched < held, "the seed first fetched {fetched} of the node's {held} chunks");
}

/// The scheduler has a node read the registry meanwhile, which has nothing any more: its readers got I/O errors.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_is_started_again_is_waited_for_when_the_registry_has_nothing() {
    let (cluster, registry, _layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let scheduler = Scheduler::start().await;
    let as_seed = |config: &mut Config| config.role = Role::Seed;
    let seed = join_with(&cluster, scheduler.address, "seed", as_seed).await;
    read(&seed, &reference).await;
    let as_installed = fallback_after(Duration::from_secs(10));
    let node = join_with(&cluster, scheduler.address, "node", as_installed).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    let address = seed.crash().await;
    registry.always(Turn::status(404));
    let back = async {
        until("the node asks the registry", async || blob_requests(&registry) >= 2).await;
        let again = |config: &mut Config| (config.role, config.transfer.listen) = (Role::Seed, address);
        join_with(&cluster, scheduler.address, "seed", again).await
    };
    let range = ByteRange::new(0, 4096);
    let (read, _seed) = tokio::join!(node.client.ensure_range(reference.digest, range, SOON), back);
    read.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_seed_has_evicted_it_reads_again_soon_without_a_scheduler() {
    check_evicted_layer(None).await;
}

/// A container that needs the end of a large layer waited for all that comes before it, and got an I/O error at its deadline.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_large_layer_is_read_again_without_its_beginning() {
    const MIB: u64 = 1 << 20;
    let registry = FakeRegistry::start().await;
    let layer = TestLayer::plain(150);
    let reference = layer.push(&registry);
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let size = reference.size as f64;
    let (opened, ()) =
        tokio::join!(seed.client.open_layer(&reference, NEVER), seed.wait_for_metric(FROM_ORIGIN, size));
    opened.unwrap();
    let node = cluster.start_with("node", &[&seed], lazy).await;
    let device = node.client.open_layer(&reference, SOON).await.unwrap().device_path;
    seed.crash().await;
    let beginning = registry.withhold(0..120 << 20);
    let last = ByteRange::new(149 * MIB, MIB);
    node.client.ensure_range(reference.digest, last, SOON).await.unwrap();
    let mut found = vec![0; MIB as usize];
    File::open(device).unwrap().read_exact_at(&mut found, last.offset).unwrap();
    assert!(found == layer.device[last.offset as usize..]);
    // What comes before is read, too, and no more than that.
    drop(beginning);
    node.wait_for_metric(FROM_ORIGIN, size).await;
    node.wait_for_tasks("back to source", 0).await;
    let read = node.metric(FROM_ORIGIN).await;
    assert!(read < size * 1.05, "{read} of {size}");
}

#[tokio::test(flavor = "multi_thread")]
async fn when_the_seed_that_has_a_layer_is_dead_another_one_reads_it_soon() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let scheduler = Scheduler::start().await;
    let holder = join_with(&cluster, scheduler.address, "holder", long_timeout_seed).await;
    read(&holder, &reference).await;
    let spare = join_with(&cluster, scheduler.address, "spare", long_timeout_seed).await;
    let one = join_with(&cluster, scheduler.address, "one", long_timeout).await;
    let two = join_with(&cluster, scheduler.address, "two", long_timeout).await;
    open_at([&one, &two], &reference).await;
    holder.crash().await;
    read_unheld([&one, &two], &reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2, "the first seed's read and the second one's");
    spare.assert_metric(FROM_ORIGIN, reference.size as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_scheduler_the_next_seed_reads_what_only_a_dead_one_had() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let [first, second] = pair_of_seeds(&cluster, Duration::from_secs(10)).await;
    // Asked by a node, the seed that wins the rendezvous reads the layer, and it alone.
    let scout = cluster.start_with("scout", &[&first, &second], long_timeout).await;
    scout.wait_for_seeds().await;
    scout.client.open_layer(&reference, SOON).await.unwrap();
    scout.stop().await;
    let one = cluster.start_with("one", &[&first, &second], long_timeout).await;
    let two = cluster.start_with("two", &[&first, &second], long_timeout).await;
    for node in [&one, &two] {
        node.wait_for_seeds().await;
        node.client.open_layer(&reference, SOON).await.unwrap();
    }
    let holds = |seed: &Peer| seed.file_of(&reference, "index").exists();
    assert!(holds(&first) != holds(&second));
    let (holder, spare) = if holds(&first) { (first, second) } else { (second, first) };
    holder.crash().await;
    read_unheld([&one, &two], &reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2, "the first seed's read and the second one's");
    drop(spare);
}

#[tokio::test(flavor = "multi_thread")]
async fn when_the_seed_stays_dead_one_node_reads_again_and_the_others_take_from_it() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let scheduler = Scheduler::start().await;
    let seed = join_with(&cluster, scheduler.address, "seed", |config| config.role = Role::Seed).await;
    read(&seed, &reference).await;
    let long_timeout = |config: &mut Config| {
        lazy(config);
        config.fetch.origin_fallback_after = HumanDuration::from_millis(2500);
        config.origin.timeouts.idle = Some(Duration::from_secs(2).into());
    };
    let nodes = join_nodes(&cluster, scheduler.address, 3, long_timeout).await;
    open_at(&nodes, &reference).await;
    seed.crash().await;
    // The read takes longer than the others need to come to the end of their patience.
    registry.then([Turn::Stall(300_000)]);
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(total(&nodes, "d7y_peer_origin_refills_total").await, 1.0);
    assert_eq!(blob_requests(&registry), 3, "the seed's read, and one more in two parts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_lost_its_disk_reads_again_for_all() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let one = cluster.start_with("one", &[&seed], lazy).await;
    let two = cluster.start_with("two", &[&seed], lazy).await;
    open_at([&one, &two], &reference).await;
    let address = seed.crash().await;
    let empty = |config: &mut Config| (config.role, config.transfer.listen) = (Role::Seed, address);
    let _seed = cluster.start_with("new seed", &[], empty).await;
    tokio::join!(one.assert_reads(&reference, &layer), two.assert_reads(&reference, &layer));
    assert_eq!(blob_requests(&registry), 2);
    assert_eq!(one.metric("d7y_peer_origin_refills_total").await, 0.0);
    assert_eq!(two.metric("d7y_peer_origin_refills_total").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_name_each_other_agree_on_who_reads_again() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let one = cluster.start_with("one", &[&seed], lazy).await;
    let two = cluster.start_with("two", &[&seed, &one], lazy).await;
    one.client.open_layer(&reference, SOON).await.unwrap();
    two.client.open_layer(&reference, SOON).await.unwrap();
    let address = one.crash().await;
    let again = |config: &mut Config| {
        lazy(config);
        config.transfer.listen = address;
    };
    let one = cluster.start_with("one", &[&seed, &two], again).await;
    seed.crash().await;
    tokio::join!(one.assert_reads(&reference, &layer), two.assert_reads(&reference, &layer));
    assert_eq!(blob_requests(&registry), 2, "the seed's read and one more");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_origin_is_not_asked_again_for_readers_that_have_left() {
    let (cluster, registry, _layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let eager = |config: &mut Config| {
        lazy(config);
        config.fetch.origin_fallback_after = HumanDuration::from_millis(300);
    };
    // An eager node would read the origin already for the index if the machine is busy.
    let node = cluster.start_with("node", &[&seed], long_timeout).await;
    read(&node, &reference).await;
    node.stop().await;
    let node = cluster.start_with("node", &[&seed], eager).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    seed.crash().await;
    registry.always(Turn::status(404));
    let asked = Instant::now();
    let read = node.client.ensure_range(reference.digest, ByteRange::new(0, 4096), SOON).await;
    let (reason, why) = refused(read);
    assert_eq!(reason, Reason::Gone);
    assert!(asked.elapsed() < SOON / 2, "what is definite is not waited for: {:?}", asked.elapsed());
    let digest = reference.digest.to_string();
    assert!(why.contains("has no such blob") && why.contains(&digest), "cause and digest: {why}");
    assert_eq!(blob_requests(&registry), 2, "once is enough");
    // A second read would come after a second at most, and nothing says that it will not.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_hangs_is_given_up() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(10, 50_000).await;
    let seed = cluster.seed_of(&reference).await;
    let way = Way::to(seed.running.transfer, Line::Good).await;
    let through = |config: &mut Config| {
        lazy(config);
        config.seeds = vec![way.address.to_string()];
    };
    let node = cluster.start_with("node", &[], through).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    let range = ByteRange::new(0, 4096);
    node.client.ensure_range(reference.digest, range, SOON).await.unwrap();
    way.set(Line::Cut);
    node.assert_reads_within(&reference, &layer, Duration::from_secs(60)).await;
    assert_eq!(blob_requests(&registry), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn seeds_that_name_each_other_read_once_and_at_once() {
    let registry = FakeRegistry::start().await;
    let layers: Vec<_> = (20..26).map(|files| TestLayer::random(files, 50_000)).collect();
    let cluster = Cluster::new();
    let [first, second] = pair_of_seeds(&cluster, NEVER).await;
    // Each seed of a pair is asked by a node of its own.
    let one = cluster.start("one", Role::Node, &[&first]).await;
    let two = cluster.start("two", Role::Node, &[&second]).await;
    for layer in &layers {
        let reference = layer.push(&registry);
        tokio::join!(one.assert_reads(&reference, layer), two.assert_reads(&reference, layer));
    }
    assert_eq!(blob_requests(&registry), layers.len());
}

/// Nodes ask again and again; a seed that reads the layer anew remembers it once.
#[tokio::test(flavor = "multi_thread")]
async fn many_questions_for_a_layer_that_a_seed_is_opening_are_one_promise() {
    const QUESTIONS: usize = 40;
    let (cluster, registry, _layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let rest = registry.withhold(300_000..usize::MAX);
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    for number in 0..QUESTIONS {
        let open = Open { purpose: Purpose::BackToSource, ..Open::new(&reference) };
        let answer = seed.opening(&format!("node-{}", number % 4), &open).await.next(SOON).await.unwrap();
        assert!(matches!(answer, Opened::Working), "{answer:?}");
    }
    seed.wait_for_tasks("serve an opening", 0).await;
    assert_eq!(seed.running_tasks("back to source once open"), 1);
    assert_eq!(seed.running_tasks("open layer"), 1, "it is still being read");
    drop(rest);
    seed.client.open_layer(&reference, SOON).await.unwrap();
    seed.wait_for_tasks("back to source once open", 0).await;
}

/// As after a restart with unwritten chunks. No reader asks for them.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_completes_a_published_layer_from_a_peer_or_else_from_the_origin() {
    for has_peer in [true, false] {
        let (cluster, registry, layer) =
            (Cluster::with_quick_fallback(), FakeRegistry::start().await, TestLayer::plain(10));
        let reference = layer.push(&registry);
        let seed = cluster.seed_of(&reference).await;
        let other = cluster.start("other", Role::Seed, &[&seed]).await;
        other.assert_reads(&reference, &layer).await;
        let path = seed.file_of(&reference, "device.bits");
        seed.stop().await;
        let whole = std::fs::read(&path).unwrap();
        // The file has its bits twice.
        for at in [whole.len() as u64 / 2 - 2, whole.len() as u64 - 2] {
            File::options().write(true).open(&path).unwrap().write_all_at(&[0, 0], at).unwrap();
        }
        let requests = blob_requests(&registry);
        let parents = if has_peer { vec![&other] } else { Vec::new() };
        let seed = cluster.start("seed", Role::Seed, &parents).await;
        until("the layer is complete", async || std::fs::read(&path).unwrap() == whole).await;
        assert_eq!(blob_requests(&registry) == requests, has_peer);
        let read = seed.metric(FROM_ORIGIN).await;
        assert!(read < reference.size as f64 * 0.75, "{read} bytes for the last few chunks");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_goes_back_to_source_leaves_out_what_its_parent_has() {
    const MIB: u64 = 1 << 20;
    let (cluster, registry, layer) = (Cluster::new(), FakeRegistry::start().await, TestLayer::plain(14));
    let reference = layer.push(&registry);
    let seed = cluster.seed_of(&reference).await;
    let (parent, node) = (
        cluster.start_with("parent", &[&seed], lazy).await,
        cluster.start_with("node", &[&seed], lazy).await,
    );
    open_at([&parent, &node], &reference).await;
    for at in 0..9 {
        parent.client.ensure_range(reference.digest, ByteRange::new(at * MIB, MIB), SOON).await.unwrap();
    }
    node.stop().await;
    seed.crash().await;
    let node = cluster.start_with("node", &[&parent], lazy).await;
    node.client.ensure_range(reference.digest, ByteRange::new(13 * MIB, MIB), SOON).await.unwrap();
    node.wait_for_tasks("back to source", 0).await;
    let read = total([&parent, &node], FROM_ORIGIN).await;
    assert!(read < reference.size as f64 * 0.7, "{read} of {}", reference.size);
}
