//! Images of layers with very many files.

use d7y_image::{IndexSigner, LayerIndex, Node as File, NodeId, NodeKind, Tree, write_bootstrap};
use d7y_types::{Compression, LayerRef};

use super::*;
use crate::image::{REGISTRY, REPOSITORY};

const LAYERS: u8 = 8;
const FILES: u32 = 75_000;
/// All of their indexes at once, and each of them twice, took 80 MiB; one after the other they take 50.
const MOST_KIB: u64 = 64 << 10;
/// What may stay when it has nothing to do; after very many images `cargo xtask bench idle` measures it.
const IDLE_KIB: u64 = 25 << 10;

/// Layers of empty files.
fn layers() -> Vec<BuiltLayer> {
    let mut tree = Tree::with_root(File::directory(0o755)).unwrap();
    for number in 0..FILES {
        let empty = File::new(NodeKind::Regular { device_offset: 0, size: 0 }, 0o644);
        tree.add(NodeId::ROOT, format!("a-file-of-an-image-{number:06}").as_bytes(), empty).unwrap();
    }
    let bootstrap = write_bootstrap(&tree).unwrap().bytes;
    let signer = IndexSigner::from_hex(&"07".repeat(32)).unwrap();
    let layer = |number| {
        let digest = Sha256Digest([number; 32]);
        let (registry, repository) = (REGISTRY.into(), REPOSITORY.into());
        let (diff_id, size, compression) = (digest, 1, Compression::None);
        let layer = LayerRef {
            format: d7y_types::Format::Tar,
            registry,
            repository,
            digest,
            diff_id,
            size,
            compression,
        };
        let index = LayerIndex::new(digest, diff_id, Vec::new(), bootstrap.clone());
        BuiltLayer { layer, signed: signer.sign_index(&index).unwrap(), index, chunks: Vec::new() }
    };
    (1..=LAYERS).map(layer).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_takes_the_memory_of_one_of_its_layers() {
    let setting = Setting::with(layers(), "erofs", &["startDeadline=60s"]).await;
    let root = setting.run("c1").await;
    assert!(root.join("a-file-of-an-image-000001").exists());
    let peak = setting.snapshotter.as_ref().unwrap().peak_memory_kib();
    eprintln!("peak of {LAYERS} layers with {FILES} files each: {peak} KiB");
    assert!(peak <= MOST_KIB, "{peak} KiB");
    let heap = || setting.snapshotter.as_ref().unwrap().heap_kib();
    wait_for("memory that was taken to be given back", || async { (heap() <= IDLE_KIB).then_some(()) }).await;
    eprintln!("{} KiB of it stay", heap());
}
