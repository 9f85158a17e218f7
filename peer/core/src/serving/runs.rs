//! Tells sequential reads of files from scattered ones.
//!
//! A node trades the sequential reads of a mount with other nodes, as it does downloads. Otherwise each node that loads a model would read
//! all of it from the seed.

use std::collections::VecDeque;

use d7y_types::{ByteRange, TaskId};

use crate::policy::{
    AHEAD_FACTOR, MOST_AHEAD_BYTES, MOST_RUNS, RUN_SLACK_BYTES, RUNS_PER_FILE, SEQUENTIAL_BYTES,
};

/// The latest runs of reads, newest first.
#[derive(Debug, Default)]
pub struct ReadRuns(VecDeque<ReadRun>);

#[derive(Debug)]
struct ReadRun {
    task: TaskId,
    end: u64,
    bytes: u64,
}

impl ReadRuns {
    /// Notes a read, and returns the length of its run with it.
    fn note(&mut self, task: TaskId, range: ByteRange) -> u64 {
        let own = || self.0.iter().enumerate().filter(|(_, run)| run.task == task);
        let continued = own().find(|(_, run)| run.end.abs_diff(range.offset) <= RUN_SLACK_BYTES);
        let (end, bytes) = continued.map_or((0, 0), |(_, run)| (run.end, run.bytes));
        if let Some((replaced, _)) = continued.or_else(|| own().nth(RUNS_PER_FILE - 1)) {
            self.0.remove(replaced);
        }
        self.0.truncate(MOST_RUNS - 1);
        self.0.push_front(ReadRun { task, end: end.max(range.end()), bytes: bytes + range.length });
        bytes + range.length
    }

    /// Notes an upload. True at the beginning of a file, and in a run that is too long to be chance, so that a seed reads ahead only
    /// where a reader will follow (`docs/adr/0055`).
    pub fn is_in_order(&mut self, task: TaskId, range: ByteRange) -> bool {
        self.note(task, range) > RUN_SLACK_BYTES || range.offset < RUN_SLACK_BYTES
    }

    /// Notes a read. If it continues a sequential run, returns the number of bytes after it that are to be fetched.
    pub fn ahead_of(&mut self, task: TaskId, range: ByteRange) -> Option<u64> {
        let before = self.note(task, range) - range.length;
        (before >= SEQUENTIAL_BYTES).then(|| before.saturating_mul(AHEAD_FACTOR).min(MOST_AHEAD_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    const TASK: TaskId = Sha256Digest([1; 32]);
    const PART: u64 = SEQUENTIAL_BYTES / 4;

    fn sequential(parts: &[u64]) -> Vec<bool> {
        let mut reads = ReadRuns::default();
        parts.iter().map(|part| reads.ahead_of(TASK, ByteRange::new(part * PART, PART)).is_some()).collect()
    }

    #[test]
    fn a_run_is_sequential_after_its_first_bytes_in_any_local_order() {
        assert_eq!(sequential(&[0, 2, 1, 3, 5, 4]), [false, false, false, false, true, true]);
    }

    #[test]
    fn only_uploads_at_the_beginning_and_in_long_runs_are_in_order() {
        for (pieces, expected) in [
            (&[2][..], true),
            (&[41, 40, 43, 44, 42, 47, 45, 46, 48], true),
            (&[40, 90, 17, 42], false),
            (&[40, 40, 40, 41], false),
        ] {
            let mut runs = ReadRuns::default();
            let note = |_, piece: &u64| runs.is_in_order(TASK, ByteRange::new(piece << 20, 1 << 20));
            assert_eq!(pieces.iter().fold(false, note), expected, "{pieces:?}");
        }
    }

    #[test]
    fn a_run_survives_the_reordering_of_two_read_ahead_windows() {
        let mut reads = ReadRuns::default();
        let ahead = [0, 1, 7, 2, 6, 3].map(|mib| reads.ahead_of(TASK, ByteRange::new(mib << 20, 1 << 20)));
        assert!(ahead[1..].iter().all(Option::is_some) && ahead.is_sorted());
    }

    #[test]
    fn runs_of_several_threads_count_apart() {
        let found = sequential(&[0, 900, 1, 901, 2, 902, 3, 903, 4, 904, 400]);
        assert_eq!(found, [&[false; 8][..], &[true, true, false]].concat());
    }

    #[test]
    fn read_ahead_grows_with_the_run_up_to_its_limit() {
        let mut reads = ReadRuns::default();
        let ahead =
            Vec::from_iter((0..10).map(|mib| reads.ahead_of(TASK, ByteRange::new(mib << 20, 1 << 20))));
        assert_eq!(
            [ahead[0], ahead[1], ahead[2], ahead[9]],
            [None, Some(8 << 20), Some(16 << 20), Some(48 << 20)]
        );
    }

    #[test]
    fn scattered_reads_of_one_file_leave_the_runs_of_others() {
        let (mut reads, other) = (ReadRuns::default(), Sha256Digest([2; 32]));
        reads.note(TASK, ByteRange::new(0, PART));
        (0..1000).for_each(|number| assert_eq!(reads.note(other, ByteRange::new(number << 30, PART)), PART));
        assert_eq!(reads.note(TASK, ByteRange::new(PART, PART)), 2 * PART);
    }

    #[test]
    fn scattered_reads_are_never_sequential() {
        assert!(!sequential(&Vec::from_iter((0..100).map(|number| number * 37 % 100 * 200))).contains(&true));
    }
}
