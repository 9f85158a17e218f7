//! Delays a pod whose probes would kill it while it reads its model. The rule is that for lazy images (`docs/adr/0059`).

use std::time::Duration;

/// The rest of the download may take this share of the time that the probes allow.
const PROBE_SHARE: f64 = 0.75;
/// A rest that arrives within this time delays no pod.
const LEAST_TIME: Duration = Duration::from_secs(5);
/// No link is taken to be slower before it has been measured.
const LEAST_BYTES_PER_SECOND: f64 = 1e6;
/// A mount hears of its progress at this interval. Its first report has the bytes that were cached, so the measurement begins after it.
const REPORT_EVERY: Duration = Duration::from_millis(1200);
/// The pod starts anyway after this time without progress, and after the longest wait. It may not need the missing files.
const STALL: Duration = Duration::from_secs(20);
const LONGEST_WAIT: Duration = Duration::from_secs(600);

pub struct Gate {
    limit: Option<Duration>,
    began: Duration,
    /// The time and the missing bytes at the beginning of the measurement, and at their last change.
    first: Option<(Duration, u64)>,
    last: (Duration, u64),
}

pub fn is_negligible(missing_bytes: u64) -> bool {
    missing_bytes as f64 <= LEAST_BYTES_PER_SECOND * LEAST_TIME.as_secs_f64()
}

impl Gate {
    pub fn new(limit: Option<Duration>, now: Duration) -> Self {
        Self { limit, began: now, first: None, last: (now, u64::MAX) }
    }

    pub fn is_open(&mut self, missing_bytes: u64, now: Duration) -> bool {
        let Some(limit) = self.limit else { return true };
        if missing_bytes != self.last.1 {
            self.last = (now, missing_bytes);
        }
        if now >= self.began + REPORT_EVERY {
            self.first.get_or_insert((now, missing_bytes));
        }
        let rate = match self.first {
            Some((since, bytes)) if now >= since + REPORT_EVERY => {
                bytes.saturating_sub(missing_bytes) as f64 / (now - since).as_secs_f64()
            }
            _ => LEAST_BYTES_PER_SECOND,
        };
        missing_bytes as f64 <= rate * limit.mul_f64(PROBE_SHARE).max(LEAST_TIME).as_secs_f64()
            || now >= self.last.0 + STALL
            || now >= self.began + LONGEST_WAIT
    }
}
