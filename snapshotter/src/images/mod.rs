//! Keeps the node's images: tells the peer which layers they have, completes them, and cleans up after their removal.

pub(crate) mod announce;
pub mod blobs;
mod cleanup;
pub(crate) mod layer_list;
mod sources;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::LocalClient;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::blobs::LocalBlobs;
use crate::containerd::differ::Differ;
use crate::layers::{Disks, Layers, Pins};
use crate::meta::Store;
use crate::parts::Parts;
use crate::resolve::Resolver;
use crate::snapshots::Snapshots;
use crate::vm::Guests;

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
    /// The bytes that the peer keeps of each layer, by its last status.
    stored: Mutex<HashMap<Sha256Digest, u64>>,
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
        let (idle_mounts, (image_layers, stored, stalled, cleaning)) =
            (config.idle_mounts.get(), Default::default());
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
            stored,
            stalled,
            cleaning,
        }
    }

    pub fn add_layer(&self, task: Sha256Digest) {
        self.image_layers.add([task]);
    }

    pub fn stored_bytes(&self, task: Sha256Digest) -> u64 {
        let stored = self.stored.lock().get(&task).copied();
        stored.unwrap_or_else(|| self.layers.stored_bytes(task))
    }

    /// Sends the peer the list of layers after each change. Never ends.
    pub async fn inform_peer(&self) {
        let send = |tasks, deadline| layer_list::send(&self.peer, &self.store, tasks, deadline);
        self.image_layers.tell(&self.peer, send).await
    }
}
