//! The pauses of the background lane: for starts whose length is known, and for its pace on a busy host.

use d7y_types::Moment;

use crate::policy::{BUSY_LASTS, LONGEST_START, paced_time, start_time};

#[derive(Debug, Default)]
pub(crate) struct Background {
    /// The expected end of the starts whose traces were replayed.
    starts_end: Moment,
    paced_until: Moment,
    /// The moment at which the pace has caught up with the bytes that were requested.
    next_request: Moment,
}

impl Background {
    pub fn expect_start(&mut self, pieces: usize, now: Moment) {
        self.starts_end = (self.starts_end.max(now) + start_time(pieces)).min(now + LONGEST_START);
    }

    pub fn note_busy_host(&mut self, now: Moment) {
        self.paced_until = now + BUSY_LASTS;
    }

    /// Notes a request in the background lane.
    pub fn spend(&mut self, bytes: u64, now: Moment) {
        if now < self.paced_until {
            self.next_request = self.next_request.max(now) + paced_time(bytes);
        }
    }

    /// The lane makes no request before this moment.
    pub fn resumes(&self) -> Moment {
        self.starts_end.max(self.next_request.min(self.paced_until))
    }
}
