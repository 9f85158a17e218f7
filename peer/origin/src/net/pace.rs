//! The speed of a host, measured so that a connection that drips can be told from a line that is slow.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The snapshotter's `readDeadline`, by default (a test of the CLI compares): after that a read of a container fails.
pub const READ_DEADLINE: Duration = Duration::from_secs(60);
/// The time that bytes are waited for before the pace is checked, the first time in a read: a dripping connection, and the
/// next one and the one after that (with windows of twice the length each), cost less than half of the deadline.
///
/// It is longer than 3 s, the time after which TCP repeats a segment for the fourth time. Leaving a connection just as it resumes wastes
/// the bytes that the host has already sent.
pub(crate) const WINDOW: Duration = READ_DEADLINE.checked_div(16).expect("not by zero");
/// Windows double that often at most.
pub(crate) const MAX_DOUBLINGS: u32 = 4;
/// No connection above this is called dripping: a slow line in the countryside has more.
const FLOOR: u64 = 64 << 10;
/// A connection that gives this part of what the host gave before drips.
const SHARE: u64 = 8;
/// Slow windows in a row, over all connections, after which the host counts as slow.
const PROOF: u32 = 4;
/// A head that takes so many times as long as the slowest of late will not come on that connection.
const TIMES_THE_SLOWEST: u32 = 8;

/// In bytes per second of waiting, of one connection.
#[derive(Debug, Default)]
pub(crate) struct HostThroughput {
    /// The best of late; 0 when nothing is known.
    best: AtomicU64,
    slow: AtomicU32,
}

/// The time that a host takes to send the head of a response.
#[derive(Debug, Default)]
pub(crate) struct Heads {
    /// The slowest of late, in ms; 0 when nothing is known.
    slowest_ms: AtomicU64,
    quickest_ms: AtomicU64,
}

impl Heads {
    /// The wait that counts as too long for this host; `None` until it has answered once.
    pub fn too_long(&self) -> Option<Duration> {
        let slowest = self.slowest_ms.load(Ordering::Relaxed);
        (slowest > 0).then(|| Duration::from_millis(slowest) * TIMES_THE_SLOWEST)
    }

    /// Zero until the host has answered once.
    pub fn slowest(&self) -> Duration {
        Duration::from_millis(self.slowest_ms.load(Ordering::Relaxed))
    }

    /// The time without a queue on the way. It follows a host that has become slower by a millisecond per response.
    pub fn quickest(&self) -> Duration {
        Duration::from_millis(self.quickest_ms.load(Ordering::Relaxed))
    }

    pub fn record(&self, took: Duration) {
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
        let quickest = self.quickest_ms.load(Ordering::Relaxed);
        self.quickest_ms.store(if quickest == 0 { took } else { took.min(quickest + 1) }, Ordering::Relaxed);
        let slowest = self.slowest_ms.load(Ordering::Relaxed);
        self.slowest_ms.store(took.max(slowest - slowest / 8), Ordering::Relaxed);
    }
}

impl HostThroughput {
    /// Less than this is a drip.
    pub fn floor(&self) -> u64 {
        match self.best.load(Ordering::Relaxed) {
            0 => FLOOR,
            best => FLOOR.min(best / SHARE),
        }
    }

    /// Slow windows change nothing until there are several: one bad connection is not the host.
    pub fn record(&self, rate: u64) {
        if rate >= FLOOR {
            self.slow.store(0, Ordering::Relaxed);
        } else if rate == 0 || self.slow.fetch_add(1, Ordering::Relaxed) + 1 < PROOF {
            return;
        }
        let best = self.best.load(Ordering::Relaxed);
        self.best.store(rate.max(best - best / 8), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_long_a_head_may_take_is_what_the_host_has_shown() {
        let heads = Heads::default();
        assert_eq!(heads.too_long(), None, "an unknown host");
        heads.record(Duration::from_millis(500));
        assert_eq!(heads.too_long(), Some(Duration::from_secs(4)));
        heads.record(Duration::from_secs(5));
        assert_eq!(heads.too_long(), Some(Duration::from_secs(40)), "it has become slow");
        (0..99).for_each(|_| heads.record(Duration::ZERO));
        assert!(heads.too_long().unwrap() < Duration::from_millis(100), "and fast again");
    }

    #[test]
    fn what_drips() {
        let after = |rates: &[u64]| {
            let pace = HostThroughput::default();
            rates.iter().for_each(|rate| pace.record(*rate));
            pace.floor()
        };
        const KB: u64 = 1000;
        let table: &[(&str, &[u64], u64)] = &[
            ("an unknown host", &[], FLOOR),
            ("a fast one", &[10_000 * KB], FLOOR),
            ("a fast one with a bad connection", &[10_000 * KB, 20 * KB, 0, 20 * KB], FLOOR),
            ("a slow line", &[20 * KB; 4], 2_500),
            ("silence proves nothing", &[0; 9], FLOOR),
            ("a line that has become faster", &[20 * KB, 20 * KB, 20 * KB, 20 * KB, 800 * KB], FLOOR),
        ];
        for (name, rates, expected) in table {
            assert_eq!(after(rates), *expected, "{name}");
        }
    }
}
