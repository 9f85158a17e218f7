//! Tells a read that got no connection from one that has cost the origin something.

use std::time::Duration;

use tokio::sync::watch;

/// Whether any request of one read has connected, or `None` before the first has ended. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Contact(watch::Sender<Option<bool>>);

impl Contact {
    /// True when the read has tried to connect and has reached no host, so that another try costs the origin nothing.
    pub fn is_unreachable(&self) -> bool {
        *self.0.borrow() == Some(false)
    }

    /// Ends if the read has got no connection in this time after its first failure.
    pub async fn stays_unreachable(&self, time: Duration) {
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
        tokio::time::sleep(time).await;
        if !self.is_unreachable() {
            std::future::pending().await
        }
    }

    pub(crate) fn note(&self, has_connected: bool) {
        self.0.send_modify(|any| *any.get_or_insert(false) |= has_connected);
    }
}
