//! Chunks that other layers of this node hold are taken from there, not from the swarm.
//!
//! Before the fetch loop hears of a layer, the store is asked which of its missing chunks lie in other layers; the loop
//! then does not fetch them. A reader that wants one gets it at once (`Store::recover`). The others are left to `care/dedup`,
//! where the rest of a layer is fetched without being asked for.
//!
//! A table that no trusted signer vouches for is given nothing: any member may sign one for a file, and name in it the hashes of pieces that
//! he may not read.

use std::sync::{Arc, Weak};
use std::time::Instant;

use d7y_store::StoredTask;
use tokio::sync::{Mutex, Notify};

use super::context::FetchContext;

pub struct Dedup {
    context: Arc<FetchContext>,
    /// One layer looks at the others at a time.
    looking: Mutex<()>,
    /// Layers whose chunks are to be taken, each once.
    due: parking_lot::Mutex<Vec<(Weak<StoredTask>, Urgency)>>,
    is_due: Notify,
}

/// Whether copying a layer's chunks yields to containers that start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    AfterStarts,
    Now,
}

impl Dedup {
    pub(super) fn new(context: Arc<FetchContext>) -> Self {
        let (looking, due, is_due) = Default::default();
        Self { context, looking, due, is_due }
    }

    /// Finds out what other layers hold of this one: once per layer, before anything of it is fetched.
    pub(crate) async fn look(&self, layer: &Arc<StoredTask>) {
        if layer.has_looked_for_duplicates() {
            return;
        }
        let _looking = self.looking.lock().await;
        if layer.has_looked_for_duplicates() {
            return;
        }
        let (context, task, began) = (self.context.clone(), layer.clone(), Instant::now());
        let found = tokio::task::spawn_blocking(move || {
            if !context.parts.trust.vouches_for(&task).unwrap_or(false) {
                task.forgo_duplicates();
                return 0;
            }
            context.store.find_duplicates(&task).unwrap_or(0)
        });
        let found = found.await.unwrap_or(0);
        let us = began.elapsed().as_micros() as u64;
        tracing::debug!(layer = %layer.digest(), found, us, "searched the cached layers for chunks that this layer can reuse");
        if found > 0 && self.context.parts.config.background {
            self.take_soon(layer, Urgency::AfterStarts);
        }
    }

    /// Looks, and takes all that there is, whatever the configuration says of the background: somebody wants the whole
    /// layer here.
    pub async fn look_and_take(&self, task: &Arc<StoredTask>, urgency: Urgency) {
        self.look(task).await;
        if !task.with_duplicates().is_empty() {
            self.take_soon(task, urgency);
        }
    }

    /// The layers whose chunks have become due since the last call.
    pub fn take_due(&self) -> Vec<(Weak<StoredTask>, Urgency)> {
        std::mem::take(&mut self.due.lock())
    }

    /// Returns when there may be more of them.
    pub async fn more_due(&self) {
        self.is_due.notified().await;
    }

    fn take_soon(&self, task: &Arc<StoredTask>, urgency: Urgency) {
        let (mut due, task) = (self.due.lock(), Arc::downgrade(task));
        if !due.iter().any(|(known, then)| known.ptr_eq(&task) && *then == urgency) {
            due.push((task, urgency));
        }
        self.is_due.notify_one();
    }
}
