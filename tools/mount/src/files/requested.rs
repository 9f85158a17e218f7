//! Finds the read that completes a program's view of a file.

use std::collections::BTreeMap;

use d7y_types::ByteRange;

/// The parts of a file that have been requested: the end of each run of bytes, by its offset.
#[derive(Default)]
pub(super) struct Requested(BTreeMap<u64, u64>);

impl Requested {
    /// Returns true if all of the file's `bytes` have now been requested.
    pub(super) fn add(&mut self, range: ByteRange, bytes: u64) -> bool {
        let (mut start, mut end) = (range.offset, range.end());
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|(_, to)| **to >= start) {
            self.0.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.0.insert(start, end);
        start == 0 && end >= bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_of_any_order_of_reads_completes_the_file() {
        for (pages, step) in [(1, 1), (7, 1), (64, 27), (101, 100)] {
            let mut requested = Requested::default();
            let mut read =
                |page: u64| requested.add(ByteRange::new(page * step % pages * 4096, 4096), pages * 4096);
            assert!((0..pages - 1).all(|page| !read(page) && !read(page)), "{pages} {step}");
            assert!(read(pages - 1) && read(0), "{pages} {step}");
        }
    }
}
