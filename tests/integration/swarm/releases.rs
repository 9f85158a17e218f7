//! Access traces and downloads, of one image and from one release to the next.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::Role;
use d7y_proto::local::{OpenImage, RecordTrace, TraceRun};
use d7y_types::{LayerRef, Sha256Digest};

use crate::SOON;
use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, until};
use crate::scheduled::{join, join_with};
use crate::tickets::Tenants;

/// Each such file is one chunk.
const FILE_BYTES: usize = 60_000;

/// Returns whether the image has a trace.
async fn announce(node: &Peer, manifest: u8, layers: &[&LayerRef]) -> bool {
    let layers = layers.iter().copied().map(d7y_peer_client::layer_to_wire).collect();
    let image = OpenImage { manifest_digest: vec![manifest; 32], layers, ..OpenImage::default() };
    node.client.open_image(image, SOON).await.unwrap()
}

async fn record(node: &Peer, manifest: u8, runs: &[(&LayerRef, u32, u32)]) {
    let run = |&(layer, first_chunk, chunks): &(&LayerRef, _, _)| TraceRun {
        layer: layer.digest.0.to_vec(),
        first_chunk,
        chunks,
    };
    let runs = runs.iter().map(run).collect();
    let trace = RecordTrace { manifest_digest: vec![manifest; 32], runs, ..Default::default() };
    node.client.record_trace(trace, SOON).await.unwrap();
    // The answer to a question comes after all that the node has said before.
    announce(node, 0, &[]).await;
}

fn numbers_in(runs: &[TraceRun], layer: &LayerRef) -> Vec<u32> {
    let runs = runs.iter().filter(|run| run.layer == layer.digest.0);
    let mut numbers: Vec<_> = runs.flat_map(|run| run.first_chunk..run.first_chunk + run.chunks).collect();
    numbers.sort_unstable();
    numbers
}

/// Waits until the node has prefetched, and returns the numbers of the layer's files that are on its device.
async fn prefetched(node: &Peer, reference: &LayerRef, layer: &TestLayer, count: usize) -> Vec<usize> {
    let present = async || {
        let layers = node.client.status(SOON).await.unwrap().layers;
        layers.iter().find(|it| it.digest == reference.digest.0).map_or(0, |it| it.chunks_present as usize)
    };
    until("the traced chunks are here", async || present().await >= count).await;
    let (device, length) =
        (std::fs::read(node.file_of(reference, "device")).unwrap(), FILE_BYTES.next_multiple_of(4096));
    let files = device.chunks(length).zip(layer.device.chunks(length)).enumerate();
    files.filter(|(_, (here, whole))| here == whole).map(|(number, _)| number).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_recorded_on_one_node_is_replayed_on_another() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, FILE_BYTES).await;
    let scheduler = Scheduler::start().await;
    let _seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let node = |name| join(&cluster, scheduler.address, name, Role::Node);
    let (one, two, three) = (node("one").await, node("two").await, node("three").await);
    assert!(!announce(&one, 9, &[&reference]).await, "nobody knows a trace yet");
    one.client.open_layer(&reference, SOON).await.unwrap();
    record(&one, 9, &[(&reference, 10, 3), (&reference, 1 << 30, 5)]).await;

    assert!(announce(&two, 9, &[&reference]).await, "the scheduler passes the trace on");
    assert_eq!(prefetched(&two, &reference, &layer, 3).await, [10, 11, 12]);
    record(&two, 9, &[(&reference, 12, 2), (&reference, 30, 1)]).await;

    // The replay of one layer does not wait for the index of another.
    let stalled = TestLayer::random(3, FILE_BYTES).push(&registry);
    registry.always(Turn::StallHead);
    announce(&three, 9, &[&stalled, &reference]).await;
    assert_eq!(
        prefetched(&three, &reference, &layer, 5).await,
        [10, 11, 12, 13, 30],
        "a later start adds to it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_release_prefetches_what_the_last_one_read_in_the_same_layers_and_paths() {
    let (tenants, scheduler) = (Tenants::new().await, Scheduler::start().await);
    let (cluster, registry): (_, &FakeRegistry) = (&tenants.cluster, &tenants.registry);
    let login = crate::mirror::write_login(cluster, registry);
    let join = async |name, role| {
        join_with(cluster, scheduler.address, name, |config| {
            (config.role, config.origin.docker_config) = (role, Some(login.clone()));
        })
        .await
    };
    let (_seed, old, new) =
        (join("seed", Role::Seed).await, join("old", Role::Node).await, join("new", Role::Node).await);
    let files: Vec<u32> = (0..100).collect();
    let reversed: Vec<u32> = (0..101).rev().collect();
    let layers = [
        TestLayer::random(9, FILE_BYTES),
        TestLayer::release(&files, 1, FILE_BYTES),
        TestLayer::release(&reversed, 2, FILE_BYTES),
    ];
    let [base, first, second] = layers.each_ref().map(|layer| layer.push(registry));
    announce(&old, 1, &[&base, &first]).await;
    old.client.open_layer(&first, SOON).await.unwrap();
    record(&old, 1, &[(&base, 4, 2), (&first, 0, 70)]).await;

    for node in [&old, &new] {
        assert!(!announce(node, 2, &[&base, &second]).await, "it has no trace of its own");
        assert_eq!(prefetched(node, &base, &layers[0], 2).await, [4, 5]);
        assert_eq!(prefetched(node, &second, &layers[2], 70).await, (31..101).collect::<Vec<_>>());
    }
    // Its digest decides which chunks of a rebuilt layer a release leaves to the container, so that the trace can shrink.
    announce(&new, 5, &[&base, &second]).await;
    for (manifest, omitted) in [(2, 32..48), (5, 80..96)] {
        let expected: Vec<_> = (31..101).filter(|number| !omitted.contains(number)).collect();
        until("the page cache gets the prediction", async || {
            let runs = new.client.trace(Sha256Digest([manifest; 32]), SOON).await.unwrap().runs;
            numbers_in(&runs, &base) == [4, 5] && numbers_in(&runs, &second) == expected
        })
        .await;
    }
    assert!(!new.file_of(&first, "index").exists(), "the previous release is not stored");

    // A debug shell does not replace what is known, and the third release no longer needs the first one's index.
    record(&new, 2, &[(&base, 8, 1)]).await;
    let later = join("later", Role::Node).await;
    announce(&later, 3, &[&base, &second]).await;
    assert_eq!(prefetched(&later, &base, &layers[0], 3).await, [4, 5, 8]);
    assert_eq!(prefetched(&later, &second, &layers[2], 70).await.len(), 70);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_layer_keeps_its_place_in_the_order_of_reads() {
    let (cluster, registry, scheduler) =
        (Cluster::new(), FakeRegistry::start().await, Scheduler::start().await);
    let _seed = join(&cluster, scheduler.address, "seed", Role::Seed).await;
    let node = join(&cluster, scheduler.address, "node", Role::Node).await;
    let layers = [
        TestLayer::random(9, FILE_BYTES),
        TestLayer::release(&[1, 2, 3], 1, FILE_BYTES),
        TestLayer::release(&[0, 1, 2, 3], 2, FILE_BYTES),
    ];
    let [base, first, second] = layers.each_ref().map(|layer| layer.push(&registry));
    announce(&node, 1, &[&base, &first]).await;
    node.client.open_layer(&first, SOON).await.unwrap();
    record(&node, 1, &[(&base, 4, 1), (&first, 2, 1), (&base, 0, 1), (&first, 0, 1), (&base, 7, 1)]).await;

    announce(&node, 2, &[&base, &second]).await;
    let runs = async || node.client.trace(Sha256Digest([2; 32]), SOON).await.unwrap().runs;
    until("the rebuilt layer is predicted", async || runs().await.len() == 5).await;
    let order: Vec<_> =
        runs().await.iter().map(|run| (run.layer == second.digest.0, run.first_chunk)).collect();
    assert_eq!(order, [(false, 4), (true, 3), (false, 0), (true, 1), (false, 7)]);
}

/// The large release has more layers than a seed reads from one registry at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_release_does_not_wait_for_the_large_one_that_it_replaces() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let large = Vec::from_iter((1..=9).map(|files| TestLayer::noise(files, FILE_BYTES).push(&registry)));
    let fix = TestLayer::noise(1, 100);
    let (reference, _hold) = (fix.push(&registry), registry.withhold(FILE_BYTES / 2..usize::MAX));
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    let downloads = || {
        let whole = registry.seen().into_iter().filter(|seen| seen.method == "GET" && seen.range.is_none());
        whole
            .filter(|seen| large.iter().any(|it| seen.target.ends_with(&format!("/blobs/{}", it.digest))))
            .count()
    };
    announce(&node, 1, &Vec::from_iter(&large)).await;
    until("three layers are being downloaded", async || downloads() >= 3).await;
    announce(&node, 2, &[&reference]).await;
    node.assert_reads(&reference, &fix).await;
    assert_eq!(downloads(), 3);
}
