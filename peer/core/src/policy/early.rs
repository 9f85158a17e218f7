//! The limits on pieces of a new file that are fetched before their turn.

use std::time::Duration;

use super::FAR_AHEAD_BYTES;

/// Early pieces are requested in aligned groups of this many, which is the usual part of an S3 client.
pub const EARLY_GROUP_PIECES: u32 = 8;
/// The groups of one file that are fetched at once. A peer that reads the origin holds each in memory.
pub const EARLY_GROUPS: usize = 8;
/// After this many failed groups in a row, readers wait for the download or read the origin themselves.
pub const EARLY_FAILURES: u32 = 3;
/// A reader waits for a piece that the download reaches within this time. An early piece crosses each link a second time.
const SOON: Duration = Duration::from_secs(1);

/// True for a piece that lies `distance` bytes beyond a download which has brought `bytes` in the time `elapsed`.
pub fn is_far_ahead(distance: u64, bytes: u64, elapsed: Duration) -> bool {
    distance > FAR_AHEAD_BYTES
        && distance as f64 > bytes as f64 * SOON.div_duration_f64(elapsed.max(SOON / 4))
}

/// True if a download without clients goes on, because `early` of the `rest` of its bytes would have to be read again.
/// So a loader that restarts costs its origin at most a sixteenth more, and a glance at a file's end does not download all of it.
pub fn is_worth_finishing(early: u64, rest: u64) -> bool {
    early.saturating_mul(16) > rest
}
