//! The recheck: data that a crashed machine left on this disk counts again only once it is hashed. A chunk that a reader wants is
//! hashed at once (`Store::recover`), the rest of its layer from the first use on: a start reads nothing, and layers that
//! nobody uses are never read.

use std::sync::Arc;

use d7y_chassis::tasks::Tasks;
use d7y_store::{Layer, Store};
use tokio::sync::Semaphore;

use crate::background;
use crate::cluster::Cluster;
use crate::failure::chain;
use crate::fetch::context::inventory_state;
use crate::fetch::handle::Fetcher;
use crate::fetch::haves::Haves;

/// Chunks hashed in one turn, some 4 MiB. Layers take turns: a large one does not hold up the others.
const TURN_CHUNKS: usize = 64;

#[derive(Clone)]
pub struct Rechecker {
    pub store: Arc<Store>,
    pub fetcher: Fetcher,
    pub haves: Arc<Haves>,
    pub cluster: Arc<Cluster>,
    pub tasks: Tasks,
    /// True when damaged chunks are to be fetched before a reader asks for them.
    pub background: bool,
    /// One thread of hashing leaves the others to readers.
    pub turn: Arc<Semaphore>,
}

impl Rechecker {
    /// Sees to it that all that earlier boots claim of a layer is confirmed or withdrawn.
    pub fn start(&self, layer: &Arc<Layer>) {
        if !layer.recheck().begin() {
            return;
        }
        let (this, layer) = (self.clone(), layer.clone());
        background::spawn(&self.tasks, "recheck a layer", this.recheck(layer));
    }

    async fn recheck(self, layer: Arc<Layer>) {
        let claimed = layer.recheck().claimed();
        for numbers in claimed.chunks(TURN_CHUNKS) {
            let _turn = self.turn.acquire().await.expect("never closed");
            if !self.store.holds(&layer) {
                return;
            }
            let (numbers, hashed) = (numbers.to_vec(), layer.clone());
            let hash = move || {
                let confirmed = numbers.iter().try_for_each(|number| hashed.recheck().chunk(*number));
                confirmed
                    .map(|()| numbers.into_iter().filter(|number| hashed.shareable().get(*number)).collect())
            };
            let shareable: Vec<u32> = match tokio::task::spawn_blocking(hash).await {
                Ok(Ok(shareable)) => shareable,
                Ok(Err(error)) => {
                    // What is left is hashed when a reader wants it, and at the next start.
                    tracing::warn!(layer = %layer.digest(), error = chain(&error), "failed to verify a layer after a reboot");
                    return;
                }
                Err(_) => return,
            };
            shareable.into_iter().for_each(|number| self.haves.announce(layer.pack(), number));
        }
        if let Err(error) = layer.recheck().end() {
            tracing::warn!(layer = %layer.digest(), error = chain(&error), "failed to record that a layer is verified; it will be verified again");
        }
        tracing::info!(layer = %layer.digest(), chunks = claimed.len(), "verified the cached layer data that was written before the reboot");
        self.cluster.announce(layer.digest(), inventory_state(&layer));
        self.fetcher.recount(layer.clone(), self.background && !layer.readable().is_full()).await;
    }
}
