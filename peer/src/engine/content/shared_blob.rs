//! A layer's blob from other peers, for a node that does not believe their index of it.

use std::sync::Arc;

use d7y_peer_core::policy::{SHARED_FROM_BYTES, SHARED_PART};
use d7y_store::Layer;
use d7y_types::{ByteRange, Content, FailureCode, FileRef, TaskId};

use crate::engine::content::{IsAlive, Parts};
use crate::engine::entry::Engine;
use crate::engine::openings::{self, Reporter, WORKING_EVERY};
use crate::engine::reader;

impl Engine {
    /// Has a layer's blob as a file of the cluster, which one peer reads from the registry for all, and makes the layer's table of it: for those
    /// who do not believe each other's. The layer's digest proves what comes. Nothing where that is not worth it or fails.
    pub async fn read_shared(self: &Arc<Self>, content: &Content, reporter: &Reporter) -> Option<Arc<Layer>> {
        let Content::Layer(layer) = content else { return None };
        // Its table is quickly made, and the same everywhere.
        if layer.format.is_seekable() {
            return None;
        }
        // It lies on this disk beside the layer.
        if layer.size < SHARED_FROM_BYTES || layer.size > self.store.usage().limit_bytes / SHARED_PART {
            return None;
        }
        let reading = async {
            let _slot = self.slots.shared.acquire(&layer.registry, &layer.repository).await;
            let blob = Content::File(FileRef::of_blob(layer));
            let bytes = reader::bytes(self.clone(), blob.clone(), ByteRange::new(0, layer.size));
            let parts = Parts::begin(bytes, layer.size, self.signs_of(blob.task())).await?;
            let failure = match self.origin_reads.read_from_peers(layer, reporter, parts).await {
                Ok(ready) => {
                    if self.is_public_blob(&blob).await {
                        self.access.mark_public(&ready).await;
                    }
                    self.store.is_done_with(blob.task());
                    return Some(ready);
                }
                Err(failure) => failure,
            };
            let error = failure.message;
            tracing::warn!(layer = %layer.digest, error, "what peers pass on of a layer is of no use; reading its registry");
            // Nobody else is to have it from here.
            if failure.code == FailureCode::BadReply
                && let Some(bad) = self.store.layer(blob.task())
            {
                let store = self.store.clone();
                let _ = tokio::task::spawn_blocking(move || store.drop_damaged(&bad)).await;
            }
            None
        };
        reporter.while_working(reading).await
    }

    /// True when a blob that was just read to its end is known to need no ticket. Its index comes a moment after its last piece.
    async fn is_public_blob(&self, blob: &Content) -> bool {
        if let Some(progress) = self.openings.running(blob.task()) {
            let _ = tokio::time::timeout(WORKING_EVERY, openings::outcome(progress)).await;
        }
        self.access.was_anonymous(blob) && self.store.layer(blob.task()).is_some_and(|blob| blob.is_public())
    }

    /// Signs of life of a task: the reader of its origin may serve others first but reports work; once the table is here, any piece counts.
    pub fn signs_of(self: &Arc<Self>, task: TaskId) -> IsAlive {
        let (engine, mut seen) = (self.clone(), (0, 0));
        Box::new(move || {
            let running = engine.openings.running(task);
            let fetched = engine.store.layer(task).map_or(0, |task| task.readable().count());
            let now = running.map_or((0, fetched), |progress| {
                let progress = progress.borrow();
                (progress.signs, progress.staged_chunks)
            });
            std::mem::replace(&mut seen, now) != now
        })
    }
}
