//! Reads a layer's blob for containerd's content store.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_store::{Destination, Reservation};
use d7y_types::{FileRef, LayerRef, registry_host};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Files;
use super::sent::SentFile;
use crate::access::cached::Cached;
use crate::access::user::Requester;
use crate::failure::{OpenFailure, chain, internal, of_origin, unavailable};
use crate::metrics::Source;
use crate::origin::blob_of;
use crate::origin::body::{BlobParts, Stream};
use crate::stored;

/// The wait for a blob's first bytes, during which a failure can still be reported with its cause. Clients wait for a minute.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(30);

impl Files {
    /// Starts to read a layer's blob, and has `send` pass it on in the background. The digest is for the receiver to check.
    /// Nothing is downloaded if the blob does not fit into `destination`.
    pub async fn send_blob<F>(
        self: &Arc<Self>,
        layer: LayerRef,
        destination: Option<Destination>,
        send: impl FnOnce(BlobParts) -> F,
    ) -> Result<(), OpenFailure>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let reservation = match destination {
            Some(destination) => self.reserve_at(destination, &layer).await?,
            None => Reservation::default(),
        };
        let blob = Box::pin(self.blob(layer.clone())).await?;
        let mut blob = blob.inspect_ok(move |part| reservation.spend(part.len() as u64)).fuse();
        let first = tokio::time::timeout(FIRST_BYTES_TIMEOUT, blob.next()).await.unwrap_or(None);
        if let Some(Err(error)) = &first {
            return Err(unavailable(chain(error)));
        }
        let (this, sending) = (self.clone(), send(stream::iter(first).chain(blob).boxed()));
        self.parts.tasks.background("give a whole blob", async move {
            let _under_way = this.parts.tasks.shutdown().delay_stop();
            let sent = sending.await;
            this.store.is_done_with(FileRef::of_blob(&layer).task());
            if let Err(error) = sent {
                tracing::warn!(layer = %layer.digest, error = chain(&error), "failed to send a layer's blob to a local client");
            }
        });
        Ok(())
    }

    async fn reserve_at(&self, to: Destination, layer: &LayerRef) -> Result<Reservation, OpenFailure> {
        let (store, task, size) = (self.store.clone(), FileRef::of_blob(layer).task(), layer.size);
        let reserved = tokio::task::spawn_blocking(move || store.budget().reserve_at(to, task, size)).await;
        reserved.map_err(internal)?.ok_or_else(|| {
            let (size, kept) = (size.div_ceil(1 << 20), to.keep_free_bytes >> 20);
            let problem = format!(
                "containerd's disk has no space for a blob of {size} MiB, because {kept} MiB must stay free after all downloads \
                 in progress; free some space"
            );
            unavailable(problem)
        })
    }

    /// A layer's blob as it is: of the cluster where this node may have that, else of its registry. The digest is for the caller to check.
    async fn blob(self: &Arc<Self>, layer: LayerRef) -> Result<BlobParts, OpenFailure> {
        let layer = self.as_opened(layer);
        if !self.may_share(&layer).await {
            return self.blob_of_registry(&layer).await;
        }
        let this = self.clone();
        let later = async move {
            this.blob_of_cluster(&layer).await.map_err(|failure| io::Error::other(failure.message))
        };
        Ok(stream::once(later).try_flatten().boxed())
    }

    /// A blob from peers passes through the cache. If the disk has no space for that second copy, the registry is tried first.
    async fn blob_of_cluster(self: &Arc<Self>, layer: &LayerRef) -> Result<BlobParts, OpenFailure> {
        let (store, task, size) = (self.store.clone(), FileRef::of_blob(layer).task(), layer.size);
        let reservation = match self.opener.is_here_or_coming(task) {
            true => Some(Reservation::default()),
            false => tokio::task::spawn_blocking(move || store.budget().reserve_blob_copy(task, size))
                .await
                .map_err(internal)?,
        };
        let registry_failure = match reservation {
            Some(_) => None,
            None => match self.blob_of_registry(layer).await {
                Ok(parts) => return Ok(parts),
                Err(failure) => Some(failure),
            },
        };
        match (self.whole_blob(layer).await, registry_failure) {
            (Some(blob), _) => Ok(blob.parts()),
            (None, Some(failure)) => Err(failure),
            (None, None) => self.blob_of_registry(layer).await,
        }
    }

    /// The same blob with its registry spelled as when the layer was opened. containerd's labels omit the port, and a peer that kept the
    /// blob under the other spelling would first have to ask the registry for it.
    fn as_opened(&self, layer: LayerRef) -> LayerRef {
        let opened = self.store.task(layer.task()).and_then(|here| blob_of(here.reference()));
        let is_same = |opened: &LayerRef| {
            opened.repository == layer.repository && opened.registry == registry_host(&layer.registry)
        };
        match opened.filter(is_same) {
            Some(LayerRef { registry, .. }) => LayerRef { registry, ..layer },
            None => layer,
        }
    }

    async fn blob_of_registry(&self, layer: &LayerRef) -> Result<BlobParts, OpenFailure> {
        let blob = self.parts.origin.open_blob(layer, 0).await.map_err(|error| of_origin(&error))?;
        let (metrics, task) = (self.parts.metrics.clone(), layer.task());
        let count = move |part: &Bytes| metrics.received_of(task, Source::origin, part.len() as u64);
        Ok(Stream::from(blob).parts().inspect_ok(count).boxed())
    }

    /// True when a layer's blob may be had as a file of the cluster under this name: a copy may be here, or come, by somebody else's login.
    async fn may_share(self: &Arc<Self>, layer: &LayerRef) -> bool {
        if !self.opener.shares_blob_of(layer) {
            return false;
        }
        // Of other formats the task does not show that anybody has had the blob.
        match self.store.task(layer.task()).filter(|_| layer.format.is_tar()) {
            Some(here) => {
                self.access.admit_cached(Cached::Stored(&here), &layer.into(), Requester::Owner).await.is_ok()
            }
            None if self.access.asks_for_tickets() => {
                self.parts.origin.gives_first_byte(layer).await.unwrap_or(false)
            }
            None => true,
        }
    }

    /// The blob as a file of the cluster, once all of it is here and has its digest.
    async fn whole_blob(self: &Arc<Self>, layer: &LayerRef) -> Option<Stream> {
        let mut parts = self.opener.parts_of(layer).await?.parts();
        let mut read = SentFile::new(self, FileRef::of_blob(layer).task(), layer.digest, layer.size);
        while let Some(part) = parts.next().await {
            if !read.admits(&part.ok()?).await.ok()? {
                tracing::warn!(layer = %layer.digest, "the blob from peers does not match its digest; downloading it from the registry");
                stored::discard(&self.store, self.store.task(FileRef::of_blob(layer).task())).await;
                return None;
            }
        }
        self.opener.parts_of(layer).await
    }
}
