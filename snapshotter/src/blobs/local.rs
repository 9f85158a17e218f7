//! Completes lazy layers from blobs that are in containerd's content store, for example after `nerdctl load`.
//!
//! containerd unpacks nothing then, because it has the snapshots already. As containerd does by default, this uses a blob of any namespace.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{ClientError, LocalClient};
use d7y_types::{LayerRef, Sha256Digest};
use tokio::sync::{OnceCell, watch};

use crate::differ::Differ;
use crate::image_layers;
use crate::snapshotter::Snapshotter;
use crate::status::chain;

/// The time that the peer may take to read one blob.
const READ_DEADLINE: Duration = Duration::from_secs(3600);
/// The pause before a blob that did not complete its layer is offered again. Each offer may read all of it.
const OFFER_AGAIN: Duration = Duration::from_secs(60);
/// The time that containerd may take to name its content store. A start that has failed waits for this.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// The time for finding another repository of a stalled layer. The peer goes on opening it afterwards.
const ELSEWHERE_DEADLINE: Duration = Duration::from_secs(5);

pub struct LocalBlobs {
    differ: Arc<Differ>,
    peer: LocalClient,
    directory: OnceCell<PathBuf>,
    /// The tasks of which nothing arrives at the peer.
    stalled: watch::Sender<Vec<Sha256Digest>>,
}

impl LocalBlobs {
    pub fn new(differ: Arc<Differ>, peer: LocalClient) -> Self {
        Self { differ, peer, directory: OnceCell::new(), stalled: watch::Sender::default() }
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

    /// Takes the peer's list of stalled layers.
    pub fn set_stalled(&self, tasks: Vec<Sha256Digest>) {
        if !tasks.is_empty() {
            self.stalled.send_replace(tasks);
        }
    }

    /// Offers the blobs of stalled layers, or else their other repositories. Never ends.
    pub async fn offer_stalled(&self, snapshotter: &Snapshotter) {
        let (store, mut searched) = (&snapshotter.store, HashMap::<_, Instant>::new());
        let (mut stalled, mut offered) = (self.stalled.subscribe(), HashMap::<_, Instant>::new());
        while stalled.changed().await.is_ok() {
            let (tasks, layers) = (stalled.borrow_and_update().clone(), image_layers::by_task(store));
            offered.retain(|task, at| at.elapsed() < OFFER_AGAIN && tasks.contains(task));
            searched.retain(|_, at| at.elapsed() < OFFER_AGAIN);
            for layer in tasks.iter().filter_map(|task| layers.get(task)) {
                if !offered.contains_key(&layer.task()) && self.offer(layer, READ_DEADLINE).await.is_some() {
                    offered.insert(layer.task(), Instant::now());
                } else if let Entry::Vacant(entry) = searched.entry(layer.task()) {
                    entry.insert(Instant::now());
                    let _ =
                        snapshotter.open_elsewhere(layer.task(), Instant::now() + ELSEWHERE_DEADLINE).await;
                }
            }
        }
    }
}
