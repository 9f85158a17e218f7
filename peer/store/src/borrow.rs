//! Lets a seed index a rebuilt layer without writing the chunks that an earlier release has on this disk (`docs/adr/0055`).
//!
//! [`Borrower`] notes where such a chunk lies while the layer is staged. After the commit these notes are the layer's duplicates. The seed
//! uploads them from the earlier layer until they are copied, so the index waits neither for the disk nor for memory.

use std::sync::{Arc, Weak};

use d7y_image::{Chunk, Codec, LayerIndex};
use d7y_types::Content;

use crate::dedup::Duplicate;
use crate::error::StoreError;
use crate::layer::Layer;
use crate::reference::FrameLocation;
use crate::staging::{Keep, Staging, Unwritten};
use crate::store::Store;
use crate::table::prefix;

/// The earlier layers in which chunks are looked up. Each takes 64 bytes of memory per chunk meanwhile.
const MAX_SOURCES: usize = 2;
/// The store must have room for this many times an earlier layer. Otherwise the copy could evict its own source.
const ROOM_TIMES: u64 = 3;

/// The borrowed chunks of a layer that this peer builds.
#[derive(Debug)]
pub struct Borrower {
    sources: Vec<Source>,
    /// Sorted by number.
    borrowed: Vec<Duplicate>,
}

#[derive(Debug)]
struct Source {
    layer: Weak<Layer>,
    chunks: Arc<[Chunk]>,
    /// The beginning of each hash and the chunk's number, sorted.
    hashes: Vec<(u32, u32)>,
}

impl Borrower {
    /// Blocks while it reads the tables of earlier layers. A node borrows nothing, because it mounts its layers.
    pub fn new(store: &Store, staging: &Staging) -> Self {
        let borrows = staging.keep == Keep::LargeLayer { is_mounted: false };
        let sources = if borrows { sources_for(store, staging.reference()) } else { Vec::new() };
        Self { sources, borrowed: Vec::new() }
    }

    /// Called before the next chunk is pushed, which is then not written if an earlier layer has it.
    pub fn look_up(&mut self, store: &Store, staging: &Staging, chunk: &Chunk) {
        let number = staging.len();
        let found =
            (0..).zip(&self.sources).find_map(|(source, known)| Some((source, known.find(store, chunk)?)));
        if let Some((source, (of, place))) = found {
            staging
                .unwritten
                .lock()
                .insert(number, Unwritten::Borrowed(Arc::downgrade(&place.file), place.offset));
            self.borrowed.push(Duplicate { number, source: Some(source), of });
        }
    }

    /// As [`Store::commit`].
    pub fn commit(
        self,
        store: &Store,
        staging: &Staging,
        index: &LayerIndex,
        sealed: &[u8],
    ) -> Result<Arc<Layer>, StoreError> {
        let layer = store.commit(staging, index, sealed)?;
        // Another peer's index may have come first.
        if !self.borrowed.is_empty() && layer.has_index(sealed) {
            let sources = self.sources.into_iter().map(|source| source.layer).collect();
            let missing = self.borrowed.into_iter().filter(|chunk| !layer.shareable().get(chunk.number));
            layer.duplicates.borrow(sources, missing.collect());
        }
        Ok(layer)
    }
}

impl Source {
    fn of(layer: &Arc<Layer>) -> Option<Self> {
        let chunks = layer.chunks().ok()?;
        let mut hashes: Vec<_> = layer.table.prefixes.iter().copied().zip(0..).collect();
        hashes.sort_unstable();
        Some(Self { layer: Arc::downgrade(layer), chunks, hashes })
    }

    fn find(&self, store: &Store, chunk: &Chunk) -> Option<(u32, FrameLocation)> {
        let layer = self.layer.upgrade().filter(|layer| chunk.codec == Codec::Raw && store.holds(layer))?;
        let first = self.hashes.partition_point(|(other, _)| *other < prefix(chunk));
        let alike = self.hashes[first..].iter().take_while(|(other, _)| *other == prefix(chunk));
        let is_same = |of: &u32| {
            let held = &self.chunks[*of as usize];
            (held.hash, held.blocks, held.codec) == (chunk.hash, chunk.blocks, Codec::Raw)
        };
        let of = alike.map(|(_, of)| *of).filter(is_same).find(|of| layer.shareable().get(*of))?;
        // Counts as a use, so that other layers are evicted first.
        store.layer(layer.digest())?;
        Some((of, layer.frame(of)?))
    }
}

/// The uncompressed layers of the same repository whose blobs are closest in size.
fn sources_for(store: &Store, content: &Content) -> Vec<Source> {
    let mut layers = store.layers();
    layers.retain(|layer| {
        layer.is_uncompressed()
            && layer.is_from_repository_of(content)
            && store.budget().could_keep(layer.device_bytes().saturating_mul(ROOM_TIMES))
    });
    layers.sort_by_key(|layer| layer.reference().bytes().unwrap_or(0).abs_diff(content.bytes().unwrap_or(0)));
    layers.iter().take(MAX_SOURCES).filter_map(Source::of).collect()
}
