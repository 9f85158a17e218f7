//! Starts the prefetch into the page cache for a container, with the access trace that the peer has for its image.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Sha256Digest;
use tokio::sync::oneshot;

use super::Prefetcher;
use crate::layers::{ChainLayer, page_cache};
use crate::meta::{Snapshot, as_mounted};

/// The deadline of the request for the trace.
const TRACE_DEADLINE: Duration = Duration::from_secs(1);
/// Images that are prefetched at once. Each has a process, and the list of its files in memory.
const MAX_AT_ONCE: usize = 4;
/// A shorter trace, such as that of a pause container, is not worth a process.
const MIN_CHUNKS: u64 = 32;
/// The time after a prefetch in which further containers of the image find its pages without one.
const STAYS_CACHED: Duration = Duration::from_secs(2);

impl Prefetcher {
    /// `lowers` are the mounts on which the container stands. The prefetch ends when its snapshot is removed.
    pub fn warm_page_cache(self: &Arc<Self>, container: Arc<Snapshot>, lowers: Vec<PathBuf>) {
        let Ok(chain) = self.parts.store.parents(&container.parent) else { return };
        let Some(manifest) = as_mounted(&chain).into_iter().flatten().next().map(|top| top.manifest) else {
            return;
        };
        let mut warming = self.warming.lock();
        if warming.len() >= MAX_AT_ONCE || !warming.insert(manifest) {
            return;
        }
        let this = Arc::clone(self);
        self.parts.tasks.background("page cache", async move {
            this.warm(container, manifest, this.parts.snapshots.chain_layers(&chain), lowers).await;
            this.warming.lock().remove(&manifest);
        });
    }

    async fn warm(
        &self,
        container: Arc<Snapshot>,
        manifest: Sha256Digest,
        chain: Vec<ChainLayer>,
        lowers: Vec<PathBuf>,
    ) {
        let Ok(trace) = self.parts.peer.trace(manifest, TRACE_DEADLINE).await else { return };
        self.parts.starting.expect(manifest, Duration::from_millis(trace.start_ms.into()));
        if trace.runs.iter().map(|run| u64::from(run.chunks)).sum::<u64>() < MIN_CHUNKS {
            return;
        }
        let has_fuse_files = lowers.iter().any(|lower| lower.starts_with(self.parts.place.fuse()));
        let upper = has_fuse_files.then(|| self.parts.place.upper(container.id));
        let (layers, store, (done, ended)) =
            (Arc::clone(&self.parts.layers), Arc::downgrade(&self.parts.store), oneshot::channel());
        let work = move || {
            let mounted = layers.read_exactly(&chain, &lowers);
            drop(layers);
            let exists = || store.upgrade().is_some_and(|store| store.get(&container.name).is_ok());
            drop(done.send(page_cache::prefetch(&mounted, &trace.runs, upper, exists)))
        };
        // Not on the blocking pool, for which a stopping snapshotter would wait while the child waits for its successor.
        let _ = std::thread::Builder::new().name("page cache".into()).spawn(work);
        match ended.await {
            Ok(Ok(bytes)) => {
                tracing::debug!(%manifest, bytes, "read an image's access trace into the page cache")
            }
            Ok(Err(error)) => {
                tracing::info!(%manifest, %error, "failed to read an image into the page cache")
            }
            Err(_) => {}
        }
        tokio::time::sleep(STAYS_CACHED).await;
    }
}
