//! Other sources of a lazy layer: a blob in containerd's content store, and other repositories. Without any, its images are removed.
//!
//! A snapshot names only the repository of the image that was pulled first. containerd does not ask again for a later image that shares
//! the layer, and the first repository may be deleted before the layer is complete.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use containerd_client::services::v1::leases_client::LeasesClient;
use containerd_client::services::v1::{
    CreateRequest, DeleteImageRequest, DeleteRequest, ListImagesRequest, images_client::ImagesClient,
};
use d7y_peer_client::ClientError;
use d7y_proto::local::{FetchImage, Reason};
use d7y_types::{LayerRef, Sha256Digest, registry_host};

use super::{Images, blobs::open_blob};
use crate::meta::{Filters, RemoteLayer};
use crate::resolve::{Image, Source, in_namespace};
use crate::status::chain;

/// The time that containerd may take to name its content store. A start that has failed waits for this.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// The time that the peer may take to read one blob.
const READ_DEADLINE: Duration = Duration::from_secs(3600);
/// The pause before a blob that did not complete its layer is offered again. Each offer may read all of it.
const OFFER_AGAIN: Duration = Duration::from_secs(60);
/// The time for finding another repository of a stalled layer. The peer goes on opening it afterwards.
const ELSEWHERE_DEADLINE: Duration = Duration::from_secs(5);

impl Images {
    /// Offers the blobs of stalled layers, or else their other repositories. Never ends.
    pub async fn offer_stalled(&self) {
        let (store, mut searched) = (&self.parts.store, HashMap::<_, Instant>::new());
        let (mut stalled, mut offered) = (self.stalled.subscribe(), HashMap::<_, Instant>::new());
        while stalled.changed().await.is_ok() {
            let tasks = stalled.borrow_and_update().clone();
            offered.retain(|task, at| at.elapsed() < OFFER_AGAIN && tasks.contains(task));
            searched.retain(|_, at| at.elapsed() < OFFER_AGAIN);
            for layer in tasks.iter().filter_map(|task| store.lazy_layer(*task)) {
                if !offered.contains_key(&layer.task())
                    && (self.offer_local_blob(&layer, READ_DEADLINE).await.is_some()
                        || self.remove_if_lost(layer.task(), true).await)
                {
                    offered.insert(layer.task(), Instant::now());
                } else if let Entry::Vacant(entry) = searched.entry(layer.task()) {
                    entry.insert(Instant::now());
                    let _ = self.open_elsewhere(layer.task(), Instant::now() + ELSEWHERE_DEADLINE).await;
                }
            }
        }
    }

    /// A loaded archive may have brought the blob of a layer that the peer cannot get. Returns `None` if it has not.
    ///
    /// containerd unpacks nothing then, because it has the snapshots already. As containerd does by default, this uses a blob of any namespace.
    pub async fn offer_local_blob(
        &self,
        layer: &LayerRef,
        deadline: Duration,
    ) -> Option<Result<(), ClientError>> {
        let differ = self.parts.differ.as_ref().filter(|_| !layer.format.is_seekable())?;
        let blob = tokio::time::timeout(ASK_DEADLINE, open_blob(differ, layer.digest)).await.ok()?.ok()?;
        let offered = self.parts.peer.offer_blob(layer, blob, deadline).await;
        match &offered {
            Ok(()) => {
                tracing::info!(layer = %layer.digest, "read a layer's missing data from containerd's content store")
            }
            Err(error) => {
                tracing::info!(layer = %layer.digest, "a layer was not completed from containerd's content store: {}", chain(error))
            }
        }
        Some(offered)
    }

    /// Has the peer open a layer from the repositories of the other images that have it. Returns `None` if none of them gives it.
    pub async fn open_elsewhere(
        &self,
        task: Sha256Digest,
        deadline: Instant,
    ) -> Option<Result<(), ClientError>> {
        let (resolver, differ) = (self.parts.resolver.as_ref()?, self.parts.differ.as_ref()?);
        let remotes = self.parts.store.of_task(task);
        let own = &remotes.first()?.layer;
        let chain_ids: Vec<_> = remotes.iter().map(|remote| remote.chain_id).collect();
        let search = async {
            let mut images = Vec::new();
            for namespace in differ.namespaces().await.unwrap_or_default() {
                for owners in resolver.owners(&namespace, &chain_ids).await.unwrap_or_default() {
                    images.extend(owners.images);
                }
            }
            images
        };
        let mut images = tokio::time::timeout_at(deadline.into(), search).await.ok()?;
        images.retain(|image| image.layers.iter().flatten().any(|layer| layer.digest == own.digest));
        let mut others = Vec::new();
        for other in images.iter().flat_map(|image| &image.sources).map(|source| layer_at(source, own)) {
            let is_new = !others.contains(&other) && remotes.iter().any(|remote| remote.layer != other);
            if is_new && other.task() == task {
                others.push(other);
            }
        }
        for other in others {
            match self.parts.peer.open_layer(&other, deadline.saturating_duration_since(Instant::now())).await
            {
                Err(error) if error.reason() != Reason::Deadline => {}
                opened => return Some(opened.map(drop)),
            }
        }
        None
    }

    /// Removes the images of a lost layer that no other repository gives, so that their next start pulls again. True for such a layer.
    pub async fn remove_if_lost(&self, task: Sha256Digest, completes: bool) -> bool {
        let (remotes, layers) = (self.parts.store.of_task(task), vec![task.0.to_vec()]);
        let wanted = FetchImage { layers, completes, ..FetchImage::default() };
        // A layer that was verified once may be on a peer that is away.
        let is_lost = remotes.iter().all(|remote| !remote.proven)
            && self.parts.peer.fetch_image(wanted).await.is_err_and(|error| error.reason() == Reason::Gone)
            && self.open_elsewhere(task, Instant::now() + ELSEWHERE_DEADLINE).await.is_none();
        for remote in remotes.iter().filter(|_| is_lost) {
            let removed = tokio::time::timeout(ELSEWHERE_DEADLINE, self.remove_images(remote)).await;
            if let Err(error) = removed.unwrap_or_else(|late| Err(late.into())) {
                tracing::warn!(layer = %task, "failed to remove the images of a lost layer: {error:#}");
            }
        }
        is_lost
    }

    async fn remove_images(&self, lost: &RemoteLayer) -> anyhow::Result<()> {
        let (Some(resolver), Some(differ)) = (&self.parts.resolver, &self.parts.differ) else {
            return Ok(());
        };
        let mut client = ImagesClient::new(differ.channel());
        let has_blob = open_blob(differ, lost.layer.digest).await.is_ok();
        for namespace in &differ.namespaces().await? {
            let names = client.list(in_namespace(namespace, ListImagesRequest::default())?).await?;
            let owners = resolver.owners(namespace, &[lost.chain_id]).await?.remove(0).images;
            let mut has_removed = false;
            for named in names.into_inner().images {
                let (name, target) = (named.name, named.target.unwrap_or_default());
                if let Some(image) = resolver.lazy_image_at(namespace, &target.digest, &owners).await
                    && self.is_broken(image, lost, has_blob).await
                {
                    tracing::warn!(image = name, layer = %lost.layer.digest, "removing an image whose layer the registry has lost or damaged; its next start pulls it again");
                    // containerd answers `NotFound` if the name has gone, or has moved to another image.
                    let delete = DeleteImageRequest { name, sync: false, target: Some(target) };
                    let failure = client.delete(in_namespace(namespace, delete)?).await.err();
                    failure.filter(|status| status.code() != tonic::Code::NotFound).map_or(Ok(()), Err)?;
                    has_removed = true;
                }
            }
            if has_removed {
                // Not awaited, because the collection waits for the failed start that may have led here.
                tokio::spawn(collect_garbage(differ.channel(), namespace.clone()));
            }
        }
        Ok(())
    }

    /// Each image is judged by its own repositories, because any other image can name its layer. A loaded blob may be the last copy.
    async fn is_broken(&self, image: &Image, lost: &RemoteLayer, has_blob: bool) -> bool {
        let own = image.position(lost.chain_id).and_then(|at| image.layers[at].as_ref());
        let Some(own) = own.filter(|own| own.digest == lost.layer.digest) else { return false };
        for source in &image.sources {
            let layer = layer_at(source, &LayerRef { registry: lost.layer.registry.clone(), ..own.clone() });
            let opened =
                self.parts.peer.open_layer(&layer, ELSEWHERE_DEADLINE).await.map_err(|it| it.reason());
            let is_gone = !has_blob && matches!(opened, Err(Reason::NotFound | Reason::BadReply));
            if !is_gone && !matches!(opened, Err(Reason::Misnamed)) {
                return false;
            }
        }
        // containerd may have unpacked the layer for another namespace.
        let (rows, chain_id) = (self.parts.store.list(&Filters::default()), lost.chain_id.to_string());
        rows.iter().all(|row| row.remote.is_some() || !row.name.ends_with(&chain_id))
    }
}

/// The layer in another repository. containerd notes a registry without its port, so the layer's own port is kept.
fn layer_at(source: &Source, layer: &LayerRef) -> LayerRef {
    let is_same = registry_host(&layer.registry) == source.registry;
    LayerRef {
        registry: if is_same { &layer.registry } else { &source.registry }.clone(),
        ..source.of(layer)
    }
}

/// Makes containerd remove unused snapshots now. It would otherwise do that during the next pull, which fails if it has just found one of them.
async fn collect_garbage(containerd: tonic::transport::Channel, namespace: String) -> anyhow::Result<()> {
    let (mut leases, id) = (LeasesClient::new(containerd), "d7y-collect".to_owned());
    // An earlier attempt may have left the lease behind.
    let _ = leases
        .create(in_namespace(&namespace, CreateRequest { id: id.clone(), ..Default::default() })?)
        .await;
    leases.delete(in_namespace(&namespace, DeleteRequest { id, sync: true })?).await?;
    Ok(())
}
