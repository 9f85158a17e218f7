//! Chooses the files that use the cache, in a mount that does not fit in it.
//!
//! Files that are read at the same time would evict each other, and each would be downloaded again and again. So only as many as fit
//! are downloaded. The others are read from their origin by ranges, as they would be without d7y.

use std::collections::{BTreeMap, BTreeSet};

pub struct Rationing {
    /// `None` if all files fit.
    cache_bytes: Option<u64>,
    /// The files that use the cache, with their sizes.
    cached: BTreeMap<usize, u64>,
    /// A download would repeat what has been read of these, so they stay uncached until they are closed.
    uncached: BTreeSet<usize>,
}

impl Rationing {
    pub fn new(all_bytes: u64, cache_bytes: u64) -> Self {
        let (cached, uncached) = Default::default();
        Self { cache_bytes: (all_bytes > cache_bytes).then_some(cache_bytes), cached, uncached }
    }

    /// True if the file may be downloaded now. `is_busy` says whether another file is still open or being downloaded.
    pub fn admits(&mut self, number: usize, bytes: u64, is_busy: impl Fn(usize) -> bool) -> bool {
        let Some(cache_bytes) = self.cache_bytes.filter(|_| !self.cached.contains_key(&number)) else {
            return true;
        };
        if self.uncached.contains(&number) {
            return false;
        }
        self.cached.retain(|other, _| is_busy(*other));
        // The last third is for files that are complete and not read yet, and for other content.
        let room = if self.cached.is_empty() { cache_bytes } else { cache_bytes / 3 * 2 };
        let fits = self.cached.values().sum::<u64>() + bytes <= room;
        if fits {
            self.cached.insert(number, bytes);
        }
        fits
    }

    pub fn note_uncached_read(&mut self, number: usize) {
        self.uncached.insert(number);
    }

    pub fn closed(&mut self, number: usize) {
        self.uncached.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_read_together_take_two_thirds_of_the_cache() {
        let admitted = |mut rationing: Rationing| {
            (0..8).filter(|number| rationing.admits(*number, 64, |_| true)).count()
        };
        assert_eq!([256, 512, 64, 63].map(|cache| admitted(Rationing::new(512, cache))), [2, 8, 1, 0]);
    }

    #[test]
    fn files_that_are_read_in_turn_all_use_the_cache() {
        let mut rationing = Rationing::new(512, 100);
        assert!((0..8).all(|number| rationing.admits(number, 64, |_| false)));
        rationing.note_uncached_read(0);
        assert!(!rationing.admits(0, 64, |_| false));
        rationing.closed(0);
        assert!(rationing.admits(0, 64, |_| false));
    }
}
