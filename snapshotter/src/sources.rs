//! Other repositories that have a lazy layer.
//!
//! A snapshot names only the repository of the image that was pulled first. containerd does not ask again for a later image that shares
//! the layer, and the first repository may be deleted before the layer is complete.

use std::time::Instant;

use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_types::Sha256Digest;

use crate::meta::Filters;
use crate::snapshotter::Snapshotter;

impl Snapshotter {
    /// Has the peer open a layer from the repositories of the other images that have it. Returns `None` if none of them gives it.
    pub(crate) async fn open_elsewhere(
        &self,
        task: Sha256Digest,
        deadline: Instant,
    ) -> Option<Result<(), ClientError>> {
        let (resolver, differ) = (self.resolver.as_ref()?, self.differ.as_ref()?);
        let rows = self.store.list(&Filters::default());
        let remotes = rows.iter().filter_map(|row| row.remote.as_ref());
        let remotes: Vec<_> = remotes.filter(|remote| remote.layer.task() == task).collect();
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
