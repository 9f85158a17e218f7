//! Builds a layer's index from its blob, for a node that does not trust the index of other peers.

use std::sync::Arc;

use d7y_peer_core::policy::{COPIED_PART, PREHEATED_BLOB_PART, SHARED_FROM_BYTES, SHARED_PART};
use d7y_store::StoredTask;
use d7y_types::{ByteRange, Content, FailureCode, FileRef, LayerRef};

use super::Opener;
use super::inherited::Inheritance;
use crate::failure::OpenFailure;
use crate::origin::body::Stream;
use crate::progress::reporter::Reporter;
use crate::progress::{self, WORKING_EVERY};
use crate::read::reader::Sources;
use crate::stored;

impl Opener {
    /// Marks a layer as read in the place of a seed, so that this node downloads its blob for all peers.
    pub(super) fn inherit(&self, content: &Content, is_trial: bool) -> Option<Inheritance<'_>> {
        let Content::Layer(layer) = content else { return None };
        // Other nodes take the index itself from a node that has the cluster's key. A configured key is probably shared too.
        let trust = &self.origin_reads.trust;
        if trust.signs_for_cluster() || (!is_trial && !trust.has_own_key()) {
            return None;
        }
        Some(self.openings.inherited.add(layer.task(), FileRef::of_blob(layer).task(), is_trial))
    }

    /// The registry's failure for the blob of an inherited layer. Reading the same bytes as a layer would only repeat it.
    pub(super) fn failure_of_inherited_blob(&self, content: &Content) -> Option<OpenFailure> {
        let Content::Layer(layer) = content else { return None };
        let blob = FileRef::of_blob(layer).task();
        let failure = self.openings.failure(blob)?;
        // A full disk has the same code, but shows only after the first bytes.
        let is_unreachable =
            failure.code == FailureCode::Unavailable && !self.openings.running(blob)?.borrow().supplied;
        let is_of_registry = failure.passing
            || is_unreachable
            || matches!(failure.code, FailureCode::BadReply | FailureCode::NotFound);
        (is_of_registry && self.openings.inherited.has_layer(content.task())).then_some(failure)
    }

    /// Has a layer's blob as a file of the cluster, which one peer reads from the registry for all, and makes the layer's table of it: for those
    /// who do not believe each other's. The layer's digest proves what comes. Nothing where that is not worth it or fails.
    pub(super) async fn read_shared(
        self: &Arc<Self>,
        content: &Content,
        reporter: &Reporter,
    ) -> Option<Arc<StoredTask>> {
        let Content::Layer(layer) = content else { return None };
        let is_preheated = self.upstream.built_from_blobs.has(layer.task())
            && layer.size <= self.store.usage().limit_bytes / PREHEATED_BLOB_PART;
        // Its table is quickly made, and the same everywhere.
        if layer.format.is_seekable() || !(is_preheated || self.is_worth_sharing(layer)) {
            return None;
        }
        let reading = async {
            let _slot = self.origin_reads.slots.shared.acquire(&layer.registry, &layer.repository).await;
            let blob = Content::File(FileRef::of_blob(layer));
            let parts = self.parts_of(layer).await?;
            let failure = match self.origin_reads.read_copy(layer, reporter, parts).await {
                Ok(ready) => {
                    if self.is_public_blob(&blob).await {
                        self.access.mark_public(&ready).await;
                    }
                    if !is_preheated {
                        self.store.is_done_with(blob.task());
                    }
                    return Some(ready);
                }
                Err(failure) => failure,
            };
            let error = failure.message;
            tracing::warn!(layer = %layer.digest, error, "cannot use the layer's blob from peers; downloading it from the registry");
            if failure.code == FailureCode::BadReply {
                stored::discard(&self.store, self.store.task(blob.task())).await;
            }
            None
        };
        reporter.while_working(reading).await
    }

    /// True when the layer's blob is to be read as a file of the cluster.
    pub(crate) fn shares_blob_of(&self, layer: &LayerRef) -> bool {
        // The seed would get the same bad replies again for the blob.
        let is_bad = self.openings.failure(layer.task()).is_some_and(|it| it.code == FailureCode::BadReply);
        (self.keeps_blob_of(layer) || self.is_worth_sharing(layer)) && !is_bad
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

    pub(crate) async fn parts_of(self: &Arc<Self>, layer: &LayerRef) -> Option<Stream> {
        let blob = Content::File(FileRef::of_blob(layer));
        let signs = self.signs_of(blob.task());
        let parts =
            Sources::new(&self.store, &self.parts.rates, self).bytes(blob, ByteRange::new(0, layer.size));
        Stream::from_peers(parts, layer.size, signs).await
    }

    /// True when a blob that was just read to its end is known to need no ticket. Its index comes a moment after its last piece.
    async fn is_public_blob(&self, blob: &Content) -> bool {
        if let Some(progress) = self.openings.running(blob.task()) {
            let _ = tokio::time::timeout(WORKING_EVERY, progress::outcome(progress)).await;
        }
        self.access.was_anonymous(blob) && self.store.task(blob.task()).is_some_and(|blob| blob.is_public())
    }
}
