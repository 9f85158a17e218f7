//! Keeps the node's images: tells the peer which layers they have, completes them, and cleans up after their removal.

pub mod blobs;
mod cleanup;
mod sources;

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::{LinkState, LocalClient};
use d7y_proto::local::GetStatus;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::blobs::LocalBlobs;
use crate::containerd::differ::Differ;
use crate::layers::{Disks, Layers, List, Pins};
use crate::meta::Store;
use crate::parts::Parts;
use crate::resolve::Resolver;
use crate::snapshots::Snapshots;
use crate::vm::Guests;

const USAGE_DEADLINE: Duration = Duration::from_secs(1);

pub(crate) struct Images {
    store: Arc<Store>,
    snapshots: Arc<Snapshots>,
    layers: Arc<Layers>,
    disks: Arc<Disks>,
    guests: Arc<Guests>,
    peer: LocalClient,
    resolver: Option<Arc<Resolver>>,
    differ: Option<Arc<Differ>>,
    local_blobs: Option<LocalBlobs>,
    /// The time from the end of an image's last container to the end of its mounts.
    idle_mounts: Duration,
    /// The layers that images have.
    image_layers: Pins,
    /// The layers of which nothing arrives at the peer.
    stalled: watch::Sender<Vec<Sha256Digest>>,
    /// One clean-up runs at a time. Two would take each other's mounts for used ones, and delete each other's directories.
    cleaning: Mutex<()>,
}

impl Images {
    pub fn new(parts: &Parts<'_>) -> Self {
        let Parts { config, store, snapshots, layers, disks, guests, peer, resolver, differ, .. } =
            parts.clone();
        let local_blobs = differ.clone().map(|differ| LocalBlobs::new(differ, peer.clone()));
        let (idle_mounts, (image_layers, stalled, cleaning)) = (config.idle_mounts.get(), Default::default());
        Self {
            store,
            snapshots,
            layers,
            disks,
            guests,
            peer,
            resolver,
            differ,
            local_blobs,
            idle_mounts,
            image_layers,
            stalled,
            cleaning,
        }
    }

    pub fn add_layer(&self, task: Sha256Digest) {
        self.image_layers.add([task]);
    }

    /// The space that the layer takes on this node's disk. Without a quick answer of the peer, only a mounted layer's is known.
    pub async fn stored_bytes(&self, task: Sha256Digest) -> u64 {
        let wanted = GetStatus { layers: vec![task.0.to_vec()], ..GetStatus::default() };
        if *self.peer.link().borrow() != LinkState::Down
            && let Ok(status) = self.peer.status_of(wanted, USAGE_DEADLINE).await
            && let Some(layer) = status.layers.iter().find(|layer| layer.digest == task.0)
        {
            return layer.kept_bytes;
        }
        self.layers.stored_bytes(task)
    }

    /// Tells the peer of each change of the layers that images have. Never ends.
    pub async fn inform_peer(&self) {
        self.image_layers.tell(&self.peer, List::OfImages(&self.store)).await
    }
}
