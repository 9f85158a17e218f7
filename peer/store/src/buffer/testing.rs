//! A disk that takes nothing, for tests.

use std::sync::Arc;

use super::WriteBuffer;

impl WriteBuffer {
    /// See [`d7y_peer_core::BufferRules::freeze`].
    pub fn freeze(self: &Arc<Self>, limit_bytes: Option<u64>) {
        self.change(|rules| rules.freeze(limit_bytes));
    }
}
