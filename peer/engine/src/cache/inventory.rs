//! The inventory: nobody reports evictions and mended frames, so the store is compared with what the scheduler was told.

use std::sync::Arc;

use d7y_proto::scheduler::inventory::State;
use tokio::time::MissedTickBehavior;

use super::{CHECK_STORE_EVERY, Cache};
use crate::documents::Documents;
use crate::fetch::inventory_state;

impl Cache {
    /// Runs for as long as the peer does.
    pub async fn keep_inventory(self: Arc<Self>, documents: Arc<Documents>) {
        let mut every = tokio::time::interval(CHECK_STORE_EVERY);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            self.downloader.protect_followed();
            let documents = documents.tasks().await.into_iter().map(|task| (task, State::Complete));
            let held = self.store.tasks();
            let layers = held.iter().map(|layer| (layer.digest(), inventory_state(layer)));
            let gone = self.parts.cluster.keep_inventory(layers.chain(documents));
            // A task that is being opened is announced before the store has it.
            let is_here =
                |task| self.opener.openings().running(task).is_some() || self.store.task(task).is_some();
            for task in gone.into_iter().filter(|task| !is_here(*task)) {
                tracing::debug!(layer = %task, "the layer is no longer in the store");
                self.parts.cluster.announce(task, State::None);
            }
        }
    }
}
