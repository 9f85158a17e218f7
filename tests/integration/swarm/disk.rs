//! What a peer's disk and its host give or refuse.

use d7y_chassis::HumanDuration;
use d7y_chassis::config::ByteSize;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_types::ByteRange;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, seed_with, until};
use crate::scheduled::join_with;
use crate::{SOON, blob_requests};

const AT_RISK: &str = "d7y_peer_image_layers_at_risk";

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_takes_all_the_descriptors_that_it_may_have() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard.min(1024), hard).unwrap();
    let _node = Cluster::new().start("node", Role::Node, &[]).await;
    assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (hard, hard));
}

/// Nothing is fetched that the disk still holds, nothing served that it lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebooted_node_reads_what_it_kept_and_fetches_what_it_lost() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let (seed, node) = cluster.seed_and_node().await;
    node.assert_reads(&reference, &layer).await;
    node.reboot(&reference);
    node.damage_device(&reference);
    node.stop().await;
    registry.always(Turn::status(500));

    let node = cluster.start_lazy("node", &[&seed]).await;
    node.assert_reads(&reference, &layer).await;
    node.wait_for_metric("d7y_peer_received_chunks_total", 1.0).await;
    let received = node.metric("d7y_peer_received_chunks_total").await;
    assert!((1.0..=2.0).contains(&received), "{received} chunks were fetched");
}

/// The seed hashes what it kept from the first question on, and says so.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebooted_seed_serves_what_it_kept() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    cluster.start("one", Role::Node, &[&seed]).await.assert_reads(&reference, &layer).await;
    seed.reboot(&reference);
    seed.stop().await;
    registry.always(Turn::status(500));

    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let two = cluster.start_lazy("two", &[&seed]).await;
    two.assert_reads(&reference, &layer).await;
    assert_eq!(seed.metric("d7y_peer_origin_refills_total").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebooted_node_confirms_the_whole_of_a_layer_in_use() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(200, 50_000).await;
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&reference, &layer).await;
    let chunks = |status: d7y_proto::local::Status| status.layers[0].chunks_present;
    let all = chunks(node.client.status(SOON).await.unwrap());
    node.reboot(&reference);
    node.stop().await;

    let node = cluster.start("node", Role::Node, &[]).await;
    let before = chunks(node.client.status(SOON).await.unwrap());
    assert!(before < all, "nothing of it is in use yet");
    node.client.open_layer(&reference, SOON).await.unwrap();
    until("the layer is confirmed", async || chunks(node.client.status(SOON).await.unwrap()) >= all).await;
    assert_eq!(node.metric("d7y_peer_received_chunks_total").await, 0.0);
}

/// No reader asks for the layer. Data that the disk still has in any form needs no other host.
#[tokio::test(flavor = "multi_thread")]
async fn power_cut_leaves_an_unused_image_complete_or_at_risk() {
    let play = async |(lost, needs_download): (&[&str], bool)| {
        let (cluster, registry, layer, reference) =
            Cluster::with_quick_fallback().with_layer(40, 50_000).await;
        let node = cluster.start("node", Role::Node, &[]).await;
        node.assert_reads(&reference, &layer).await;
        let device = node.file_of(&reference, "device");
        node.reboot(&reference);
        node.stop().await;
        for path in lost.iter().map(|name| device.with_file_name(name)) {
            std::fs::write(&path, vec![0; path.metadata().unwrap().len() as usize]).unwrap();
        }
        let seed = cluster.seed_of(&reference).await;
        let address = seed.crash().await;
        registry.always(Turn::status(404));

        let node = cluster.start_with("node", &[], |config| config.seeds = vec![address.to_string()]).await;
        node.client
            .set_image_layers([reference.task()], std::slice::from_ref(&reference), SOON)
            .await
            .unwrap();
        let mut seed = None;
        if needs_download {
            node.wait_for_metric(AT_RISK, 1.0).await;
            seed = Some(
                cluster.start_with("seed", &[], seed_with(|config| config.transfer.listen = address)).await,
            );
        }
        until(&format!("the layer is complete after the loss of {lost:?}"), async || {
            let layers = node.client.status(SOON).await.unwrap().layers;
            layers.iter().any(|it| it.chunks_present == it.chunks) && node.metric(AT_RISK).await == 0.0
        })
        .await;
        assert!(std::fs::read(device).unwrap() == layer.device, "{lost:?}");
        drop(seed);
    };
    let cases: [(&[&str], bool); 4] =
        [(&[], false), (&["device"], true), (&["device.bits"], true), (&["index"], true)];
    futures_util::future::join_all(cases.map(play)).await;
}

/// Somebody makes room with `rm -rf`, or an agent cleans up: nobody has to restart anything.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_store_is_filled_again_whether_the_peer_runs_or_not() {
    let registry = FakeRegistry::start().await;
    let (first, second) = (TestLayer::random(20, 50_000), TestLayer::random(21, 50_000));
    let (first_reference, second_reference) = (first.push(&registry), second.push(&registry));
    let cluster = Cluster::with_quick_fallback();
    let (seed, node) = cluster.seed_and_node().await;
    node.assert_reads(&first_reference, &first).await;
    node.delete_store();
    node.assert_reads(&first_reference, &first).await;
    node.assert_reads(&second_reference, &second).await;
    assert_eq!(node.private_directories(), ["layers", "staging"], "as at the start");

    let lost = cluster.directory.path().join("node");
    node.stop().await;
    std::fs::remove_dir_all(lost).unwrap();
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    node.assert_reads(&first_reference, &first).await;

    seed.delete_store();
    let other = cluster.start("other", Role::Node, &[&seed]).await;
    other.assert_reads(&first_reference, &first).await;
}

/// Whoever has the device open could not read it: the bitmap says that all is there.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_disk_does_not_give_back_comes_with_the_answer() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let (seed, node) = cluster.seed_and_node().await;
    seed.store_compressed(&reference, &layer);
    node.assert_reads(&reference, &layer).await;
    registry.always(Turn::status(500));
    for (lost, fetched) in [(&["device"][..], 40.0), (&["device", "pack"], 80.0)] {
        for name in lost {
            let file = std::fs::OpenOptions::new().write(true).open(node.file_of(&reference, name)).unwrap();
            file.set_len(0).unwrap();
        }
        for (number, wanted) in layer.device.chunks(256 << 10).enumerate() {
            let range = ByteRange::new(number as u64 * (256 << 10), wanted.len() as u64);
            let given =
                node.client.ensure_unreadable_range(reference.digest, range, None, SOON).await.unwrap();
            assert!(given.uncached == wanted, "{lost:?}: other bytes at {}", range.offset);
        }
        node.assert_metric("d7y_peer_received_chunks_total", fetched).await;
        assert!(std::fs::read(node.file_of(&reference, "device")).unwrap() == layer.device, "{lost:?}");
    }
}

/// The only one who wants a task is believed: its complaint would have the seed passed over, and the origin read again.
#[tokio::test(flavor = "multi_thread")]
async fn a_nodes_own_disk_is_not_held_against_its_parent() {
    let play = async |refused: Option<&str>| {
        let (registry, layer) = (FakeRegistry::start().await, TestLayer::noise(3, 1 << 20));
        let reference = layer.push(&registry);
        let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
        let _seed = join_with(&cluster, scheduler.address, "seed", |config| config.role = Role::Seed).await;
        let small = |config: &mut Config| {
            config.store.limit = ByteSize::mib(if refused.is_some() { 100 } else { 1 });
            config.fetch.origin_fallback_after = HumanDuration::from_secs(2);
            // So that it is sent pieces ahead of the index.
            config.fetch.background = true;
        };
        let node = join_with(&cluster, scheduler.address, "node", small).await;
        if let Some(directory) = refused.map(|name| node.store.join(name)) {
            // Nothing can be made there, as on a file system that is full to its last inode.
            std::fs::remove_dir(&directory).unwrap();
            std::fs::write(&directory, "").unwrap();
            node.client.open_layer(&reference, SOON).await.unwrap_err();
        } else {
            node.assert_reads(&reference, &layer).await;
        }
        let other = join_with(&cluster, scheduler.address, "other", |_| ()).await;
        other.assert_reads(&reference, &layer).await;
        other.wait_for_metric("d7y_peer_received_bytes_total{source=\"seed\"}", 1.0).await;
        assert_eq!(blob_requests(&registry), 1, "{refused:?}");
    };
    futures_util::future::join_all([None, Some("staging"), Some("layers")].map(play)).await;
}
