//! Completes lazy layers from blobs that are in containerd's content store, for example after `nerdctl load`.
//!
//! containerd unpacks nothing then, because it has the snapshots already. As containerd does by default, this uses a blob of any namespace.

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::{ClientError, LocalClient};
use d7y_types::LayerRef;

use super::open_blob;
use crate::containerd::differ::Differ;
use crate::status::chain;

/// The time that containerd may take to name its content store. A start that has failed waits for this.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

pub struct LocalBlobs {
    differ: Arc<Differ>,
    peer: LocalClient,
}

impl LocalBlobs {
    pub fn new(differ: Arc<Differ>, peer: LocalClient) -> Self {
        Self { differ, peer }
    }

    /// Has the peer complete a layer from its blob. Returns `None` if containerd has no blob that would help.
    pub async fn offer(&self, layer: &LayerRef, deadline: Duration) -> Option<Result<(), ClientError>> {
        if layer.format.is_seekable() {
            return None;
        }
        let blob = open_blob(&self.differ, layer.digest);
        let blob = tokio::time::timeout(ASK_DEADLINE, blob).await.ok()?.ok()?;
        let offered = self.peer.offer_blob(layer, blob, deadline).await;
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
}
