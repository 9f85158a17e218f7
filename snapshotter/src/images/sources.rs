//! Other sources of a lazy layer: a blob in containerd's content store, and other repositories.
//!
//! A snapshot names only the repository of the image that was pulled first. containerd does not ask again for a later image that shares
//! the layer, and the first repository may be deleted before the layer is complete.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_types::{LayerRef, Sha256Digest};

use super::Images;

/// The time that the peer may take to read one blob.
const READ_DEADLINE: Duration = Duration::from_secs(3600);
/// The pause before a blob that did not complete its layer is offered again. Each offer may read all of it.
const OFFER_AGAIN: Duration = Duration::from_secs(60);
/// The time for finding another repository of a stalled layer. The peer goes on opening it afterwards.
const ELSEWHERE_DEADLINE: Duration = Duration::from_secs(5);

impl Images {
    /// Offers the blobs of stalled layers, or else their other repositories. Never ends.
    pub async fn offer_stalled(&self) {
        let (store, mut searched) = (&self.store, HashMap::<_, Instant>::new());
        let (mut stalled, mut offered) = (self.stalled.subscribe(), HashMap::<_, Instant>::new());
        while stalled.changed().await.is_ok() {
            let tasks = stalled.borrow_and_update().clone();
            offered.retain(|task, at| at.elapsed() < OFFER_AGAIN && tasks.contains(task));
            searched.retain(|_, at| at.elapsed() < OFFER_AGAIN);
            for layer in tasks.iter().filter_map(|task| store.lazy_layer(*task)) {
                if !offered.contains_key(&layer.task())
                    && self.offer_local_blob(&layer, READ_DEADLINE).await.is_some()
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
    pub async fn offer_local_blob(
        &self,
        layer: &LayerRef,
        deadline: Duration,
    ) -> Option<Result<(), ClientError>> {
        self.local_blobs.as_ref()?.offer(layer, deadline).await
    }

    /// Has the peer open a layer from the repositories of the other images that have it. Returns `None` if none of them gives it.
    pub async fn open_elsewhere(
        &self,
        task: Sha256Digest,
        deadline: Instant,
    ) -> Option<Result<(), ClientError>> {
        let (resolver, differ) = (self.resolver.as_ref()?, self.differ.as_ref()?);
        let remotes = self.store.of_task(task);
        let own = &remotes.first()?.layer;
        let chain_ids: Vec<_> = remotes.iter().map(|remote| remote.chain_id).collect();
        let search = async {
            let mut images = Vec::new();
            for namespace in differ.namespaces().await.unwrap_or_default() {
                for claimants in resolver.claims(&namespace, &chain_ids).await.unwrap_or_default() {
                    images.extend(claimants.images);
                }
            }
            images
        };
        let mut images = tokio::time::timeout_at(deadline.into(), search).await.ok()?;
        images.retain(|image| image.layers.iter().flatten().any(|layer| layer.digest == own.digest));
        let mut others = Vec::new();
        for other in images.iter().flat_map(|image| &image.sources).map(|source| source.of(own)) {
            let is_new = !others.contains(&other) && remotes.iter().any(|remote| remote.layer != other);
            if is_new && other.task() == task {
                others.push(other);
            }
        }
        for other in others {
            match self.peer.open_layer(&other, deadline.saturating_duration_since(Instant::now())).await {
                Err(error) if error.reason() != Reason::Deadline => {}
                opened => return Some(opened.map(drop)),
            }
        }
        None
    }
}
