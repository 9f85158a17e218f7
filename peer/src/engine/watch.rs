//! What nobody reports is looked at now and then.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::tasks::OnEnd;
use d7y_peer_core::{End, Reason};
use d7y_proto::scheduler::inventory::State;

use crate::engine::clock;
use crate::engine::cluster::Changes;
use crate::engine::layers::{Layers, inventory_state};

/// How often layers of which readers wait for chunks are looked at.
pub const WATCH_EVERY: Duration = Duration::from_millis(250);
/// How often all layers are looked at: whether they are complete by now, and still here.
const INVENTORY_EVERY: Duration = Duration::from_secs(2);

impl Layers {
    /// Looks now and then at what nobody reports: layers of which readers want what no peer holds, and layers that have
    /// become complete or have gone.
    pub async fn watch(self: Arc<Self>) {
        let mut kept = Instant::now();
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            if kept.elapsed() >= INVENTORY_EVERY {
                self.keep_inventory();
                self.remind_suppliers().await;
                kept = Instant::now();
            }
            for orphan in self.fetcher.orphans().await {
                if let Some(layer) = self.store.layer(orphan.layer) {
                    self.wait_for(&layer, orphan.since);
                }
            }
            let given_up = self.cases.lock().given_up(clock::now());
            for (digest, failure) in given_up {
                self.fetcher.refuse(digest, failure).await;
            }
            let due = self.cases.lock().due(clock::now());
            for (digest, reason) in due {
                let (this, stopping) = (self.clone(), self.tasks.shutdown().stopping());
                let rescue = async move {
                    let ended = match this.store.layer(digest) {
                        Some(layer) => this.rescue(&layer, reason).await,
                        None => Ok(End::Whole),
                    };
                    this.cases.lock().end(digest, ended, clock::now());
                };
                self.tasks.spawn("rescue a layer", OnEnd::Expected, async move {
                    stopping.run_until_cancelled(rescue).await;
                    Ok::<_, std::convert::Infallible>(())
                });
            }
        }
    }

    async fn remind_suppliers(self: &Arc<Self>) {
        for layer in
            self.fetcher.forgotten(clock::now()).await.into_iter().filter_map(|task| self.store.layer(task))
        {
            let (this, stopping) = (self.clone(), self.tasks.shutdown().stopping());
            self.tasks.spawn("remind a supplier", OnEnd::Expected, async move {
                stopping.run_until_cancelled(this.rescue(&layer, Reason::Early)).await;
                Ok::<_, std::convert::Infallible>(())
            });
        }
    }

    /// Tells the scheduler what has changed, and lets go of what is of no more interest.
    fn keep_inventory(&self) {
        let held = self.store.layers();
        let held = held.iter().map(|layer| (layer.digest(), inventory_state(layer), self.is_whole(layer)));
        let Changes { whole, gone } = self.cluster.keep_inventory(held);
        for digest in whole {
            // Should chunks be lost, parents are asked for anew.
            self.engaged.forget(&digest);
        }
        // What is being opened is announced before the store has it.
        let is_here = |digest| self.openings.running(digest).is_some() || self.store.layer(digest).is_some();
        for digest in gone.into_iter().filter(|digest| !is_here(*digest)) {
            tracing::debug!(layer = %digest, "the layer has gone from the store");
            self.cluster.announce(digest, State::None);
            self.cluster.forget(digest);
            self.engaged.forget(&digest);
            self.cases.lock().remove(digest);
        }
    }
}
