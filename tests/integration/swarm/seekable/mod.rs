//! Layers whose chunks are read from the origin when they are wanted.

pub mod nydus;

use std::time::Duration;

use d7y_chassis::config::ByteSize;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::Role;
use d7y_proto::local::Reason;
use d7y_transfer::Open;
use d7y_types::{ByteRange, Format, LayerRef};
use futures_util::future::join_all;

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, total};
use crate::scheduled::join_with;
use crate::tickets::{Bob, Tenants};
use crate::{SOON, refused};
use nydus::{Builder, files};

async fn members(cluster: &Cluster, scheduler: &Scheduler, role: Role, count: usize) -> Vec<Peer> {
    let mut peers = Vec::new();
    for number in 0..count {
        let change = |config: &mut d7y_peer::Config| config.role = role;
        peers.push(
            join_with(cluster, scheduler.address, &format!("{role:?}{number}").to_lowercase(), change).await,
        );
    }
    peers
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_nydus_blob_is_read_through_a_seed() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    let [one, two] = [1, 2].map(|number| files([number], 1 << 20).remove(0));
    // Chunks that files share, in another order; zeros; the same file twice; many small ones.
    let shared = vec![[&*one, &two, b"end"].concat(), [&*two, &[0; 1 << 20], &one].concat(), one, Vec::new()];
    let content = [shared, files(3..60, 700), files([7, 7, 8], 4096), files([9], 1_500_000)].concat();
    let kinds = [
        "tar-rafs --compressor none",
        "tar-rafs --compressor lz4_block --features blob-toc",
        "tar-rafs --compressor zstd --digester sha256 --chunk-size 0x1000",
        "tar-rafs --compressor zstd --chunk-size 0x400000",
        "targz-ref --features blob-toc",
    ];
    for (number, kind) in kinds.iter().enumerate() {
        let image =
            builder.push(&registry, &format!("app{number}"), content.clone(), &format!("--type {kind}"));
        image.read(&node, (0..content.len()).rev()).await.expect(kind);
    }
    let old = builder.push(&registry, "old", files(0..2, 10), "--type tar-rafs --fs-version 5");
    let (reason, message) = refused(old.read(&node, []).await);
    assert!(reason == Reason::NotTaken && message.contains("--fs-version 6"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_origin_is_asked_for_what_is_read_and_once_for_all_nodes() {
    let Some(builder) = Builder::find() else { return };
    for seeds in [0, 2] {
        let (registry, cluster, scheduler) =
            (FakeRegistry::start().await, Cluster::new(), Scheduler::start().await);
        let image = builder.push(&registry, "app", files(0..40, 200_000), "--type tar-rafs");
        let _seeds = members(&cluster, &scheduler, Role::Seed, seeds).await;
        let nodes = members(&cluster, &scheduler, Role::Node, 8).await;
        image.read(&nodes[0], [7]).await.unwrap();
        // A seed goes on to fetch the rest.
        let asked = image.copies(&registry);
        assert!(seeds > 0 || asked < 0.25, "{asked} for one file of 40");
        let reads = nodes
            .iter()
            .enumerate()
            .map(|(n, node)| image.read(node, (0..40).map(move |file| (file * 7 + n * 5) % 40)));
        join_all(reads).await.into_iter().for_each(Result::unwrap);
        assert!(image.copies(&registry) <= 1.0, "{} with {seeds} seeds", image.copies(&registry));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_peer_goes_on_where_a_killed_supplier_was() {
    let Some(builder) = Builder::find() else { return };
    for seeds in [1, 2] {
        let (registry, cluster, scheduler) =
            (FakeRegistry::start().await, Cluster::new(), Scheduler::start().await);
        let image = builder.usual(&registry);
        let mut seeds = members(&cluster, &scheduler, Role::Seed, seeds).await;
        let nodes = members(&cluster, &scheduler, Role::Node, 4).await;
        // One of its two blobs.
        join_all(nodes.iter().map(|node| image.read(node, (0..20).rev())))
            .await
            .into_iter()
            .for_each(Result::unwrap);
        let supplier = usize::from(seeds[0].metric(FROM_ORIGIN).await == 0.0);
        seeds.remove(supplier).crash().await;
        // The killed seed may have fetched the second blob by itself, which is lost with it. Only the survivors' reads count.
        let received = || total(seeds.iter().chain(&nodes), FROM_ORIGIN);
        let before = received().await;
        join_all(nodes.iter().map(|node| image.assert_reads(node))).await;
        let copies = (received().await - before) / image.bytes();
        assert!(copies <= 0.65, "{copies} copies for the second half");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_for_itself_when_its_seed_is_gone_or_has_no_room() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::with_quick_fallback());
    let image = builder.usual(&registry);
    let seed = cluster
        .start_with("seed", &[], |config| {
            (config.role, config.store.limit) = (Role::Seed, ByteSize::bytes(1 << 20))
        })
        .await;
    let [one, two] = [cluster.start_lazy("one", &[&seed]).await, cluster.start_lazy("two", &[&seed]).await];
    image.read(&two, [0]).await.unwrap();
    image.assert_reads(&one).await;
    seed.crash().await;
    image.assert_reads(&two).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rest_follows_and_is_read_after_a_reboot_without_the_registry() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let image = builder.usual(&registry);
    let (seed, node) = cluster.seed_and_node().await;
    image.read(&node, []).await.unwrap();
    node.wait_for_metric("d7y_peer_received_chunks_total", 40.0).await;
    // Whoever has read the bootstrap, its forty chunks come in a few requests.
    assert!(registry.seen().len() <= 14, "{} requests", registry.seen().len());
    registry.always(Turn::status(500));
    seed.crash().await;
    node.reboot(&image.bootstrap);
    node.damage_device(&image.bootstrap);
    node.crash().await;
    image.assert_reads(&cluster.start("node", Role::Node, &[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_of_a_registry_reach_nobody_and_a_blob_that_is_gone_is_said() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let image = builder.push(&registry, "app", files(0..40, 100_000), "--type tar-rafs --compressor none");
    let node = cluster.start_lazy("node", &[]).await;
    // Each read of the bootstrap is two requests, one of which checks that ranges work.
    registry.then([Turn::Flip(2000), Turn::Flip(2000), Turn::Serve, Turn::Serve]);
    registry.then([Turn::Flip(10), Turn::status(503)]);
    image.read(&node, [0]).await.unwrap();
    node.assert_metric("d7y_peer_rejected_chunks_total", 1.0).await;
    registry.always(Turn::status(404));
    assert_eq!(refused(image.read(&node, [39]).await).0, Reason::Gone);
    registry.always(Turn::Serve);
    image.read(&node, [20]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_takes_chunks_of_its_own_repository_and_of_no_other() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let node = cluster.start_lazy("node", &[]).await;
    builder.usual(&registry).assert_reads(&node).await;
    let second = builder.push(&registry, "app", files(4..44, 100_000), "--type tar-rafs");
    second.assert_reads(&node).await;
    assert!(second.copies(&registry) <= 0.1, "{}", second.copies(&registry));
    // Somebody knows the digests of those files, and has not got them.
    let forged = builder.push(&registry, "mallory", files(0..10, 100_000), "--type tar-rafs");
    forged.read(&node, []).await.unwrap();
    registry.always(Turn::status(404));
    assert_eq!(refused(forged.read(&node, [0]).await).0, Reason::Gone);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tar_whose_annotation_is_stale_is_read_whole() {
    let (registry, cluster, layer) =
        (FakeRegistry::start().await, Cluster::new(), TestLayer::random(20, 50_000));
    let plain = layer.push(&registry);
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    let toc = plain.diff_id;
    for format in [Format::Estargz { toc }, Format::ZstdChunked { toc, offset: 9, length: 99 }] {
        node.assert_reads(&LayerRef { format, ..plain.clone() }, &layer).await;
    }
    seed.assert_metric("d7y_peer_layers_opened_total{outcome=\"without_toc\"}", 2.0).await;
    let misnamed = LayerRef { format: Format::Estargz { toc }, diff_id: plain.digest, ..plain };
    assert_eq!(refused(node.client.open_layer(&misnamed, SOON).await).0, Reason::Misnamed);
}

/// The name of a task is a digest as any other.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_not_had_as_the_tar_of_its_name() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (image, seed) = (builder.usual(&registry), cluster.start("seed", Role::Seed, &[]).await);
    let nodes = [cluster.start_lazy("one", &[&seed]).await, cluster.start_lazy("two", &[&seed]).await];
    image.read(&nodes[0], [0]).await.unwrap();
    let digest = image.bootstrap.task();
    for (node, diff_id) in nodes.iter().flat_map(|node| [(node, image.bootstrap.diff_id), (node, digest)]) {
        let alias = LayerRef { digest, diff_id, format: Format::Tar, ..image.bootstrap.clone() };
        refused(node.client.open_layer(&alias, SOON).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_seekable_layer_goes_to_alice_and_not_to_bob() {
    let Some(builder) = Builder::find() else { return };
    let tenants = Tenants::new().await;
    let image = builder.usual(&tenants.registry);
    let seed = tenants.seed().await;
    let one = tenants.node("one", &[&seed]).await;
    image.assert_reads(&one).await;
    assert_eq!(one.metric(FROM_ORIGIN).await, 0.0);
    for holder in [&seed, &one] {
        assert!(!Bob::called("bob").gets_by_open(holder, &Open::new(&image.bootstrap), None).await);
    }
}

/// Bob's own public metadata has spans in alice's blobs, and he tells the seed that it is in her repository too.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_reads_no_spans_with_its_login_where_the_metadata_is_not() {
    let Some(builder) = Builder::find() else { return };
    let (tenants, bobs) = (Tenants::new().await, FakeRegistry::start().await);
    let image = builder.usual(&bobs);
    for (blob, bytes) in &image.blobs {
        tenants.registry.add_blob("app", bytes.clone());
        bobs.change_blob(blob, vec![0; bytes.len()]);
    }
    let seed = tenants.seed().await;
    let node = tenants.without_login("bob", &[&seed], |config| config.fetch.background = false).await;
    node.client.open_layer(&image.bootstrap, SOON).await.unwrap();
    let hers = LayerRef { registry: tenants.registry.host(), ..image.bootstrap.clone() };
    assert!(Bob::called("bob").gets_by_open(&seed, &Open::new(hers), None).await, "it is his");
    let range = ByteRange::new(0, 4096);
    let read = node.client.ensure_range(image.bootstrap.task(), range, Duration::from_secs(2)).await;
    assert!(read.is_err() && node.metric("d7y_peer_received_bytes_total{source=\"seed\"}").await == 0.0);
}

/// Its containers would otherwise start, and fail at each read.
#[tokio::test(flavor = "multi_thread")]
async fn a_nydus_image_at_a_registry_without_ranges_is_refused() {
    let Some(builder) = Builder::find() else { return };
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::with_quick_fallback());
    let image = builder.usual(&registry);
    registry.always(Turn::IgnoreRange(usize::MAX));
    let node = cluster.start_lazy("node", &[]).await;
    let error = node.client.open_layer(&image.bootstrap, SOON).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("Range requests"), "{error}");
}
