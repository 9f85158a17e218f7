//! The layers of lazy images as blobs in containerd's content store, which is where everything that takes an image elsewhere reads them
//! (`docs/adr/0027`).
//!
//! The peer gives a blob, containerd checks its digest, and the image's manifest keeps it from containerd's collector. Nothing is noted
//! on disk: a fetch that was cut off is made again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::events_client::EventsClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::{
    Image as Named, Info, ListImagesRequest, SubscribeRequest, UpdateRequest,
};
use d7y_chassis::Backoff;
use d7y_peer_client::LocalClient;
use d7y_types::{LayerRef, Sha256Digest, registry_host};
use futures_util::{StreamExt, stream};
use lru::LruCache;
use prost_types::FieldMask;
use tokio::sync::Notify;
use tonic::Status;
use tonic::transport::Channel;

use crate::differ::{Differ, Lease};
use crate::error::UnpackError;
use crate::resolve::{
    ContainerdContent, ContentError, Image, Resolver, SOURCE_LABEL, Unresolved, containerd, in_namespace,
};
use crate::status::chain;

/// Layers of one image at once, as containerd's own pull has it.
const AT_ONCE: usize = 3;
/// For the peer to say whether it gives a blob; it may have to ask the registry.
const ANSWER: Duration = Duration::from_secs(60);
/// Between two looks at namespaces in which nothing has changed: what has failed is tried again.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// After a layer of an image has failed, doubling: each try may cost the registry a download.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_secs(6 * 3600);
/// Images whose failure is remembered.
const MAX_PAUSED: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
/// Before containerd is asked for its events again.
const RESUBSCRIBE: Duration = Duration::from_secs(5);
/// A manifest keeps the blob that a label of this name and the layer's number names.
const LAYER_LABEL: &str = "containerd.io/gc.ref.content.l.";

#[derive(Debug, thiserror::Error)]
pub enum BlobsError {
    #[error(
        "containerd has no image {name} in the namespace {namespace}; choose another namespace with --namespace"
    )]
    NoImage { namespace: String, name: String },
    #[error("failed to list containerd's images; check containerd.socket")]
    Containerd(#[source] Box<Status>),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
    #[error("failed to fetch layer {layer}")]
    Layer { layer: Sha256Digest, source: Box<UnpackError> },
}

pub struct Blobs {
    channel: Channel,
    differ: Differ,
    resolver: Resolver,
    peer: LocalClient,
}

impl Blobs {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: &Path, peer: LocalClient) -> Self {
        let resolver = Resolver::new(Arc::new(ContainerdContent::new(socket.into())));
        Self { channel: containerd(socket.into()), differ: Differ::new(socket.into()), resolver, peer }
    }

    /// Fetches the layers that containerd lacks of an image, and says which those were. `names` are its spellings, the likeliest first.
    pub async fn fetch(&self, namespace: &str, names: &[String]) -> Result<Vec<LayerRef>, BlobsError> {
        let images = self.images(namespace).await?;
        match names.iter().find_map(|name| images.iter().find(|image| image.name == *name)) {
            Some(image) => self.complete(namespace, image).await,
            None => {
                let name = names.first().cloned().unwrap_or_default();
                Err(BlobsError::NoImage { namespace: namespace.into(), name })
            }
        }
    }

    /// Does so for all images that are in these namespaces, or come there. Never ends.
    pub(crate) async fn keep(self, namespaces: Vec<String>) {
        let changed = Notify::new();
        let fetching = async {
            let mut pauses = Pauses(LruCache::new(MAX_PAUSED));
            loop {
                for namespace in &namespaces {
                    self.complete_all(namespace, &mut pauses).await;
                }
                let _ = tokio::time::timeout(LOOK_AGAIN, changed.notified()).await;
            }
        };
        let watching = async {
            loop {
                let ended = self.watch(&namespaces, &changed).await;
                tracing::debug!(?ended, "the stream of containerd's image events ended");
                tokio::time::sleep(RESUBSCRIBE).await;
                changed.notify_one();
            }
        };
        tokio::select! {
            () = fetching => {}
            () = watching => {}
        }
    }

    async fn watch(&self, namespaces: &[String], changed: &Notify) -> Result<(), Status> {
        let filters = namespaces.iter().map(|name| format!(r#"namespace=={name:?},topic~="^/images/""#));
        let subscribe = SubscribeRequest { filters: filters.collect() };
        let mut events = EventsClient::new(self.channel.clone()).subscribe(subscribe).await?.into_inner();
        while events.message().await?.is_some() {
            changed.notify_one();
        }
        Ok(())
    }

    async fn complete_all(&self, namespace: &str, pauses: &mut Pauses) {
        // Whoever runs containerd knows when it is down.
        for named in self.images(namespace).await.unwrap_or_default() {
            let image = &named.name;
            let Some(target) = &named.target else { continue };
            let key = (namespace.to_owned(), target.digest.clone());
            if pauses.holds_back(&key, Instant::now()) {
                continue;
            }
            let outcome = self.complete(namespace, &named).await;
            match &outcome {
                Ok(_) => pauses.end(&key),
                Err(BlobsError::Layer { .. }) => pauses.lengthen(key, Instant::now()),
                // Only containerd was asked.
                Err(_) => {}
            }
            match outcome {
                Ok(layers) if layers.is_empty() => {}
                Ok(layers) => {
                    tracing::info!(
                        namespace,
                        image,
                        layers = layers.len(),
                        "added an image's layers to containerd's content store"
                    )
                }
                Err(error) => {
                    tracing::warn!(
                        namespace,
                        image,
                        "failed to add an image's layers to containerd's content store: {}",
                        chain(&error)
                    )
                }
            }
        }
    }

    async fn images(&self, namespace: &str) -> Result<Vec<Named>, BlobsError> {
        let list = in_namespace(namespace, ListImagesRequest::default())?;
        let listed = ImagesClient::new(self.channel.clone()).list(list).await;
        Ok(listed.map_err(|status| BlobsError::Containerd(Box::new(status)))?.into_inner().images)
    }

    async fn complete(&self, namespace: &str, named: &Named) -> Result<Vec<LayerRef>, BlobsError> {
        let mut fetched = Vec::new();
        // Of another digest than SHA-256 nothing is lazy.
        let Some(Ok(target)) = named.target.as_ref().map(|target| target.digest.parse()) else {
            return Ok(fetched);
        };
        for image in self.resolver.lacking(namespace, &named.name, target).await? {
            let lacking = image.layers.iter().enumerate().filter_map(|(n, layer)| Some((n, layer.as_ref()?)));
            let fetches: Vec<_> =
                lacking.map(|(n, layer)| self.fetch_layer(namespace, &image, n, layer)).collect();
            // To their ends: one that is dropped would leave its lease.
            let outcomes: Vec<_> = stream::iter(fetches).buffered(AT_ONCE).collect().await;
            fetched.extend(outcomes.into_iter().collect::<Result<Vec<_>, _>>()?);
        }
        Ok(fetched)
    }

    /// From the first of the image's sources that gives it. The failure is that of the best one.
    async fn fetch_layer(
        &self,
        namespace: &str,
        image: &Image,
        number: usize,
        layer: &LayerRef,
    ) -> Result<LayerRef, BlobsError> {
        let lease = Lease { namespace, id: format!("d7y-{:x}", RandomState::new().hash_one(layer.digest)) };
        let failed = |source| BlobsError::Layer { layer: layer.digest, source: Box::new(source) };
        self.differ.begin(&lease).await.map_err(|status| failed(status.into()))?;
        let mut stored = self.store(&lease, image.manifest, number, layer).await;
        for source in image.sources.iter().skip(1) {
            if stored.is_err() && self.store(&lease, image.manifest, number, &source.of(layer)).await.is_ok()
            {
                stored = Ok(());
            }
        }
        // Otherwise it ends by itself.
        let _ = self.differ.end(&lease).await;
        stored.map(|()| layer.clone()).map_err(failed)
    }

    async fn store(
        &self,
        lease: &Lease<'_>,
        manifest: Sha256Digest,
        number: usize,
        layer: &LayerRef,
    ) -> Result<(), UnpackError> {
        let blob = self.peer.read_blob(layer, ANSWER).await?;
        // A pull with `discard_unpacked_layers` has left it out.
        self.label(lease, manifest, format!("{LAYER_LABEL}{number}"), layer.digest.to_string()).await?;
        self.differ.store(lease, layer, blob).await?;
        // A push to the same registry links the blob by it.
        let source = format!("{SOURCE_LABEL}{}", registry_host(&layer.registry));
        Ok(self.label(lease, layer.digest, source, layer.repository.clone()).await?)
    }

    async fn label(
        &self,
        lease: &Lease<'_>,
        blob: Sha256Digest,
        key: String,
        value: String,
    ) -> Result<(), Status> {
        let update_mask = Some(FieldMask { paths: vec![format!("labels.{key}")] });
        let info =
            Info { digest: blob.to_string(), labels: HashMap::from([(key, value)]), ..Info::default() };
        let update = lease.request(UpdateRequest { info: Some(info), update_mask })?;
        ContentClient::new(self.channel.clone()).update(update).await.map(drop)
    }
}

/// The images of which a layer has failed, each with the time of its next try.
struct Pauses(LruCache<ImageKey, (Instant, Backoff)>);

/// The namespace and the digest of the target: all names of an image wait together.
type ImageKey = (String, String);

impl Pauses {
    fn holds_back(&self, image: &ImageKey, now: Instant) -> bool {
        self.0.peek(image).is_some_and(|(next_try, _)| now < *next_try)
    }

    fn lengthen(&mut self, image: ImageKey, now: Instant) {
        let (next_try, backoff) =
            self.0.get_or_insert_mut(image, || (now, Backoff::new(FIRST_PAUSE, LONGEST_PAUSE)));
        *next_try = now + backoff.next_delay();
    }

    fn end(&mut self, image: &ImageKey) {
        self.0.pop(image);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_that_fails_again_and_again_waits_longer_and_not_for_ever() {
        let (mut pauses, now) = (Pauses(LruCache::new(MAX_PAUSED)), Instant::now());
        let [image, other] = ["one", "other"].map(|name| (name.to_owned(), "digest".to_owned()));
        pauses.lengthen(image.clone(), now);
        assert!(pauses.holds_back(&image, now) && !pauses.holds_back(&other, now));
        assert!(!pauses.holds_back(&image, now + FIRST_PAUSE));
        for _ in 0..20 {
            pauses.lengthen(image.clone(), now);
        }
        assert!(pauses.holds_back(&image, now + LONGEST_PAUSE / 3));
        assert!(!pauses.holds_back(&image, now + LONGEST_PAUSE));
        pauses.end(&image);
        assert!(!pauses.holds_back(&image, now));
    }
}
