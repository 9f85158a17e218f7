//! Flow control for staged pieces, the one thing that a server sends unasked.
//!
//! Only a file is sent in pieces before its index. The client keeps [`WINDOW_BYTES`] granted, and so shows the server that it still takes them.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::{HEADER_BYTES, Header, Kind, WireError};

/// The credit that an Open brings with it. The client grants the rest of its window with the first piece.
const FIRST_CREDIT_BYTES: u64 = 256 << 10;
/// Enough for 10 Gbit/s at 50 ms. What a parent that dies has handed to its kernel need not be read from the origin again, unless a Credit
/// resets the connection. So Credits are rare: one for each quarter of the window.
const WINDOW_BYTES: u64 = 64 << 20;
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

/// The client's account.
#[derive(Debug)]
pub(crate) struct Window {
    /// The part of the window that the server has no credit for.
    ungranted_bytes: u64,
    granted_at: Instant,
}

impl Window {
    pub fn new(now: Instant) -> Self {
        Self { ungranted_bytes: WINDOW_BYTES - FIRST_CREDIT_BYTES, granted_at: now }
    }

    /// Notes that the caller has taken a piece. The bytes to grant, if a Credit is due.
    pub fn take(&mut self, bytes: u32, now: Instant) -> Option<u32> {
        self.ungranted_bytes += u64::from(bytes);
        if self.ungranted_bytes < WINDOW_BYTES / 4 && now - self.granted_at < GRANT_EVERY {
            return None;
        }
        self.granted_at = now;
        let more = std::mem::take(&mut self.ungranted_bytes);
        Some(u32::try_from(more).expect("a window and a piece are far below 4 GiB"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_client_that_has_taken_all_has_left_credit_and_never_too_much(pieces in vec((56_u32..17 << 20, 0_u64..200), 1..200)) {
            let mut now = Instant::now();
            let (mut window, mut left) = (Window::new(now), FIRST_CREDIT_BYTES as i64);
            for (bytes, pause_ms) in pieces {
                now += Duration::from_millis(pause_ms);
                left += i64::from(window.take(bytes, now).unwrap_or(0)) - i64::from(bytes);
                prop_assert!((1..=WINDOW_BYTES as i64).contains(&left), "{left}");
            }
        }
    }
}
