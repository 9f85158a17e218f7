//! Flow control for staged pieces, the one thing that a server sends unasked.
//!
//! Bytes in a socket's buffers cannot be overtaken, and the kernel lets them grow to megabytes. So a client grants what it would take in
//! about two round trips and three tenths of a second, and that is all that a layer's index can be behind.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::{HEADER_BYTES, Header, Kind, WireError};

/// The credit that an Open brings with it, and a layer's least window. More than TCP's first one, so that doubling keeps ahead of slow start.
pub(crate) const FIRST_CREDIT_BYTES: u64 = 256 << 10;
/// The largest window: 10 Gbit/s at 50 ms. A file always has it. Nobody has use for its index before its pieces, and what a parent that dies
/// has handed to its kernel need not be read from the origin again, unless a Credit resets the connection: so they are rare.
pub(crate) const MAX_WINDOW_BYTES: u64 = 64 << 20;
/// Added to the round trip of the hellos, for queues on the way, the server's disk and busy processors at both ends. The hellos
/// see an idle link; a Credit waits in the queue that the origin's bytes have filled since, and a window that is less than that wait shrinks.
const ROUND_TRIP_SLACK: Duration = Duration::from_millis(150);
/// A client that takes pieces says so at least this often, also when it grants nothing: well within a server's `stall`.
const GRANT_EVERY: Duration = Duration::from_secs(10);

/// The credit that a frame uses up: all of its bytes, so that pieces of zeros are not free.
pub(crate) fn cost(header: &Header) -> u32 {
    if header.kind == Kind::Staged { header.length.saturating_add(HEADER_BYTES as u32) } else { 0 }
}

/// The server's account of one connection, in bytes. Below zero after a piece that was larger than what was left.
#[derive(Debug, Clone)]
pub(crate) struct Credit(watch::Sender<i64>);

impl Default for Credit {
    fn default() -> Self {
        Self(watch::Sender::new(FIRST_CREDIT_BYTES as i64))
    }
}

impl Credit {
    pub fn grant(&self, bytes: u32) {
        self.0.send_modify(|left| *left = left.saturating_add(bytes.into()));
    }

    /// Waits until anything is left, so that no piece is too large for a window. Fails when the client is silent for as long as `stall`.
    pub async fn spend(&self, bytes: u32, stall: Duration) -> Result<(), WireError> {
        let mut left = self.0.subscribe();
        while *left.borrow_and_update() <= 0 {
            let changed = tokio::time::timeout(stall, left.changed()).await;
            changed.map_err(|_| WireError::Stalled)?.expect("this is its sender");
        }
        self.0.send_modify(|left| *left -= i64::from(bytes));
        Ok(())
    }
}

/// The client's account: it keeps twice what is taken in a round trip granted. A window that is the bottleneck so doubles with each.
#[derive(Debug)]
pub(crate) struct Window {
    bytes: u64,
    least_bytes: u64,
    /// In all, as is `granted_bytes`.
    taken_bytes: u64,
    granted_bytes: u64,
    granted_at: Instant,
    round: Duration,
    round_began: Instant,
    round_bytes: u64,
}

impl Window {
    pub fn new(least_bytes: u64, round_trip: Duration, now: Instant) -> Self {
        Self {
            bytes: least_bytes,
            least_bytes,
            taken_bytes: 0,
            granted_bytes: FIRST_CREDIT_BYTES,
            granted_at: now,
            round: round_trip + ROUND_TRIP_SLACK,
            round_began: now,
            round_bytes: 0,
        }
    }

    /// Notes that the caller has taken a piece. The bytes to grant, if a Credit is due.
    pub fn take(&mut self, bytes: u32, now: Instant) -> Option<u32> {
        if now - self.round_began >= self.round {
            // By half and no more: a pause of the origin says nothing of the link.
            self.bytes = (self.bytes / 2).max(2 * self.round_bytes);
            (self.round_began, self.round_bytes) = (now, 0);
        }
        self.taken_bytes += u64::from(bytes);
        self.round_bytes += u64::from(bytes);
        self.bytes = self.bytes.max(2 * self.round_bytes).clamp(self.least_bytes, MAX_WINDOW_BYTES);
        let more = (self.taken_bytes + self.bytes).saturating_sub(self.granted_bytes);
        if more < (self.bytes / 8).max(self.least_bytes / 4) && now - self.granted_at < GRANT_EVERY {
            return None;
        }
        (self.granted_bytes, self.granted_at) = (self.granted_bytes + more, now);
        Some(u32::try_from(more).expect("a window and a piece are far below 4 GiB"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The credit that is out after so many pieces of 64 KiB at each of these paces, in microseconds a piece.
    fn credit_after(round_trip_ms: u64, paces: &[(u32, u64)]) -> u64 {
        let mut now = Instant::now();
        let mut window = Window::new(FIRST_CREDIT_BYTES, Duration::from_millis(round_trip_ms), now);
        for &(pieces, pace_us) in paces {
            for _ in 0..pieces {
                now += Duration::from_micros(pace_us);
                window.take(64 << 10, now);
            }
        }
        window.granted_bytes - window.taken_bytes
    }

    #[test]
    fn the_window_follows_what_is_taken_in_a_round_trip() {
        let table: [(_, _, &[_], _); 5] = [
            ("a slow follower", 1, &[(100, 100_000)], 192 << 10..=256 << 10),
            ("64 MB/s next door", 0, &[(1000, 1000)], 17 << 20..=20 << 20),
            ("64 MB/s far away", 150, &[(1000, 1000)], 33 << 20..=39 << 20),
            ("faster than any link", 100, &[(10_000, 1)], 56 << 20..=64 << 20),
            ("fast, then slow", 1, &[(1000, 1000), (400, 100_000)], 192 << 10..=256 << 10),
        ];
        for (what, round_trip_ms, paces, expected) in table {
            let credit = credit_after(round_trip_ms, paces);
            assert!(expected.contains(&credit), "{what}: {credit}");
        }
    }

    proptest! {
        #[test]
        fn a_client_that_has_taken_all_has_left_credit_and_never_too_much(pieces in vec((56_u32..17 << 20, 0_u64..200), 1..200)) {
            let mut now = Instant::now();
            let (mut window, mut left) = (Window::new(FIRST_CREDIT_BYTES, Duration::ZERO, now), FIRST_CREDIT_BYTES as i64);
            for (bytes, pause_ms) in pieces {
                now += Duration::from_millis(pause_ms);
                left += i64::from(window.take(bytes, now).unwrap_or(0)) - i64::from(bytes);
                prop_assert!((1..=MAX_WINDOW_BYTES as i64).contains(&left), "{left}");
            }
        }
    }
}
