//! A job's progress in bytes: the [`Bytes`] that its peers have, and the [`Rate`] that its driver measures with a [`Meter`].
//!
//! A peer counts a layer in the form in which it stores it. Its report is therefore taken as a share of the size in the registry.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use d7y_manager_db::{Placement, PlacementState, Timestamp};
use d7y_types::Content;
use serde::{Deserialize, Serialize};

/// Each sample that shows progress costs one write of the job's row.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// A rate is the mean over this many intervals, because peers report in steps.
const INTERVALS: usize = 5;
/// An older rate is unknown: the job has stalled, or its driver cannot measure it.
const RATE_LIFE: Duration = Duration::from_secs(5);

/// The sums over a job's placements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bytes {
    pub done: u64,
    /// None until a peer is chosen, and while the size of a file is unknown.
    pub total: Option<u64>,
}

/// A measured rate. It is stored with the job, so that every manager can show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rate {
    pub bytes_per_second: u64,
    /// In Unix milliseconds.
    pub measured_at: i64,
}

#[derive(Debug, Default)]
pub(super) struct Meter {
    samples: VecDeque<(Instant, u64)>,
}

impl Bytes {
    pub fn of<'a>(tasks: &[Content], rows: impl Iterator<Item = &'a Placement>) -> Self {
        let mut rows = rows.peekable();
        let (mut done, mut total) = (0_u64, rows.peek().map(|_| 0_u64));
        for row in rows {
            let size = usize::try_from(row.layer).ok().and_then(|number| tasks.get(number)?.bytes());
            let is_reported = row.bytes_total > 0 || row.state == PlacementState::Done;
            let size = size.or(is_reported.then_some(row.bytes_total.unsigned_abs()));
            let present =
                size.map_or(row.bytes_done.unsigned_abs(), |size| (size as f64 * share(row)) as u64);
            done = done.saturating_add(present);
            total = total.zip(size).map(|(total, size)| total.saturating_add(size));
        }
        Self { done, total }
    }
}

/// The part of its layer or file that a peer has, from 0 to 1.
pub(crate) fn share(row: &Placement) -> f64 {
    match row.state {
        PlacementState::Done => 1.0,
        // A peer that has gone offline, or has lost the content, still has the bytes of its last report.
        PlacementState::Waiting | PlacementState::Failed if row.bytes_done >= row.bytes_total => 0.0,
        _ if row.bytes_total > 0 => (row.bytes_done as f64 / row.bytes_total as f64).min(1.0),
        _ => 0.0,
    }
}

impl Rate {
    /// In bytes per second. None if it is outdated.
    pub fn at(self, now: Timestamp) -> Option<u64> {
        (Duration::from_millis(now.0.abs_diff(self.measured_at)) < RATE_LIFE).then_some(self.bytes_per_second)
    }
}

impl Meter {
    /// Returns a new rate in bytes per second if a sample is due and shows progress.
    pub fn sample(&mut self, now: Instant, bytes: u64) -> Option<u64> {
        let last = self.samples.back().copied();
        // The first report includes what the peers had cached, so the measurement begins with it.
        if bytes == 0 || last.is_some_and(|(at, _)| now < at + SAMPLE_EVERY) {
            return None;
        }
        if self.samples.len() > INTERVALS {
            self.samples.pop_front();
        }
        self.samples.push_back((now, bytes));
        last.filter(|(_, before)| bytes > *before)?;
        let (since, first) = self.samples[0];
        let rate = (bytes.saturating_sub(first) as f64 / (now - since).as_secs_f64()) as u64;
        (rate > 0).then_some(rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meter_ignores_cached_bytes_and_gives_no_rate_without_progress() {
        let (mut meter, began) = (Meter::default(), Instant::now());
        for (millis, bytes, expected) in [
            (0, 0, None),
            (1000, 9000, None),
            (1300, 9030, None),
            (2000, 9100, Some(100)),
            (3000, 9400, Some(200)),
            (4000, 9400, None),
            (5000, 9400, None),
            (6000, 9500, Some(100)),
            (7000, 10_100, Some(200)),
            (8000, 100, None),
        ] {
            assert_eq!(
                meter.sample(began + Duration::from_millis(millis), bytes),
                expected,
                "at {millis} ms"
            );
        }
    }
}
