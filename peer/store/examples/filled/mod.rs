//! A store with layers of which only the index is here.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use d7y_image::{Chunk, Codec, IndexSigner, LayerIndex};
use d7y_store::{Layer, Store, StoreOptions};
use d7y_types::{BLOCK_BYTES, ChunkHash, Compression, LayerRef, Sha256Digest};

/// Chunks of a usual layer, each of 64 KiB.
pub const CHUNKS: u32 = 667;
const BLOCKS: u32 = 16;

pub fn open(directory: &Path) -> Store {
    let directory = directory.to_owned();
    Store::open(StoreOptions { directory, limit_bytes: u64::MAX, devices: true }).unwrap()
}

/// One whose chunks have these contents.
pub fn commit(store: &Store, name: u32, chunks: Range<u32>) -> Arc<Layer> {
    let digest = |of: u32| Sha256Digest(*blake3::hash(&of.to_le_bytes()).as_bytes());
    let (layer, diff_id) = (digest(name), digest(name + 1_000_000));
    let chunk = |(number, content): (u32, u32)| Chunk {
        device_block: number * BLOCKS,
        blocks: BLOCKS,
        pack_offset: u64::from(number * BLOCKS) * BLOCK_BYTES,
        frame_bytes: BLOCKS * BLOCK_BYTES as u32,
        codec: Codec::Raw,
        hash: ChunkHash(*blake3::hash(&content.to_be_bytes()).as_bytes()),
    };
    let chunks = (0..).zip(chunks).map(chunk).collect();
    let index = LayerIndex::new(layer, diff_id, chunks, vec![1; 100]);
    let sealed = IndexSigner::from_hex(&"11".repeat(32)).unwrap().seal(&index).unwrap();
    let reference = LayerRef {
        registry: "registry.example".into(),
        repository: "app".into(),
        digest: layer,
        diff_id,
        size: 1000,
        compression: Compression::Gzip,
        format: d7y_types::Format::Tar,
    };
    store.commit(&store.stage(&reference).unwrap(), &index, &sealed).unwrap()
}
