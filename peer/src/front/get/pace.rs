//! Chooses the interval between two progress reports for a caller that copies pieces while the file arrives.

use std::time::Duration;

/// The caller copies the pieces of the last two intervals after the download, so these intervals are short.
pub const SHORTEST_INTERVAL: Duration = Duration::from_millis(50);

pub struct ReportPace {
    usual: Duration,
    interval: Duration,
    bytes_done: Option<u64>,
}

impl ReportPace {
    pub fn new(usual: Duration) -> Self {
        Self { usual, interval: usual, bytes_done: None }
    }

    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// The next interval is short if, at the rate of the last one, the rest of the file arrives within two usual ones.
    pub fn note(&mut self, bytes_done: u64, bytes_total: u64) {
        let gained =
            self.bytes_done.replace(bytes_done).map_or(0, |before| bytes_done.saturating_sub(before));
        let arrives = u128::from(gained) * 2 * self.usual.as_millis() / self.interval.as_millis().max(1);
        let is_near_end = (1..=arrives).contains(&u128::from(bytes_total.saturating_sub(bytes_done)));
        self.interval = if is_near_end { SHORTEST_INTERVAL.min(self.usual) } else { self.usual };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_frequent_only_while_the_end_is_near() {
        let mut pace = ReportPace::new(Duration::from_millis(250));
        for (bytes_done, millis) in [(500, 250), (600, 250), (800, 50), (840, 50), (840, 250), (1000, 250)] {
            pace.note(bytes_done, 1000);
            assert_eq!(pace.interval().as_millis(), millis, "at {bytes_done}");
        }
    }
}
