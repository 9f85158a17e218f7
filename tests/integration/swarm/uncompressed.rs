//! Layers are indexed and stored without compression, and compressed for each link.

use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_types::LayerRef;

use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, until};
use crate::{SOON, blob_requests};

const UPLOADED: &str = "d7y_peer_uploaded_bytes_total";

async fn start(cluster: &Cluster, name: &str, seeds: &[&Peer]) -> Peer {
    let change = |config: &mut Config| {
        config.role = if name == "seed" { Role::Seed } else { Role::Node };
        config.fetch.background = name != "lazy";
    };
    cluster.start_with(name, seeds, change).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_has_one_stored_form_and_the_link_carries_it_compressed() {
    for was_stored_compressed in [false, true] {
        let (registry, layer, cluster) =
            (FakeRegistry::start().await, TestLayer::with_zeros(4, 150_000), Cluster::new());
        let (reference, seed) = (layer.push(&registry), start(&cluster, "seed", &[]).await);
        if was_stored_compressed {
            seed.store_compressed(&reference, &layer);
        }
        let node = start(&cluster, "lazy", &[&seed]).await;
        node.assert_reads(&reference, &layer).await;
        let has_pack = [&seed, &node].map(|peer| peer.file_of(&reference, "pack").exists());
        assert_eq!(has_pack, [was_stored_compressed; 2]);
        // 450,000 bytes of two bits each. That is less than a connection measures before it tries raw chunks.
        seed.wait_for_metric(UPLOADED, 112_500.0).await;
        assert!(seed.metric(UPLOADED).await < 225_000.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_chunk_is_made_again_in_the_form_that_its_layer_has() {
    for form in ["device", "pack"] {
        let (registry, layer, cluster) =
            (FakeRegistry::start().await, TestLayer::with_zeros(4, 150_000), Cluster::with_quick_fallback());
        let (reference, seed) = (layer.push(&registry), start(&cluster, "seed", &[]).await);
        if form == "pack" {
            seed.store_compressed(&reference, &layer);
        }
        seed.client.open_layer(&reference, SOON).await.unwrap();
        seed.damage(&reference, form);
        seed.reboot(&reference);
        seed.stop().await;

        let (before, seed) = (blob_requests(&registry), start(&cluster, "seed", &[]).await);
        start(&cluster, "lazy", &[&seed]).await.assert_reads(&reference, &layer).await;
        assert_eq!(blob_requests(&registry), before + 1, "{form}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_layer_is_served_before_the_seed_has_written_it_and_is_completed_without_the_origin() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (files, reversed): (Vec<u32>, Vec<u32>) = ((0..100).collect(), (0..101).rev().collect());
    let layers = [TestLayer::release(&files, 1, 60_000), TestLayer::release(&reversed, 1, 60_000)];
    let [first, second] = layers.each_ref().map(|layer| layer.push(&registry));
    let seed = start(&cluster, "seed", &[]).await;
    seed.client.open_layer(&first, SOON).await.unwrap();
    let written = |layer: &LayerRef| seed.running.store.task(layer.task()).unwrap().shareable().count();
    until("the first layer is written", async || written(&first) == 100).await;
    // The buffer and the overflow together hold less than the layer.
    seed.running.store.freeze_disk(Some(1 << 20));
    start(&cluster, "lazy", &[&seed]).await.assert_reads(&second, &layers[1]).await;
    assert_eq!(written(&second), 0);
    seed.running.store.freeze_disk(None);
    let is_copied = async || std::fs::read(seed.file_of(&second, "device")).unwrap() == layers[1].device;
    until("the seed has copied the chunks", is_copied).await;

    // As after a restart before the copy: only the new file, in the first chunk, is written.
    let bits = seed.file_of(&second, "device.bits");
    seed.stop().await;
    std::fs::write(bits, [[1].as_slice(), &[0; 12]].concat().repeat(2)).unwrap();
    let seed = start(&cluster, "seed", &[]).await;
    start(&cluster, "node", &[&seed]).await.assert_reads(&second, &layers[1]).await;
    assert_eq!(blob_requests(&registry), 2);
}

/// A seed whose disk takes nothing, and a node that has read all of a layer from it. The layer is four times the seed's buffer.
async fn read_from_frozen_seed(cluster: &Cluster, layer: &TestLayer, reference: &LayerRef) -> Peer {
    let seed = start(cluster, "seed", &[]).await;
    seed.running.store.freeze_disk(Some(4 << 20));
    let node = start(cluster, "lazy", &[&seed]).await;
    node.assert_reads(reference, layer).await;
    node.stop().await;
    seed
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_serves_a_layer_beyond_its_buffer_before_writing_it() {
    let (registry, layer, cluster) =
        (FakeRegistry::start().await, TestLayer::with_zeros(25, 1 << 20), Cluster::new());
    let reference = layer.push(&registry);
    let seed = read_from_frozen_seed(&cluster, &layer, &reference).await;
    let stored = seed.running.store.task(reference.task()).unwrap();
    let is_written =
        |number: &u32| stored.shareable().get(*number) && stored.frame(*number).unwrap().length > 0;
    assert_eq!((0..stored.chunk_count()).filter(is_written).count(), 0);
    seed.running.store.freeze_disk(None);
    until("the layer is written", async || stored.shareable().is_full()).await;
    start(&cluster, "node", &[&seed]).await.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_frees_its_overflow_reads_the_layer_once_more() {
    let (registry, layer, cluster) =
        (FakeRegistry::start().await, TestLayer::with_zeros(25, 1 << 20), Cluster::new());
    let reference = layer.push(&registry);
    let seed = read_from_frozen_seed(&cluster, &layer, &reference).await;
    seed.running.store.freeze_disk(Some(0));
    seed.wait_for_metric("d7y_peer_discarded_bytes_total", f64::from(8 << 20)).await;
    seed.running.store.freeze_disk(None);
    start(&cluster, "node", &[&seed]).await.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2);
}
