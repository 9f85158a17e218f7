//! The time that reads wait for data. A read counts while it waits, because a pod can block in a single one for minutes.

use std::time::{Duration, Instant};

#[derive(Default)]
pub struct Waits {
    begun: u64,
    waiting: u32,
    /// The sum over all reads until `counted_until`.
    total: Duration,
    counted_until: Option<Instant>,
}

impl Waits {
    pub fn begin(&mut self, now: Instant) {
        self.count_until(now);
        self.begun += 1;
        self.waiting += 1;
    }

    pub fn end(&mut self, now: Instant) {
        self.count_until(now);
        self.waiting -= 1;
    }

    /// The number of reads that have waited or still wait, and the sum of their waits.
    pub fn totals(&mut self, now: Instant) -> (u64, Duration) {
        self.count_until(now);
        (self.begun, self.total)
    }

    fn count_until(&mut self, now: Instant) {
        // A thread with an earlier time can get the lock later.
        let since = self.counted_until.unwrap_or(now);
        self.total += now.saturating_duration_since(since) * self.waiting;
        self.counted_until = Some(now.max(since));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_count_before_they_end() {
        let (mut waits, zero, seconds) = (Waits::default(), Instant::now(), Duration::from_secs);
        waits.begin(zero);
        assert_eq!(waits.totals(zero + seconds(10)), (1, seconds(10)));
        waits.begin(zero + seconds(20));
        assert_eq!(waits.totals(zero + seconds(30)), (2, seconds(40)));
        assert_eq!(waits.totals(zero + seconds(29)), (2, seconds(40)));
        waits.end(zero + seconds(35));
        waits.end(zero + seconds(50));
        assert_eq!(waits.totals(zero + seconds(90)), (2, seconds(65)));
    }
}
