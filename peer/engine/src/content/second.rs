//! The pieces that an origin has sent twice. A seed does not request those again to spare its disk (`docs/adr/0063`).

use std::ops::Range;

use d7y_peer_core::Bits;
use d7y_store::Layer;
use d7y_types::PackId;
use parking_lot::Mutex;

use crate::bounded::Lru;
use crate::content::names::MAX_TASKS;

/// The pieces that this process has read from their origin after it had the file's index.
#[derive(Debug, Default)]
pub struct SecondReads(Mutex<Lru<PackId, Bits, { MAX_TASKS.get() }>>);

impl SecondReads {
    pub fn note(&self, file: &Layer, pieces: Range<u32>) {
        let mut files = self.0.lock();
        let read = files.get_or_insert_mut(file.pack(), || Bits::new(file.chunk_count()));
        pieces.for_each(|piece| read.set(piece));
    }

    /// The first run of at most `most` pieces that begins in the window, and was not read again yet.
    pub fn next_unread(&self, file: &Layer, mut window: Range<u32>, most: u32) -> Option<Range<u32>> {
        let mut files = self.0.lock();
        let read = files.get(&file.pack());
        let is_read = |piece: &u32| read.is_some_and(|read| read.get(*piece));
        let first = window.find(|piece| !is_read(piece))?;
        let end = file.chunk_count().min(first.saturating_add(most));
        Some(first..(first..end).find(is_read).unwrap_or(end))
    }
}
