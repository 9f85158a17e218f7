//! The number of connections that has worked for one host. All downloads in ranges from it share them.

use std::sync::Arc;
use std::time::Duration;

use d7y_concurrency::{Limits, Width};
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct HostWidth {
    state: Mutex<WidthState>,
    began: Instant,
    /// Each range that is receiving bytes holds a clone.
    open_ranges: Arc<()>,
}

#[derive(Debug)]
struct WidthState {
    width: Width,
    response_time: Duration,
    downloads: usize,
    content_bytes: u64,
}

pub(crate) struct Measured {
    pub connections: usize,
    /// The connections that may follow at once, if a trial begins or ends.
    pub next_connections: usize,
    /// `None` before the first sample.
    pub bytes_per_second_each: Option<f64>,
    /// The host has recently refused or failed a request.
    pub is_backed_off: bool,
    /// The longest recent wait for the head of a response.
    pub response_time: Duration,
    /// The downloads that use ranges; at least 1.
    pub downloads: usize,
    /// The bytes of all downloads that have used ranges since the host last had none.
    pub content_bytes: u64,
}

impl Default for HostWidth {
    fn default() -> Self {
        let (response_time, downloads, content_bytes) = Default::default();
        let state = WidthState { width: Width::new(Limits::ORIGIN), response_time, downloads, content_bytes };
        Self { state: Mutex::new(state), began: Instant::now(), open_ranges: Arc::default() }
    }
}

impl HostWidth {
    pub fn measured(&self) -> Measured {
        let WidthState { width, response_time, downloads, content_bytes } = &*self.state.lock();
        Measured {
            connections: width.connections(),
            next_connections: width.next_connections(),
            bytes_per_second_each: Some(width.bytes_per_second_each()).filter(|rate| *rate > 0.0),
            is_backed_off: width.is_backed_off(self.began.elapsed()),
            response_time: *response_time,
            downloads: (*downloads).max(1),
            content_bytes: *content_bytes,
        }
    }

    pub fn record(&self, bytes: usize, waited: Duration) {
        self.state.lock().width.record(bytes as u64, waited, self.began.elapsed());
    }

    /// Notes the wait for the head of a response, which sets the length of the samples.
    pub fn record_response(&self, took: Duration) {
        let WidthState { width, response_time, .. } = &mut *self.state.lock();
        *response_time = took.max(*response_time * 7 / 8);
        width.set_response_time(*response_time);
    }

    pub fn back_off(&self) {
        self.state.lock().width.back_off(self.began.elapsed());
    }

    /// Counts a range as accepted by the host until the result is dropped.
    pub fn open_range(&self) -> Arc<()> {
        self.open_ranges.clone()
    }

    /// Notes that a range has failed, and keeps the connections that the host is serving.
    pub fn note_failure(&self) {
        self.state.lock().width.reduce_to(Arc::strong_count(&self.open_ranges) - 1, self.began.elapsed());
    }

    pub fn add_download(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.content_bytes =
            bytes.saturating_add(if state.downloads == 0 { 0 } else { state.content_bytes });
        state.downloads += 1;
    }

    pub fn remove_download(&self) {
        self.state.lock().downloads -= 1;
    }
}
