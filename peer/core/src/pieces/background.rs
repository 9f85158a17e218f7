//! The pauses of the background lane: for starts whose length is known, and for its pace on a busy host.

use std::time::Duration;

use d7y_types::Moment;

use crate::policy::{BUSY_LASTS, LONGEST_START, PACED_BURST, PACED_DOWNLOAD_BYTES_PER_SECOND, start_time};

#[derive(Debug, Default)]
pub(crate) struct Background {
    /// The expected end of the starts whose traces were replayed.
    starts_end: Moment,
    paced_until: Option<Moment>,
    /// The moment at which the pace has caught up with the bytes that were requested.
    next_request: Moment,
}

impl Background {
    pub fn expect_start(&mut self, pieces: usize, now: Moment) {
        self.starts_end = (self.starts_end.max(now) + start_time(pieces)).min(now + LONGEST_START);
    }

    pub fn note_busy_host(&mut self, now: Moment) {
        self.paced_until = Some(now + BUSY_LASTS);
    }

    /// Whether the lane was paced at some moment of the last `period`.
    pub fn was_paced(&self, period: Duration, now: Moment) -> bool {
        self.paced_until.is_some_and(|until| now < until + period)
    }

    /// Notes a request in the background lane.
    pub fn spend(&mut self, bytes: u64, now: Moment) {
        if self.was_paced(Duration::ZERO, now) {
            let time = Duration::from_secs_f64(bytes as f64 / PACED_DOWNLOAD_BYTES_PER_SECOND);
            // Seekable layers that no container reads are not held back, and must not use up the share of a later start.
            self.next_request = (self.next_request.max(now) + time).min(now + PACED_BURST * 2);
        }
    }

    /// The lane makes no request before this moment.
    pub fn resumes(&self) -> Moment {
        self.starts_end.max((self.next_request - PACED_BURST).min(self.paced_until.unwrap_or_default()))
    }
}
