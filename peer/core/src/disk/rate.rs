//! [`DiskRate`]: the estimate of a disk, from the write buffer's steps or from a seed's reads.

use std::collections::VecDeque;
use std::time::Duration;

use crate::policy::{FIRST_DISK_RATE, RATE_SECONDS, RECENT_STEPS, SLOW_DISK_BYTES_PER_SECOND, STEP_TIME};

#[derive(Debug)]
pub(super) struct DiskRate {
    /// The bytes and the seconds of recent samples.
    average: (f64, f64),
    /// The same for each of the last samples, the latest first.
    recent: VecDeque<(f64, f64)>,
}

impl Default for DiskRate {
    fn default() -> Self {
        Self { average: FIRST_DISK_RATE, recent: VecDeque::new() }
    }
}

impl DiskRate {
    pub fn note(&mut self, bytes: u64, took: Duration) {
        let (bytes, seconds) = (bytes as f64, took.as_secs_f64().max(1e-5));
        self.recent.truncate(RECENT_STEPS - 1);
        self.recent.push_front((bytes, seconds));
        // Quick samples count as whole steps, so that the rate recovers after as many samples as it needs to fall.
        let weight = (-took.max(STEP_TIME).as_secs_f64() / RATE_SECONDS).exp();
        self.average = (self.average.0 * weight + bytes, self.average.1 * weight + seconds);
    }

    pub fn is_measured(&self) -> bool {
        !self.recent.is_empty()
    }

    pub fn bytes_per_second(&self) -> f64 {
        self.average.0 / self.average.1
    }

    /// True for a slow disk, and for one that needs over a second for these bytes. Fast disks stall now and then, so the slowest of the
    /// last samples does not count.
    pub fn is_slow_for(&self, bytes: u64) -> bool {
        let slowest = self.recent.iter().min_by(|one, other| (one.0 / one.1).total_cmp(&(other.0 / other.1)));
        let left_out = slowest.map_or((0.0, 0.0), |(bytes, seconds)| (-bytes, -seconds));
        let others = self.recent.iter().fold(left_out, |sum, sample| (sum.0 + sample.0, sum.1 + sample.1));
        self.recent.len() > 1 && others.0 / others.1 < SLOW_DISK_BYTES_PER_SECOND.max(bytes as f64)
    }
}
