//! Tells a read that got no connection from one that has cost the origin something.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The record of all requests of one read. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Contact(Arc<Outcomes>);

#[derive(Debug, Default)]
struct Outcomes {
    connected: AtomicBool,
    failed: AtomicBool,
}

impl Contact {
    /// True when the read has tried to connect and has reached no host, so that another try costs the origin nothing.
    pub fn is_unreachable(&self) -> bool {
        self.0.failed.load(Ordering::Relaxed) && !self.0.connected.load(Ordering::Relaxed)
    }

    pub(crate) fn note(&self, has_connected: bool) {
        let outcome = if has_connected { &self.0.connected } else { &self.0.failed };
        outcome.store(true, Ordering::Relaxed);
    }
}
