//! Guesses the end of a container's start, for which large blobs wait.

use std::time::Duration;

use d7y_pressure::Pressure;
use tokio::time::Instant;

/// A start is over when no container has read the image for the first time, or after the second.
const START_QUIET: Duration = Duration::from_secs(2);
const LONGEST_START: Duration = Duration::from_secs(30);
/// A prefetch reads an image ahead of its container, which is taken to work through it at this rate.
const START_BYTES_PER_SECOND: u64 = 100_000_000;
/// On a busy host, blobs wait a second for this many of their bytes. Small ones would take little from the container.
const BUSY_BYTES_PER_SECOND: u64 = 4_000_000;

/// Returns when the start is over. `read_bytes` gives the bytes that containers have read of the image so far.
pub(super) async fn end(blob_bytes: u64, read_bytes: impl Fn() -> u64) {
    let (began, mut pressure) = (Instant::now(), Pressure::default());
    let mut start = StartProgress { blob_bytes, at_first: read_bytes(), before: None };
    while start.continues(began.elapsed(), read_bytes(), pressure.is_high()) {
        tokio::time::sleep(START_QUIET).await;
    }
}

struct StartProgress {
    blob_bytes: u64,
    /// The bytes that had been read at the beginning, and at the previous check.
    at_first: u64,
    before: Option<u64>,
}

impl StartProgress {
    fn continues(&mut self, elapsed: Duration, read_bytes: u64, is_busy: bool) -> bool {
        let reads = self.before.replace(read_bytes) != Some(read_bytes);
        let works = read_bytes.saturating_sub(self.at_first) > elapsed.as_secs() * START_BYTES_PER_SECOND;
        let computes =
            is_busy && read_bytes > 0 && self.blob_bytes > elapsed.as_secs() * BUSY_BYTES_PER_SECOND;
        (reads || works || computes) && elapsed < LONGEST_START
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_wait_for_a_container_that_computes_after_its_last_read() {
        for (blob_mb, read_mb, busy_until, expected) in [
            (800, 50, 0, 4),
            (800, 900, 0, 10),
            (800, 50, 12, 12),
            (800, 50, 999, 30),
            (24, 50, 999, 6),
            (800, 0, 999, 2),
        ] {
            let mut start = StartProgress { blob_bytes: blob_mb * 1_000_000, at_first: 0, before: None };
            let end = (0..100).step_by(2).find(|&second| {
                let read_bytes = if second == 0 { 0 } else { read_mb * 1_000_000 };
                !start.continues(Duration::from_secs(second), read_bytes, second < busy_until)
            });
            assert_eq!(end, Some(expected), "{blob_mb} {read_mb} {busy_until}");
        }
    }
}
