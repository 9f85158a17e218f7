//! Decides, without I/O or a clock, whether a pod waits for more of its image.

use std::time::Duration;

use d7y_proto::local::MissingBytes;

use crate::agent::Needs;

/// A container starts once the rest of its trace will arrive within this time. The download then overlaps with its own start-up work.
const TRACE_TIME: Duration = Duration::from_secs(5);
/// A container may read this much that its trace does not name, for example because its command differs. That must take at most this share
/// of the time that its probes allow. With default probes, only a link below 72 Mbit/s is too slow.
const UNTRACED_BYTES: u64 = 128 << 20;
const PROBE_SHARE: f64 = 0.75;
/// No link is taken to be slower before it has been measured, so a small rest costs no measurement.
const LEAST_BYTES_PER_SECOND: f64 = 1e6;
/// The first download that measures the link. Each further one is twice what the last has brought, so the link stays busy.
const FIRST_BYTES: u64 = 4 << 20;
/// After this time without progress, a lazy container starts anyway, because its data may be cached.
const STALL: Duration = Duration::from_secs(4);
/// The same for a complete image, whose pull then fails. A layer shows no progress while a seed builds its index.
const COMPLETE_STALL: Duration = Duration::from_secs(600);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Start,
    /// Download this many bytes, and decide again.
    Fetch(u64),
    Fail,
}

/// One pod's wait. Times are durations since the first count.
pub(super) struct Rule {
    needs: Needs,
    first_bytes: u64,
    last_bytes: u64,
    last_progress: Duration,
}

impl Rule {
    pub fn new(needs: Needs, first: MissingBytes) -> Self {
        let (first_bytes, last_bytes) = (first.all, first.all);
        Self { needs, first_bytes, last_bytes, last_progress: Duration::ZERO }
    }

    pub fn decide(&mut self, missing: MissingBytes, now: Duration) -> Decision {
        let before = std::mem::replace(&mut self.last_bytes, missing.all);
        if before != missing.all {
            self.last_progress = now;
        }
        let fetch = Decision::Fetch(FIRST_BYTES.max(before.saturating_sub(missing.all) * 2));
        let stalled = now.saturating_sub(self.last_progress);
        if self.needs.complete_images {
            return match missing.all > 0 || missing.lacks_index {
                false => Decision::Start,
                true if stalled >= COMPLETE_STALL => Decision::Fail,
                true => fetch,
            };
        }
        let rate = match self.first_bytes.saturating_sub(missing.all) {
            0 => LEAST_BYTES_PER_SECOND,
            arrived => arrived as f64 / now.as_secs_f64(),
        };
        let arrives = |bytes: u64, time: Duration| bytes == 0 || bytes as f64 <= rate * time.as_secs_f64();
        let likely_bytes = missing.all.min(missing.traced + UNTRACED_BYTES);
        let survives = |seconds| {
            arrives(likely_bytes, Duration::from_secs(seconds).mul_f64(PROBE_SHARE).max(TRACE_TIME))
        };
        let is_safe = arrives(missing.traced, TRACE_TIME) && self.needs.probe_seconds.is_none_or(survives);
        if is_safe || stalled >= STALL { Decision::Start } else { fetch }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::gate::STEP;

    /// Sizes are in MB. Returns the seconds until the last decision, and that decision.
    fn wait(needs: Needs, traced: u64, all: u64, megabytes_per_second: f64) -> (f64, Decision) {
        let mut missing =
            MissingBytes { traced: traced * 1_000_000, all: all * 1_000_000, lacks_index: false };
        let (mut rule, mut now, rate) =
            (Rule::new(needs, missing), Duration::ZERO, megabytes_per_second * 1e6);
        loop {
            let bytes = match rule.decide(missing, now) {
                Decision::Fetch(bytes) => bytes.min(missing.all),
                last => return (now.as_secs_f64(), last),
            };
            let seconds = STEP.as_secs_f64().min(bytes as f64 / rate);
            let arrived = bytes.min((seconds * rate).ceil() as u64);
            (missing.traced, missing.all) = (missing.traced.saturating_sub(arrived), missing.all - arrived);
            now += Duration::from_secs_f64(seconds);
        }
    }

    #[test]
    fn a_pod_waits_only_for_what_would_make_its_start_long_or_fatal() {
        let (plain, complete) = (Needs::default(), Needs { complete_images: true, probe_seconds: None });
        let probed = |seconds| Needs { probe_seconds: Some(seconds), ..plain };
        for (what, needs, traced, all, rate, seconds) in [
            ("a short trace", plain, 4, 3000, 2.5, 0.0..0.01),
            ("a trace on a fast link", plain, 300, 3000, 120.0, 0.01..0.1),
            ("a long trace", plain, 3000, 9000, 120.0, 20.0..21.1),
            ("a trace on a slow link", plain, 120, 121, 2.5, 43.0..44.1),
            ("default probes on a fast link", probed(20), 0, 9000, 120.0, 0.01..0.1),
            ("default probes at 100 Mbit/s", probed(20), 0, 9000, 12.0, 0.1..0.5),
            ("default probes on a slow link", probed(20), 1, 121, 2.5, 33.3..34.5),
            ("a startup probe on a slow link", probed(300), 1, 121, 2.5, 0.0..0.01),
            ("a probe that allows no time", probed(0), 1, 9000, 120.0, 0.01..0.1),
            ("an outage", probed(20), 120, 121, 0.0, 4.0..4.1),
            ("a complete image", complete, 0, 3000, 120.0, 24.99..25.01),
        ] {
            let (waited, decision) = wait(needs, traced, all, rate);
            assert!(
                decision == Decision::Start && seconds.contains(&waited),
                "{what}: {decision:?} after {waited} s"
            );
        }
        assert_eq!(wait(complete, 0, 1, 0.0).1, Decision::Fail);
    }

    #[test]
    fn only_a_complete_image_waits_for_an_index() {
        let missing = MissingBytes { lacks_index: true, ..MissingBytes::default() };
        for (complete_images, expected) in [(false, Decision::Start), (true, Decision::Fetch(FIRST_BYTES))] {
            let needs = Needs { complete_images, probe_seconds: Some(20) };
            assert_eq!(Rule::new(needs, missing).decide(missing, Duration::ZERO), expected);
        }
    }
}
