//! Tells which reads of mounted files are sequential. Those are traded with other nodes as downloads are. Otherwise each node that
//! loads a model would read all of it from the seed.

use std::collections::VecDeque;
use std::num::NonZeroUsize;

use d7y_types::{ByteRange, TaskId};
use lru::LruCache;
use parking_lot::Mutex;

/// Reads are sequential once this many bytes were read in a row.
const SEQUENTIAL_BYTES: u64 = 256 << 10;
/// A read continues a run if it starts this close to the run's end: the kernel sends its read-ahead as parallel requests. A mount has
/// two windows of 4 MiB under way.
const SLACK_BYTES: u64 = 8 << 20;
/// A sequential run is fetched ahead by this many times its length, up to a limit. Nodes can trade only what is wanted, and need a few
/// pieces for each of them.
const AHEAD_FACTOR: u64 = 8;
const MOST_AHEAD_BYTES: u64 = 48 << 20;
/// Runs per file, for loaders with several threads.
const RUNS: usize = 16;
const FILES: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");

/// The latest runs of reads in the files that were read last.
#[derive(Debug)]
pub struct SequentialReads(Mutex<LruCache<TaskId, VecDeque<ReadRun>>>);

#[derive(Debug, Default)]
struct ReadRun {
    end: u64,
    bytes: u64,
}

impl Default for SequentialReads {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(FILES)))
    }
}

impl SequentialReads {
    /// Notes a read. If it continues a sequential run, returns the number of bytes after it that are to be fetched.
    pub fn note(&self, task: TaskId, range: ByteRange) -> Option<u64> {
        let mut files = self.0.lock();
        let runs = files.get_or_insert_mut(task, VecDeque::new);
        let known = runs.iter().position(|run| run.end.abs_diff(range.offset) <= SLACK_BYTES);
        let run = known.and_then(|index| runs.remove(index)).unwrap_or_default();
        runs.push_front(ReadRun { end: run.end.max(range.end()), bytes: run.bytes + range.length });
        runs.truncate(RUNS);
        (run.bytes >= SEQUENTIAL_BYTES).then(|| run.bytes.saturating_mul(AHEAD_FACTOR).min(MOST_AHEAD_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    const TASK: TaskId = Sha256Digest([1; 32]);
    const PART: u64 = SEQUENTIAL_BYTES / 4;

    fn sequential(parts: &[u64]) -> Vec<bool> {
        let reads = SequentialReads::default();
        parts.iter().map(|part| reads.note(TASK, ByteRange::new(part * PART, PART)).is_some()).collect()
    }

    #[test]
    fn a_run_is_sequential_after_its_first_bytes_in_any_local_order() {
        assert_eq!(sequential(&[0, 2, 1, 3, 5, 4]), [false, false, false, false, true, true]);
    }

    #[test]
    fn a_run_survives_the_reordering_of_two_read_ahead_windows() {
        let reads = SequentialReads::default();
        let ahead = [0, 1, 7, 2, 6, 3].map(|mib| reads.note(TASK, ByteRange::new(mib << 20, 1 << 20)));
        assert!(ahead[1..].iter().all(Option::is_some) && ahead.is_sorted());
    }

    #[test]
    fn runs_of_several_threads_count_apart() {
        let found = sequential(&[0, 900, 1, 901, 2, 902, 3, 903, 4, 904, 400]);
        assert_eq!(found, [&[false; 8][..], &[true, true, false]].concat());
    }

    #[test]
    fn read_ahead_grows_with_the_run_up_to_its_limit() {
        let reads = SequentialReads::default();
        let ahead = Vec::from_iter((0..10).map(|mib| reads.note(TASK, ByteRange::new(mib << 20, 1 << 20))));
        assert_eq!(
            [ahead[0], ahead[1], ahead[2], ahead[9]],
            [None, Some(8 << 20), Some(16 << 20), Some(48 << 20)]
        );
    }

    #[test]
    fn scattered_reads_are_never_sequential() {
        assert!(!sequential(&Vec::from_iter((0..100).map(|number| number * 37 % 100 * 200))).contains(&true));
    }
}
