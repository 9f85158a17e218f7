//! Decides when the background lane may run (`docs/adr/0058`).
//!
//! It pauses while containers read. After their last read it is paced for as long as the host is busy, because a program may compute for
//! seconds before it has started.

use std::time::Duration;

use d7y_types::{Moment, TaskId};

use super::Planner;
use crate::pieces::spans::Supplier;
use crate::policy::LONGEST_START;

impl Planner {
    /// Holds the background lane back for a start that will read this many more pieces.
    pub fn expect_start(&mut self, pieces: usize, now: Moment) {
        self.background.expect_start(pieces, now);
    }

    /// Notes that other processes need the host's CPU or disk. This paces the background lane only if a container may be starting.
    pub fn note_busy_host(&mut self, now: Moment) {
        if self.last_read().is_some_and(|at| now.since(at) < LONGEST_START) {
            self.background.note_busy_host(now);
        }
    }

    /// Whether a start has kept the host busy at some moment of the last `period`.
    pub fn was_paced(&self, period: Duration, now: Moment) -> bool {
        self.background.was_paced(period, now)
    }

    /// Whether the task is a seekable layer, and its supplier is this peer or is connected.
    pub fn has_supplier(&self, task: TaskId) -> bool {
        self.tasks
            .get(task)
            .and_then(|state| state.spans.as_ref())
            .is_some_and(|spans| spans.supplier != Supplier::Nobody)
    }

    /// Whether background pieces may be requested, as far as containers are concerned.
    pub(super) fn is_quiet(&self, now: Moment) -> bool {
        now >= self.background.resumes()
            && self.last_urgent.is_none_or(|at| now.since(at) >= self.limits.quiet)
    }
}
