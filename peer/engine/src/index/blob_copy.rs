//! Keeps a layer's blob while the layer is indexed, for nodes that give the blob to containerd (`docs/adr/0027`).
//!
//! Chunks cannot be turned back into the registry's gzip, so without this copy the registry would send the layer twice. The copy is an ordinary
//! file of the cluster. If it fails, the first request for the blob reads the registry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use d7y_proto::scheduler::inventory::State;
use d7y_types::{Content, FileRef};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::Opener;
use super::openings::Join;
use crate::failure::passing;
use crate::origin::BlobCopy;
use crate::origin::body::Stream;
use crate::origin::names::Asker;
use crate::progress::Outcome;

/// Parts of the registry's response that may wait for the copy. With more, the download waits too.
const WAITING_PARTS: usize = 32;

impl Opener {
    /// Notes that this host's runtime will request a layer's blob.
    pub fn want_blob(&self, layer: &Content) {
        self.has_runtime_wanted_blob.store(true, Ordering::Relaxed);
        self.keep_blob(layer);
    }

    pub fn has_runtime_wanted_blob(&self) -> bool {
        self.has_runtime_wanted_blob.load(Ordering::Relaxed)
    }

    /// Notes that a preheat fetches a layer's blob too, perhaps through another seed. The peer that must build the layer then reads that
    /// blob as a file of the cluster, so that the registry sends it once, whichever of the two is requested first.
    pub fn build_from_blob(&self, layer: &Content) {
        if !layer.is_verbatim() {
            self.upstream.built_from_blobs.add(layer.task());
            self.keep_blob(layer);
        }
    }

    /// Notes that a layer's blob will be requested. It has an effect only before the layer's download begins.
    pub(crate) fn keep_blob(&self, layer: &Content) {
        if self.parts.config.background {
            self.upstream.wanted_blobs.add(layer.task());
        }
    }

    /// The same for a preheat, which no snapshotter has announced. The blob is kept if any was wanted since this peer's start, because
    /// clusters that only run pods want none.
    pub fn expect_blob(&self, layer: &Content) {
        if !layer.is_verbatim() && !self.upstream.wanted_blobs.is_empty() {
            self.keep_blob(layer);
        }
    }

    /// Returns the channel for a copy of the layer's download, if its blob is wanted.
    pub(super) fn begin_blob_copy(self: &Arc<Self>, content: &Content) -> Option<BlobCopy> {
        let Content::Layer(layer) = content else { return None };
        if !self.keeps_blob_of(layer) {
            return None;
        }
        let ((parts, received), is_verified) = (mpsc::channel(WAITING_PARTS), Arc::<AtomicBool>::default());
        let copying = self.clone().copy_blob(FileRef::of_blob(layer), received, is_verified.clone());
        self.parts.tasks.background("copy a blob", copying);
        Some(BlobCopy { parts, is_verified })
    }

    async fn copy_blob(
        self: Arc<Self>,
        file: FileRef,
        mut parts: mpsc::Receiver<Bytes>,
        is_verified: Arc<AtomicBool>,
    ) {
        // Nothing comes if the registry fails, or has a published index.
        let Some(first) = parts.recv().await else { return };
        let (task, content, size) =
            (file.task(), Content::from(file.clone()), file.version.bytes.unwrap_or(0));
        let store = self.store.clone();
        let reserve =
            move || if store.has(task) { None } else { store.budget().reserve_blob_copy(task, size) };
        let Ok(Some(_reservation)) = tokio::task::spawn_blocking(reserve).await else { return };
        let Ok(Join::Lead(_, reporter)) = self.openings.join(&content, Asker::Command) else { return };
        self.parts.cluster.announce(task, State::Ingesting);
        let rest = stream::poll_fn(move |context| parts.poll_recv(context));
        let copy = Stream::local(stream::iter([first]).chain(rest).map(Ok).boxed(), size);
        let storing = self.origin_reads.store_copy(&file, copy, is_verified, &reporter);
        let outcome = match reporter.while_working(storing).await {
            Ok(ready) => {
                self.access.classify_read(&ready, &content).await;
                self.downloader.announce(&ready);
                Outcome::Ready(ready)
            }
            Err(failure) => {
                tracing::debug!(%task, error = failure.message, "failed to keep a copy of a layer's blob");
                self.parts.cluster.announce(task, State::None);
                reporter.let_go().await;
                Outcome::Failed(passing("the copy of the blob was interrupted; try again"))
            }
        };
        self.openings.end(task, &reporter, outcome);
    }
}
