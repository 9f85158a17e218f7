//! The measure of an opening's reads of its origin.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use d7y_peer_core::Intake;
use d7y_types::Content;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

/// Written by whoever reads the origin, and read for the core.
#[derive(Debug, Default)]
pub struct Meter {
    bytes: AtomicU64,
    /// The bytes of a blob that has come through peers instead.
    peer_bytes: AtomicU64,
    is_waiting: AtomicBool,
    bad_replies: Notify,
    had_bad_reply: AtomicBool,
    /// The read is large enough for ranges, and its origin gets one request.
    pub lacks_ranges: AtomicBool,
    workers: TaskTracker,
}

impl Meter {
    /// Counts the time of this work as the origin's.
    pub async fn waiting<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_waiting.store(true, Ordering::Relaxed);
        let done = work.await;
        self.is_waiting.store(false, Ordering::Relaxed);
        done
    }

    /// Runs a read's work on the blocking pool, where it goes on when the read is dropped.
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.workers.spawn_blocking(work)
    }

    /// Waits until the work of dropped reads has ended: a file's next source appends to the same pieces.
    pub async fn settle(&self) {
        self.workers.close();
        self.workers.wait().await;
    }

    pub fn received(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn received_from_peers(&self, bytes: u64) {
        self.peer_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The bytes of the content that the current read has got, from any source.
    pub fn position(&self) -> u64 {
        self.bytes().max(self.peer_bytes.load(Ordering::Relaxed))
    }

    pub fn bad_reply(&self) {
        self.had_bad_reply.store(true, Ordering::Relaxed);
        self.bad_replies.notify_one();
    }

    /// True when any read of this opening got a bad reply, also one that has ended since.
    pub fn had_bad_reply(&self) -> bool {
        self.had_bad_reply.load(Ordering::Relaxed)
    }

    pub async fn next_bad_reply(&self) {
        self.bad_replies.notified().await;
    }

    /// A read begins: nothing of an earlier one counts, which may have been dropped at any point.
    pub fn reset(&self) {
        self.bytes.store(0, Ordering::Relaxed);
        self.peer_bytes.store(0, Ordering::Relaxed);
        self.is_waiting.store(false, Ordering::Relaxed);
        self.lacks_ranges.store(false, Ordering::Relaxed);
    }

    pub fn intake(&self, content: &Content, waiting_peers: u32) -> Intake {
        let (bytes, waits_for_origin) = (self.bytes(), self.is_waiting.load(Ordering::Relaxed));
        Intake {
            bytes,
            total_bytes: content.bytes(),
            waits_for_origin,
            is_resumable: content.is_verbatim(),
            waiting_peers,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A lease may come back, and be handed over once more.
    #[tokio::test]
    async fn each_hand_over_waits_for_the_work_of_the_read_that_it_drops() {
        let meter = Meter::default();
        for _ in 0..2 {
            let (end, ended) = std::sync::mpsc::channel::<()>();
            drop(meter.spawn_blocking(move || ended.recv()));
            assert!(meter.settle().now_or_never().is_none());
            drop(end);
            meter.settle().await;
        }
    }
}
