//! Lets a seed index a rebuilt layer without writing the chunks that an earlier release has on this disk (`docs/adr/0055`).
//!
//! [`Borrower`] notes where such a chunk lies while the layer is staged. After the commit these notes are the layer's duplicates. The seed
//! uploads them from the earlier layer until they are copied, so the index waits neither for the disk nor for memory.

use std::sync::{Arc, Weak};

use d7y_image::{Chunk, Codec};
use d7y_types::Content;

use crate::dedup::Duplicate;
use crate::layer::Layer;
use crate::reference::FrameLocation;
use crate::store::Store;
use crate::table::prefix;

/// The earlier layers in which chunks are looked up. Each takes 64 bytes of memory per chunk meanwhile.
const MAX_SOURCES: usize = 2;
/// The store must have room for this many times an earlier layer. Otherwise the copy could evict its own source.
const ROOM_TIMES: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Borrower {
    /// `None` before the first chunk.
    sources: Option<Vec<Source>>,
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
    /// Notes the next chunk of `content` as borrowed, if an earlier layer of its repository has it.
    pub fn look_up(&mut self, store: &Store, content: &Content, number: u32, chunk: &Chunk) {
        let sources = self.sources.get_or_insert_with(|| sources_for(store, content));
        let found = (0..).zip(sources).find_map(|(source, known)| Some((source, known.find(store, chunk)?)));
        self.borrowed.extend(found.map(|(source, of)| Duplicate { number, source: Some(source), of }));
    }

    pub fn has(&self, number: u32) -> bool {
        self.get(number).is_some()
    }

    /// The place of a borrowed chunk, unless its layer has been evicted.
    pub fn frame(&self, number: u32) -> Option<FrameLocation> {
        let Duplicate { source, of, .. } = *self.get(number)?;
        self.sources.as_ref()?[usize::from(source?)].layer.upgrade()?.frame(of)
    }

    /// Forgets the chunks from this one on.
    pub fn truncate(&mut self, count: u32) {
        self.borrowed.retain(|duplicate| duplicate.number < count);
    }

    /// Passes the borrowed chunks on to the committed layer.
    pub fn hand_over(&mut self, layer: &Layer) {
        for source in self.sources.iter_mut().flatten() {
            (source.chunks, source.hashes) = Default::default();
        }
        if !self.borrowed.is_empty() {
            let sources = self.sources.iter().flatten().map(|source| source.layer.clone());
            layer.duplicates.borrow(sources.collect(), self.borrowed.clone());
        }
    }

    fn get(&self, number: u32) -> Option<&Duplicate> {
        self.borrowed.get(self.borrowed.binary_search_by_key(&number, |duplicate| duplicate.number).ok()?)
    }
}

impl Source {
    fn of(layer: &Arc<Layer>) -> Option<Self> {
        let chunks = layer.chunks().ok()?;
        let mut hashes: Vec<_> = layer.table.prefixes.iter().copied().zip(0..).collect();
        hashes.sort_unstable();
        Some(Self { layer: Arc::downgrade(layer), chunks, hashes })
    }

    fn find(&self, store: &Store, chunk: &Chunk) -> Option<u32> {
        let layer = self.layer.upgrade().filter(|layer| store.holds(layer))?;
        let first = self.hashes.partition_point(|(other, _)| *other < prefix(chunk));
        let alike = self.hashes[first..].iter().take_while(|(other, _)| *other == prefix(chunk));
        let is_same = |of: &u32| {
            let held = &self.chunks[*of as usize];
            (held.hash, held.blocks, held.codec) == (chunk.hash, chunk.blocks, Codec::Raw)
        };
        let of = alike.map(|(_, of)| *of).filter(is_same).find(|of| layer.shareable().get(*of))?;
        // Counts as a use, so that other layers are evicted first.
        store.layer(layer.digest()).map(|_| of)
    }
}

/// The uncompressed layers of the same repository whose blobs are closest in size.
fn sources_for(store: &Store, content: &Content) -> Vec<Source> {
    let mut layers = store.layers();
    layers.retain(|layer| {
        let other = layer.reference();
        layer.is_uncompressed()
            && (other.host(), other.repository()) == (content.host(), content.repository())
            && store.budget().could_keep(layer.device_bytes().saturating_mul(ROOM_TIMES))
    });
    layers.sort_by_key(|layer| layer.reference().bytes().unwrap_or(0).abs_diff(content.bytes().unwrap_or(0)));
    layers.iter().take(MAX_SOURCES).filter_map(Source::of).collect()
}
