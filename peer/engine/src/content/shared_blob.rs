//! A layer's blob from other peers, for a node that does not believe their index of it, and for containerd.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use d7y_peer_core::policy::{COPIED_PART, SHARED_FROM_BYTES, SHARED_PART};
use d7y_store::Layer;
use d7y_types::{ByteRange, Content, FailureCode, FileRef, LayerRef, Sha256Digest, TaskId, registry_host};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use sha2::{Digest, Sha256};

use crate::content::body::Stream;
use crate::content::{IsAlive, Parts, blob_of};
use crate::entry::Engine;
use crate::failure::{OpenFailure, of_origin};
use crate::inherited::Inheritance;
use crate::metrics::Source;
use crate::openings::{self, Reporter, WORKING_EVERY};
use crate::reader;

type BlobParts = BoxStream<'static, io::Result<Bytes>>;

/// True for a layer that is read whole, and that containerd pulls and unpacks itself when d7y fails to open it.
pub fn containerd_can_pull(content: &Content) -> bool {
    matches!(content, Content::Layer(layer) if layer.format.is_tar() && !layer.format.is_seekable())
}

impl Engine {
    /// Marks a layer as read in the place of a seed, so that this node downloads its blob for all peers.
    pub(crate) fn inherit(&self, content: &Content, is_trial: bool) -> Option<Inheritance<'_>> {
        let Content::Layer(layer) = content else { return None };
        Some(self.openings.inherited().add(layer.task(), FileRef::of_blob(layer).task(), is_trial))
    }

    /// The registry's failure for the blob of an inherited layer. Reading the same bytes as a layer would only repeat it.
    pub(crate) fn failure_of_inherited_blob(&self, content: &Content) -> Option<OpenFailure> {
        let Content::Layer(layer) = content else { return None };
        let blob = FileRef::of_blob(layer).task();
        let failure = self.openings.failure(blob)?;
        // A full disk has the same code, but shows only after the first bytes.
        let is_unreachable =
            failure.code == FailureCode::Unavailable && !self.openings.running(blob)?.borrow().supplied;
        let is_of_registry = failure.passing
            || is_unreachable
            || matches!(failure.code, FailureCode::BadReply | FailureCode::NotFound);
        (is_of_registry && self.openings.inherited().has_layer(content.task())).then_some(failure)
    }

    /// Has a layer's blob as a file of the cluster, which one peer reads from the registry for all, and makes the layer's table of it: for those
    /// who do not believe each other's. The layer's digest proves what comes. Nothing where that is not worth it or fails.
    pub async fn read_shared(self: &Arc<Self>, content: &Content, reporter: &Reporter) -> Option<Arc<Layer>> {
        let Content::Layer(layer) = content else { return None };
        // Its table is quickly made, and the same everywhere.
        if layer.format.is_seekable() || !self.is_worth_sharing(layer) {
            return None;
        }
        let reading = async {
            let _slot = self.slots.shared.acquire(&layer.registry, &layer.repository).await;
            let blob = Content::File(FileRef::of_blob(layer));
            let parts = self.parts_of(layer).await?;
            let failure = match self.origin_reads.read_copy(layer, reporter, Stream::Peers(parts)).await {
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
            tracing::warn!(layer = %layer.digest, error, "cannot use the layer's blob from peers; downloading it from the registry");
            if failure.code == FailureCode::BadReply {
                self.drop_blob(blob.task()).await;
            }
            None
        };
        reporter.while_working(reading).await
    }

    /// A layer's blob as it is: of the cluster where this node may have that, else of its registry. The digest is for the caller to check.
    pub async fn blob(self: &Arc<Self>, layer: LayerRef) -> Result<BlobParts, OpenFailure> {
        let layer = self.as_opened(layer);
        if !self.may_share(&layer).await {
            return self.blob_of_registry(&layer).await;
        }
        let this = self.clone();
        let later = async move {
            match this.whole_blob(&layer).await {
                Some(parts) => Ok(Stream::Peers(parts).parts()),
                None => {
                    this.blob_of_registry(&layer).await.map_err(|failure| io::Error::other(failure.message))
                }
            }
        };
        Ok(stream::once(later).try_flatten().boxed())
    }

    /// The same blob with its registry spelled as when the layer was opened. containerd's labels omit the port, and a peer that kept the
    /// blob under the other spelling would first have to ask the registry for it.
    fn as_opened(&self, layer: LayerRef) -> LayerRef {
        let opened = self.store.layer(layer.task()).and_then(|here| blob_of(here.reference()));
        let is_same = |opened: &LayerRef| {
            opened.repository == layer.repository && opened.registry == registry_host(&layer.registry)
        };
        match opened.filter(is_same) {
            Some(LayerRef { registry, .. }) => LayerRef { registry, ..layer },
            None => layer,
        }
    }

    async fn blob_of_registry(&self, layer: &LayerRef) -> Result<BlobParts, OpenFailure> {
        let blob = self.origin_reads.origin.open_blob(layer, 0).await.map_err(|error| of_origin(&error))?;
        let (metrics, task) = (self.metrics.clone(), layer.task());
        let count = move |part: &Bytes| {
            metrics.received(Source::origin, part.len() as u64);
            metrics.tally.received(task, Source::origin, part.len() as u64);
        };
        Ok(Stream::from(blob).parts().inspect_ok(count).boxed())
    }

    /// True when a layer's blob may be had as a file of the cluster under this name: a copy may be here, or come, by somebody else's login.
    async fn may_share(self: &Arc<Self>, layer: &LayerRef) -> bool {
        // The seed would get the same bad replies again for the blob.
        let failure = self.openings.failure(layer.task());
        if !(self.keeps_blob_of(layer) || self.is_worth_sharing(layer))
            || failure.is_some_and(|it| it.code == FailureCode::BadReply)
        {
            return false;
        }
        // Of other formats the task does not show that anybody has had the blob.
        match self.store.layer(layer.task()).filter(|_| layer.format.is_tar()) {
            Some(here) => self.admit_layer(&here, &layer.into()).await.is_ok(),
            None if self.access.asks_for_tickets => {
                self.origin_reads.origin.gives_first_byte(layer).await.unwrap_or(false)
            }
            None => true,
        }
    }

    /// The blob as a file of the cluster, once all of it is here and has its digest.
    async fn whole_blob(self: &Arc<Self>, layer: &LayerRef) -> Option<Parts> {
        let (mut parts, mut hash) = (Stream::Peers(self.parts_of(layer).await?).parts(), Sha256::new());
        while let Some(part) = parts.next().await {
            let part = part.ok()?;
            hash = tokio::task::spawn_blocking(move || hash.chain_update(part)).await.ok()?;
        }
        if Sha256Digest(hash.finalize().into()) != layer.digest {
            tracing::warn!(layer = %layer.digest, "the blob from peers does not match its digest; downloading it from the registry");
            self.drop_blob(FileRef::of_blob(layer).task()).await;
            return None;
        }
        self.parts_of(layer).await
    }

    /// It lies on this disk beside the layer.
    fn is_worth_sharing(&self, layer: &LayerRef) -> bool {
        (SHARED_FROM_BYTES..=self.store.usage().limit_bytes / SHARED_PART).contains(&layer.size)
    }

    /// True when a node has said that it will request the blob, and the blob fits into this store beside its layer.
    pub(super) fn keeps_blob_of(&self, layer: &LayerRef) -> bool {
        self.upstream.wanted_blobs.has(layer.task())
            && layer.size <= self.store.usage().limit_bytes / COPIED_PART
    }

    async fn parts_of(self: &Arc<Self>, layer: &LayerRef) -> Option<Parts> {
        let blob = Content::File(FileRef::of_blob(layer));
        let signs = self.signs_of(blob.task());
        Parts::begin(reader::bytes(self.clone(), blob, ByteRange::new(0, layer.size)), layer.size, signs)
            .await
    }

    /// Nobody else is to have it from here.
    async fn drop_blob(&self, task: TaskId) {
        if let Some(bad) = self.store.layer(task) {
            let store = self.store.clone();
            let _ = tokio::task::spawn_blocking(move || store.drop_damaged(&bad)).await;
        }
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
