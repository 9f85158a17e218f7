//! The layers of lazy images as blobs in containerd's content store, which is where everything that takes an image elsewhere reads them
//! (`docs/adr/0027`).
//!
//! The peer gives a blob, containerd checks its digest, and the image's manifest keeps it from containerd's collector. Nothing is noted
//! on disk: a fetch that was cut off is made again. [`Blobs`] fetches one image's blobs, `BlobKeeper` does so for every image, and `LinkedBlobs`
//! for a blob that is read through its link.

mod keeper;
mod linked;

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::{Image as Named, ListImagesRequest};
use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::Reason;
use d7y_types::{LayerRef, Sha256Digest, registry_host};
use futures_util::future::OptionFuture;
use futures_util::{StreamExt, stream};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::containerd::content_disk::ContentDisk;
use crate::containerd::differ::{Differ, Lease};
use crate::error::UnpackError;
use crate::meta::Store;
use crate::resolve::{
    ContainerdContent, ContentError, Image, Resolver, SOURCE_LABEL, Unresolved, in_namespace,
};
pub(crate) use keeper::{AwaitedBlobs, BlobKeeper};
pub(crate) use linked::LinkedBlobs;

/// Layers of one image at once, as containerd's own pull has it.
const AT_ONCE: usize = 3;
/// For the peer to say whether it gives a blob; it may have to ask the registry.
pub(crate) const ANSWER: Duration = Duration::from_secs(60);
/// The deadline of one call to the peer. The peer keeps opening a layer for as long as a call waits for it.
const PEER_DEADLINE: Duration = Duration::from_secs(5);
/// The free space that a blob leaves on containerd's disk if a user waits for it.
const KEEP_FREE_BYTES: u64 = 64 << 20;
/// A manifest keeps the blob that a label of this name and the layer's number names.
pub(crate) const LAYER_LABEL: &str = "containerd.io/gc.ref.content.l.";

#[derive(Debug, thiserror::Error)]
pub enum BlobsError {
    #[error(
        "containerd has no image {name} in the namespace {namespace}; choose another namespace with --namespace"
    )]
    NoImage { namespace: String, name: String },
    #[error("failed to list containerd's images; check containerd.socket")]
    Containerd(#[from] Status),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    #[error("failed to fetch layer {layer}")]
    Layer { layer: Sha256Digest, source: Box<UnpackError> },
}

impl BlobsError {
    fn of_layer(layer: &LayerRef, source: impl Into<UnpackError>) -> Self {
        Self::Layer { layer: layer.digest, source: Box::new(source.into()) }
    }
}

/// A layer that containerd lacks, and its position in its image.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    image: &'a Image,
    number: usize,
    layer: &'a LayerRef,
}

pub struct Blobs {
    differ: Differ,
    resolver: Resolver,
    peer: LocalClient,
    keep_free_bytes: u64,
}

impl Blobs {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: &Path, peer: LocalClient) -> Self {
        let resolver = Resolver::new(Arc::new(ContainerdContent::new(socket.into())));
        Self { differ: Differ::new(socket.into()), resolver, peer, keep_free_bytes: KEEP_FREE_BYTES }
    }

    /// Fetches the layers that containerd lacks of an image, and says which those were. `names` are its spellings, the likeliest first.
    /// Once `cancelled` fires, it releases its leases and returns, and the result says nothing about the layers.
    pub async fn fetch(
        &self,
        namespace: &str,
        names: &[String],
        cancelled: &CancellationToken,
    ) -> Result<Vec<LayerRef>, BlobsError> {
        let images = self.images(namespace).await?;
        match names.iter().find_map(|name| images.iter().find(|image| image.name == *name)) {
            Some(image) => self.complete(namespace, image, cancelled).await,
            None => {
                let name = names.first().cloned().unwrap_or_default();
                Err(BlobsError::NoImage { namespace: namespace.into(), name })
            }
        }
    }

    async fn images(&self, namespace: &str) -> Result<Vec<Named>, BlobsError> {
        let list = in_namespace(namespace, ListImagesRequest::default())?;
        Ok(ImagesClient::new(self.differ.channel()).list(list).await?.into_inner().images)
    }

    /// The unpacked platforms of an image that lack blobs, with those layers only.
    async fn lacking(
        &self,
        namespace: &str,
        named: &Named,
        lazy: &HashMap<Sha256Digest, LayerRef>,
    ) -> Result<Vec<Image>, BlobsError> {
        // Of another digest than SHA-256 nothing is lazy.
        match named.target.as_ref().map(|target| target.digest.parse()) {
            Some(Ok(target)) => Ok(self.resolver.lacking(namespace, &named.name, target, lazy).await?),
            _ => Ok(Vec::new()),
        }
    }

    async fn complete(
        &self,
        namespace: &str,
        named: &Named,
        cancelled: &CancellationToken,
    ) -> Result<Vec<LayerRef>, BlobsError> {
        let mut fetched = Vec::new();
        for image in &self.lacking(namespace, named, &HashMap::new()).await? {
            let lacking = image.layers.iter().enumerate().filter_map(|(n, layer)| Some((n, layer.as_ref()?)));
            let fetch = |(number, layer)| async move {
                let wanted = Wanted { image, number, layer };
                let id = format!("d7y-{:x}", RandomState::new().hash_one(wanted.layer.digest));
                let lease = Lease { namespace, id };
                self.fetch_layer(&lease, wanted, cancelled).await.map(|()| wanted.layer.clone())
            };
            let fetches: Vec<_> = lacking.map(fetch).collect();
            // To their ends: one that is dropped would leave its lease.
            let outcomes: Vec<_> = stream::iter(fetches).buffered(AT_ONCE).collect().await;
            fetched.extend(outcomes.into_iter().collect::<Result<Vec<_>, _>>()?);
        }
        Ok(fetched)
    }

    /// From the first of the image's sources that gives it. The failure is that of the best one.
    async fn fetch_layer(
        &self,
        lease: &Lease<'_>,
        wanted: Wanted<'_>,
        cancelled: &CancellationToken,
    ) -> Result<(), BlobsError> {
        let Wanted { image, number, layer } = wanted;
        self.differ.begin(lease).await.map_err(|status| BlobsError::of_layer(layer, status))?;
        let storing = async {
            let mut failure = None;
            for source in &image.sources {
                match self.store(lease, image.manifest, number, &source.of(layer)).await {
                    // Another source would not help a disk that is short.
                    ended @ (Ok(()) | Err(UnpackError::DiskShort)) => return ended,
                    Err(error) => drop(failure.get_or_insert(error)),
                }
            }
            failure.map_or(Ok(()), Err)
        };
        let stored = cancelled.run_until_cancelled(storing).await.unwrap_or(Ok(()));
        // Otherwise it ends by itself.
        let _ = self.differ.end(lease).await;
        stored.map_err(|error| BlobsError::of_layer(layer, error))
    }

    async fn store(
        &self,
        lease: &Lease<'_>,
        manifest: Sha256Digest,
        number: usize,
        layer: &LayerRef,
    ) -> Result<(), UnpackError> {
        // A pull with `discard_unpacked_layers` has left it out.
        let keeps = (format!("{LAYER_LABEL}{number}"), layer.digest.to_string());
        self.differ.label(lease, manifest, HashMap::from([keeps])).await?;
        if self.differ.has(lease, layer.digest).await? && !self.differ.links().has(layer.digest).await {
            return Ok(());
        }
        let (blob, disk) = self.download(layer).await?;
        self.differ.store(lease, layer, blob, disk.as_ref()).await?;
        // A push to the same registry links the blob by it.
        let source = format!("{SOURCE_LABEL}{}", registry_host(&layer.registry));
        Ok(self
            .differ
            .label(lease, layer.digest, HashMap::from([(source, layer.repository.clone())]))
            .await?)
    }

    /// Begins a blob's download, if it fits on containerd's disk.
    async fn download(&self, layer: &LayerRef) -> Result<(UnixStream, Option<ContentDisk>), UnpackError> {
        // A content store that is a plugin has no directory.
        let directory = self.differ.links().store().path().await.ok();
        let disk = directory.map(|directory| ContentDisk::new(directory, self.keep_free_bytes));
        let destination = OptionFuture::from(disk.as_ref().map(ContentDisk::measure)).await.flatten();
        Ok((self.peer.read_blob_for(layer, destination, ANSWER).await?, disk))
    }

    /// Waits for a layer's index. The peer that builds it keeps the blob, so an earlier request could cost the registry a second download.
    async fn wait_for_index(&self, layer: &LayerRef, store: &Store) -> Result<(), ClientError> {
        if !layer.format.proves_diff_id() || store.lazy_layer(layer.task()).is_none() {
            return Ok(());
        }
        loop {
            match self.peer.open_layer(layer, PEER_DEADLINE).await {
                Err(ClientError::Refused { reason: Reason::Deadline, .. }) => {}
                // containerd will unpack such a layer from its blob.
                Err(error) if error.reason() == Reason::NotTaken => return Ok(()),
                opened => return opened.map(drop),
            }
        }
    }
}

/// The lazy layers by the digests of their blobs.
fn lazy_layers(store: &Store) -> HashMap<Sha256Digest, LayerRef> {
    store.tasks().into_iter().filter_map(|task| store.lazy_layer(task)).map(|it| (it.digest, it)).collect()
}

/// Opens a blob in containerd's content store. Fails for a link.
pub(super) async fn open_blob(differ: &Differ, blob: Sha256Digest) -> io::Result<File> {
    let path = differ.links().store().path().await.map_err(io::Error::other)?.join(blob.to_hex());
    let mut options = tokio::fs::File::options();
    options.read(true).custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    Ok(options.open(path).await?.into_std().await)
}
