//! Completes lazy layers from blobs that are in containerd's content store, for example after `nerdctl load`.
//!
//! containerd unpacks nothing then, because it has the snapshots already. As containerd does by default, this uses a blob of any namespace.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::{ClientError, LocalClient};
use d7y_types::LayerRef;
use tokio::sync::OnceCell;

use crate::containerd::differ::Differ;
use crate::status::chain;

/// The time that containerd may take to name its content store. A start that has failed waits for this.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

pub struct LocalBlobs {
    differ: Arc<Differ>,
    peer: LocalClient,
    directory: OnceCell<PathBuf>,
}

impl LocalBlobs {
    pub fn new(differ: Arc<Differ>, peer: LocalClient) -> Self {
        Self { differ, peer, directory: OnceCell::new() }
    }

    /// Has the peer complete a layer from its blob. Returns `None` if containerd has no blob that would help.
    pub async fn offer(&self, layer: &LayerRef, deadline: Duration) -> Option<Result<(), ClientError>> {
        if layer.format.is_seekable() {
            return None;
        }
        let directory = self.directory.get_or_try_init(|| self.differ.blob_directory());
        let directory = tokio::time::timeout(ASK_DEADLINE, directory).await.ok()?.ok()?;
        let blob: File =
            tokio::fs::File::open(directory.join(layer.digest.to_hex())).await.ok()?.into_std().await;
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
