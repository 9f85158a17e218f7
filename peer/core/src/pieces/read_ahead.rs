//! Recognises the sequential readers of a task by their missed reads, and sizes the read-ahead of each.

use std::collections::VecDeque;
use std::ops::Range;

use crate::policy::{READ_AHEAD_FIRST, READ_AHEAD_MOST, SEQUENTIAL_GAP, SEQUENTIAL_RUNS};

/// The latest runs of reads, newest first.
#[derive(Debug, Default)]
pub(crate) struct SequentialRuns(VecDeque<SequentialRun>);

#[derive(Debug)]
struct SequentialRun {
    /// The pieces that were read ahead. The range begins at the end of the last read, also when it is empty.
    ahead: Range<u32>,
    count: u32,
}

impl SequentialRuns {
    /// Removes the run that a read from `first` on continues, and returns the number of pieces to read ahead: 0 for a new run.
    pub fn take_next(&mut self, first: u32) -> u32 {
        let continues = |(age, run): (usize, &SequentialRun)| {
            // Scattered page faults often land near an earlier one. That alone makes no run.
            let gap = if age > 0 && run.count == 0 { 1 } else { SEQUENTIAL_GAP };
            (run.ahead.start..run.ahead.end.saturating_add(gap)).contains(&first)
        };
        let run = self.0.iter().enumerate().position(continues).and_then(|age| self.0.remove(age));
        run.map_or(0, |run| (run.count * 2).clamp(READ_AHEAD_FIRST, READ_AHEAD_MOST))
    }

    /// Notes the read-ahead that followed [`Self::take_next`], and the count that it returned.
    pub fn put(&mut self, ahead: Range<u32>, count: u32) {
        self.0.truncate(SEQUENTIAL_RUNS - 1);
        self.0.push_front(SequentialRun { ahead, count });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(pieces: &[u32]) -> Vec<u32> {
        let mut runs = SequentialRuns::default();
        let read = |piece: &u32| {
            let count = runs.take_next(*piece);
            runs.put(piece + 1..piece + 1 + count, count);
            count
        };
        pieces.iter().map(read).collect()
    }

    #[test]
    fn interleaved_readers_each_get_growing_read_ahead() {
        assert_eq!(counts(&[0, 500, 1, 501, 6, 506, 15]), [0, 0, 4, 4, 8, 8, 16]);
    }

    #[test]
    fn a_read_near_an_older_single_read_gets_none() {
        assert_eq!(counts(&[0, 500, 3, 503]), [0; 4]);
    }
}
