//! Limits and arithmetic of `protos/observe.proto`.

use std::time::Duration;

use prost::Message;

use crate::observe::{LocateRequest, Report, Traffic, Vitals};

impl LocateRequest {
    /// More layers than containerd stacks.
    pub const MAX_TASKS: usize = 128;
}

/// A report's tasks, taking no memory: an empty one has two bytes on the wire, and seventy times that decoded.
#[derive(Message)]
struct Counted {
    #[prost(message, repeated, tag = "1")]
    tasks: Vec<()>,
}

impl Report {
    pub const MAX_TASKS: usize = 500;
    /// Of a task's strip.
    pub const STRETCHES: u32 = 64;

    /// Nothing for what is malformed or beyond these limits.
    pub fn decode_bounded(encoded: &[u8]) -> Option<Self> {
        Counted::decode(encoded).ok().filter(|counted| counted.tasks.len() <= Self::MAX_TASKS)?;
        Self::decode(encoded)
            .ok()
            .filter(|report| report.tasks.iter().all(|task| task.strip.len() <= Self::STRETCHES as usize))
    }
}

impl Vitals {
    /// The longest time of each class of `cold_starts` but the last, which has none.
    pub const COLD_START_BOUNDS_MS: [u64; 9] = [100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000];
    pub const COLD_START_CLASSES: usize = Self::COLD_START_BOUNDS_MS.len() + 1;

    /// The place in `cold_starts` of one that took so long.
    pub fn cold_start_class(took: Duration) -> usize {
        Self::COLD_START_BOUNDS_MS.partition_point(|bound| Duration::from_millis(*bound) < took)
    }
}

impl Traffic {
    /// Each count with the other's.
    pub fn zip_with(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            origin_bytes: with(self.origin_bytes, other.origin_bytes),
            seed_bytes: with(self.seed_bytes, other.seed_bytes),
            node_bytes: with(self.node_bytes, other.node_bytes),
            uploaded_bytes: with(self.uploaded_bytes, other.uploaded_bytes),
            cross_zone_bytes: with(self.cross_zone_bytes, other.cross_zone_bytes),
            plain_pull_bytes: with(self.plain_pull_bytes, other.plain_pull_bytes),
        }
    }

    pub fn plus(self, other: Self) -> Self {
        self.zip_with(other, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::Task;

    #[test]
    fn a_report_beyond_its_limits_is_not_decoded() {
        for (tasks, stretches, is_taken) in [(500, 64, true), (501, 0, false), (1, 65, false)] {
            let report = Report {
                tasks: vec![Task { strip: vec![1; stretches], ..Task::default() }; tasks],
                ..Report::default()
            };
            assert_eq!(Report::decode_bounded(&report.encode_to_vec()), is_taken.then_some(report));
        }
    }
}
