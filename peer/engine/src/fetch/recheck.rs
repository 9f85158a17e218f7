//! The recheck: data that a crashed machine left on this disk counts again only once it is hashed. A chunk that a reader wants is
//! hashed at once (`Store::recover`), the rest of its layer from the first use on. The layers of unused images follow slowly.
//! Other cached data is not read until it is used.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_core::policy::TURN_CHUNKS;
use d7y_store::{StoreError, StoredTask};

use crate::failure::OpenFailure;
use crate::fetch::context::FetchContext;
use crate::fetch::handle::{Command, Interest};
use crate::stored::on_disk;

impl FetchContext {
    /// Sees to it that all that earlier boots claim of a layer is confirmed or withdrawn.
    pub fn begin_recheck(self: &Arc<Self>, task: &Arc<StoredTask>) {
        if !task.recheck().begin() {
            return;
        }
        let (this, task) = (self.clone(), task.clone());
        let recheck = async move { this.recheck(&task, std::future::ready).await };
        self.parts.tasks.background("recheck a layer", recheck);
    }

    /// Awaits `rest` after each turn, with the time that the turn took.
    pub async fn recheck<F: Future>(&self, task: &Arc<StoredTask>, rest: impl Fn(Duration) -> F) {
        let (unverified, missing) = (task.recheck().unverified(), task.missing_chunks());
        for numbers in unverified.chunks(TURN_CHUNKS) {
            let turn = self.hashing.acquire().await.expect("never closed");
            let (began, has_work) =
                (Instant::now(), numbers.iter().any(|number| task.recheck().is_unverified(*number)));
            let (store, hashed) = (self.store.clone(), numbers.to_vec());
            let verify = move |task: &StoredTask| {
                hashed.into_iter().try_for_each(|number| store.recheck_unverified(task, number))
            };
            if !self.recheck_step(task, verify).await {
                return;
            }
            drop(turn);
            let shareable = numbers.iter().filter(|number| task.shareable().get(**number));
            shareable.for_each(|number| self.haves.announce(task.pack(), *number));
            if has_work {
                rest(began.elapsed()).await;
            }
        }
        if !self.store.holds(task) {
            return;
        }
        if task.missing_chunks() > missing {
            tracing::warn!(layer = %task.digest(), "cached layer data was lost in a reboot; it will be downloaded again");
        }
        tracing::info!(layer = %task.digest(), chunks = unverified.len(), "verified the cached layer data that was written before the reboot");
        self.announce(task);
        if !(task.readable().is_full() && task.shareable().is_full()) {
            let background = self.parts.config.background && !task.readable().is_full();
            self.fetcher.send(Command::Add(task.clone(), Interest::Recount { background })).await;
        }
        self.recheck_step(task, |task| task.recheck().end()).await;
    }

    /// Returns false if the work has failed, or the layer has been evicted.
    async fn recheck_step(
        &self,
        task: &Arc<StoredTask>,
        work: impl FnOnce(&StoredTask) -> Result<(), StoreError> + Send + 'static,
    ) -> bool {
        let (task_id, held) = (task.digest(), task.clone());
        let warn = |failure: OpenFailure| {
            tracing::warn!(layer = %task_id, error = failure.message, "failed to verify a layer after a reboot");
        };
        self.store.holds(task) && on_disk(move || work(&held)).await.map_err(warn).is_ok()
    }
}
