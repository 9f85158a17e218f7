//! Small files, which the store has to read before it can give them (`docs/adr/0020`).

use std::sync::Arc;

use d7y_store::Layer;
use d7y_types::TaskId;

use crate::entry::Engine;
use crate::failure::chain;

impl Engine {
    /// The store's task, in use or at rest. One that cannot be read counts as absent.
    pub async fn stored(&self, task: TaskId) -> Option<Arc<Layer>> {
        let found = self.store.layer(task);
        if found.is_some() || !self.store.is_in_segment(task) {
            return found;
        }
        let store = self.store.clone();
        let loaded = tokio::task::spawn_blocking(move || store.load(task)).await.ok()?;
        loaded
            .inspect_err(|error| tracing::warn!(%task, error = chain(error), "failed to read a small file from the peer's cache"))
            .ok()?
    }
}
