//! The pieces that an origin has sent twice. A seed does not request those again to spare its disk (`docs/adr/0055`).

use std::ops::Range;

use d7y_peer_core::Bits;
use d7y_store::StoredTask;
use d7y_types::PackId;
use parking_lot::Mutex;

use crate::bounded::Lru;
use crate::origin::names::MAX_TASKS;

/// The pieces that this process has read from their origin after it had the file's index.
#[derive(Debug, Default)]
pub struct SecondReads(Mutex<Lru<PackId, Bits, MAX_TASKS>>);

impl SecondReads {
    pub fn note(&self, file: &StoredTask, pieces: Range<u32>) {
        let mut files = self.0.lock();
        let read = files.get_or_insert_mut(file.pack(), || Bits::new(file.chunk_count()));
        pieces.for_each(|piece| read.set(piece));
    }

    pub fn has(&self, file: &StoredTask, piece: u32) -> bool {
        self.0.lock().get(&file.pack()).is_some_and(|read| read.get(piece))
    }
}
