//! The number of connections that has worked for one host. All downloads from it share them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use d7y_width::{Limits, Width};
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct HostWidth {
    width: Mutex<Width>,
    began: Instant,
    downloads: AtomicUsize,
    /// The bytes of all large downloads, and the bytes of their probes.
    received: [AtomicU64; 2],
}

pub(crate) struct Measured {
    pub connections: usize,
    pub bytes_per_second: f64,
    pub bytes_per_second_each: f64,
    /// The downloads that use ranges; at least 1.
    pub downloads: usize,
}

impl Default for HostWidth {
    fn default() -> Self {
        let width = Mutex::new(Width::new(Limits::ORIGIN));
        Self { width, began: Instant::now(), downloads: AtomicUsize::new(0), received: Default::default() }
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
            bytes_per_second: width.bytes_per_second(),
            bytes_per_second_each: width.bytes_per_second_each(),
            downloads,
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

    pub fn is_first_trial(&self) -> bool {
        self.width.lock().is_first_trial()
    }

    /// Notes that a second connection has not raised a download's rate. Downloads that already use ranges give a better measure.
    pub fn note_no_gain(&self) {
        if self.downloads.load(Ordering::Relaxed) == 0 {
            self.width.lock().end_first_trial(self.began.elapsed());
        }
    }

    pub fn add_download(&self) {
        self.downloads.fetch_add(1, Ordering::Relaxed);
    }

    pub fn remove_download(&self) {
        self.downloads.fetch_sub(1, Ordering::Relaxed);
    }
}
