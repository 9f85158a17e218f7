//! The recheck: data that a crashed machine left on this disk counts again only once it is hashed. A chunk that a reader wants is
//! hashed at once (`Store::recover`), the rest of its layer from the first use on. The layers of unused images follow slowly.
//! Other cached data is not read until it is used.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_core::policy::TURN_CHUNKS;
use d7y_store::{Layer, StoreError};

use crate::failure::OpenFailure;
use crate::fetch::context::FetchContext;
use crate::fetch::handle::{Command, Interest};
use crate::stored::on_disk;

impl FetchContext {
    /// Sees to it that all that earlier boots claim of a layer is confirmed or withdrawn.
    pub fn begin_recheck(self: &Arc<Self>, layer: &Arc<Layer>) {
        if !layer.recheck().begin() {
            return;
        }
        let (this, layer) = (self.clone(), layer.clone());
        let recheck = async move { this.recheck(&layer, std::future::ready).await };
        self.parts.tasks.background("recheck a layer", recheck);
    }

    /// Awaits `rest` after each turn, with the time that the turn took.
    pub async fn recheck<F: Future>(&self, layer: &Arc<Layer>, rest: impl Fn(Duration) -> F) {
        let (unverified, missing) = (layer.recheck().unverified(), layer.missing_chunks());
        for numbers in unverified.chunks(TURN_CHUNKS) {
            let turn = self.hashing.acquire().await.expect("never closed");
            let (began, has_work) =
                (Instant::now(), numbers.iter().any(|number| layer.recheck().is_unverified(*number)));
            let (store, hashed) = (self.store.clone(), numbers.to_vec());
            let verify = move |layer: &Layer| {
                hashed.into_iter().try_for_each(|number| store.recheck_unverified(layer, number))
            };
            if !self.recheck_step(layer, verify).await {
                return;
            }
            drop(turn);
            let shareable = numbers.iter().filter(|number| layer.shareable().get(**number));
            shareable.for_each(|number| self.haves.announce(layer.pack(), *number));
            if has_work {
                rest(began.elapsed()).await;
            }
        }
        if !self.store.holds(layer) {
            return;
        }
        if layer.missing_chunks() > missing {
            tracing::warn!(layer = %layer.digest(), "cached layer data was lost in a reboot; it will be downloaded again");
        }
        tracing::info!(layer = %layer.digest(), chunks = unverified.len(), "verified the cached layer data that was written before the reboot");
        self.announce(layer);
        if !(layer.readable().is_full() && layer.shareable().is_full()) {
            let background = self.parts.config.background && !layer.readable().is_full();
            self.fetcher.send(Command::Add(layer.clone(), Interest::Recount { background })).await;
        }
        self.recheck_step(layer, |layer| layer.recheck().end()).await;
    }

    /// Returns false if the work has failed, or the layer has been evicted.
    async fn recheck_step(
        &self,
        layer: &Arc<Layer>,
        work: impl FnOnce(&Layer) -> Result<(), StoreError> + Send + 'static,
    ) -> bool {
        let (task, held) = (layer.digest(), layer.clone());
        let warn = |failure: OpenFailure| {
            tracing::warn!(layer = %task, error = failure.message, "failed to verify a layer after a reboot");
        };
        self.store.holds(layer) && on_disk(move || work(&held)).await.map_err(warn).is_ok()
    }
}
