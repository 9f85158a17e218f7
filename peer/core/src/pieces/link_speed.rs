//! Tells from the bytes that arrive whether this peer's link is fast. On such a link a round trip costs more than a few unused chunks.

use d7y_types::Moment;

use crate::policy::{FAST_LINK_BYTES, FAST_LINK_LASTS, FAST_LINK_TIME};

#[derive(Debug, Default)]
pub(crate) struct LinkSpeed {
    since: Moment,
    bytes: u64,
    fast_until: Moment,
}

impl LinkSpeed {
    /// Notes a frame from any parent, with its length on the wire.
    pub fn received(&mut self, wire_bytes: u32, now: Moment) {
        if now.since(self.since) >= FAST_LINK_TIME {
            (self.since, self.bytes) = (now, 0);
        }
        self.bytes += u64::from(wire_bytes);
        if self.bytes >= FAST_LINK_BYTES {
            self.fast_until = now + FAST_LINK_LASTS;
        }
    }

    pub fn is_fast(&self, now: Moment) -> bool {
        now < self.fast_until
    }
}
