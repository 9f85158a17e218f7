//! The number of connections that has worked for one host. All downloads from it share them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use d7y_width::{Limits, Width};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time without ranges after a 429. It grows fourfold within these limits each time that ranges use up the host's quota again.
const QUOTA_PAUSE: (Duration, Duration) = (Duration::from_secs(120), Duration::from_secs(24 * 3600));

#[derive(Debug)]
pub(crate) struct HostWidth {
    width: Mutex<Width>,
    began: Instant,
    downloads: AtomicUsize,
    content_bytes: AtomicU64,
    /// The beginning and the length of the last [`QUOTA_PAUSE`].
    quota: Mutex<Option<(Instant, Duration)>>,
    /// Each range that is receiving bytes holds a clone.
    open_ranges: Arc<()>,
    /// The bytes of all large downloads, and the bytes of their probes.
    received: [AtomicU64; 2],
}

pub(crate) struct Measured {
    pub connections: usize,
    /// The connections that may follow at once, if a trial begins or ends.
    pub next_connections: usize,
    pub bytes_per_second: f64,
    pub bytes_per_second_each: f64,
    /// The downloads that use ranges; at least 1.
    pub downloads: usize,
    /// The bytes of all downloads that have used ranges since the host last had none.
    pub content_bytes: u64,
}

impl Default for HostWidth {
    fn default() -> Self {
        let width = Mutex::new(Width::new(Limits::ORIGIN));
        let (downloads, content_bytes, quota, open_ranges, received) = Default::default();
        Self { width, began: Instant::now(), downloads, content_bytes, quota, open_ranges, received }
    }
}

impl HostWidth {
    pub fn connections(&self) -> usize {
        self.width.lock().connections()
    }

    /// `response_time` sets the length of the next samples.
    pub fn measured(&self, response_time: Duration) -> Measured {
        let (mut width, downloads) = (self.width.lock(), self.downloads.load(Ordering::Relaxed).max(1));
        width.set_response_time(response_time);
        Measured {
            connections: width.connections(),
            next_connections: width.next_connections(),
            bytes_per_second: width.bytes_per_second(),
            bytes_per_second_each: width.bytes_per_second_each(),
            downloads,
            content_bytes: self.content_bytes.load(Ordering::Relaxed),
        }
    }

    pub fn record(&self, bytes: usize, waited: Duration) {
        self.received[0].fetch_add(bytes as u64, Ordering::Relaxed);
        self.width.lock().record(bytes as u64, waited, self.began.elapsed());
    }

    pub fn record_probe(&self, bytes: usize) {
        self.received[1].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The bytes of all large downloads so far, and the bytes of their probes.
    pub fn received(&self) -> [u64; 2] {
        self.received.each_ref().map(|bytes| bytes.load(Ordering::Relaxed))
    }

    pub fn back_off(&self) {
        self.width.lock().back_off(self.began.elapsed());
    }

    /// Notes a 429. The host gets only plain requests for a while.
    pub fn note_quota(&self) {
        let (mut quota, has_ranges) = (self.quota.lock(), self.downloads.load(Ordering::Relaxed) > 0);
        let pause = match *quota {
            Some((since, pause)) if since.elapsed() < pause => return,
            Some((since, pause)) if has_ranges && since.elapsed() < pause + QUOTA_PAUSE.1 => {
                (pause * 4).min(QUOTA_PAUSE.1)
            }
            _ => QUOTA_PAUSE.0,
        };
        *quota = Some((Instant::now(), pause));
    }

    pub fn has_quota(&self) -> bool {
        self.quota.lock().is_some_and(|(since, pause)| since.elapsed() < pause)
    }

    /// Counts a range as accepted by the host until the result is dropped.
    pub fn open_range(&self) -> Arc<()> {
        self.open_ranges.clone()
    }

    /// Notes that the host has refused a further connection, and keeps those that it has accepted.
    pub fn note_full(&self) {
        self.width.lock().reduce_to(Arc::strong_count(&self.open_ranges) - 1, self.began.elapsed());
    }

    pub fn is_first_trial(&self) -> bool {
        self.width.lock().is_first_trial()
    }

    /// Notes that a second connection has not raised a download's rate. Downloads that already use ranges give a better measure.
    pub fn note_no_gain(&self) {
        if self.downloads.load(Ordering::Relaxed) == 0 {
            self.width.lock().end_first_trial(self.began.elapsed());
        }
    }

    pub fn add_download(&self, bytes: u64) {
        let is_first = self.downloads.fetch_add(1, Ordering::Relaxed) == 0;
        let add = |before: u64| Some(if is_first { bytes } else { before.saturating_add(bytes) });
        let _ = self.content_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    pub fn remove_download(&self) {
        self.downloads.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn quota_pause_grows_only_if_ranges_were_in_use() {
        for has_ranges in [false, true] {
            let width = HostWidth::default();
            width.downloads.store(has_ranges.into(), Ordering::Relaxed);
            for _ in 0..2 {
                width.note_quota();
                tokio::time::advance(QUOTA_PAUSE.0).await;
            }
            assert_eq!(width.has_quota(), has_ranges);
        }
    }
}
