//! Tells a read that got no connection from one that has cost the origin something.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// The record of all requests of one read. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Contact(Arc<Outcomes>);

#[derive(Debug, Default)]
struct Outcomes {
    connected: AtomicBool,
    failed: AtomicBool,
    first_failure: Notify,
}

impl Contact {
    /// True when the read has tried to connect and has reached no host, so that another try costs the origin nothing.
    pub fn is_unreachable(&self) -> bool {
        self.0.failed.load(Ordering::Relaxed) && !self.0.connected.load(Ordering::Relaxed)
    }

    /// Ends if the read has got no connection in this time after its first failure. Only one caller may wait.
    pub async fn stays_unreachable(&self, time: Duration) {
        self.0.first_failure.notified().await;
        tokio::time::sleep(time).await;
        if !self.is_unreachable() {
            std::future::pending().await
        }
    }

    pub(crate) fn note(&self, has_connected: bool) {
        let outcome = if has_connected { &self.0.connected } else { &self.0.failed };
        outcome.store(true, Ordering::Relaxed);
        if !has_connected {
            self.0.first_failure.notify_one();
        }
    }
}
