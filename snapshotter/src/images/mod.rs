//! Keeps the node's images: tells the peer which layers they have, completes them, and cleans up after their removal.

pub mod blobs;
mod cleanup;
mod sources;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{LinkState, LocalClient};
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
/// containerd asks for the usage of one snapshot after another. One answer of the peer serves all calls for this long.
const USAGE_STANDS: Duration = Duration::from_secs(1);
/// The same after a failure, so that a frozen peer does not delay each call.
const USAGE_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Images {
    store: Arc<Store>,
    snapshots: Arc<Snapshots>,
    layers: Arc<Layers>,
    disks: Arc<Disks>,
    guests: Arc<Guests>,
    peer: LocalClient,
    socket: Option<std::path::PathBuf>,
    resolver: Option<Arc<Resolver>>,
    differ: Option<Arc<Differ>>,
    local_blobs: Option<LocalBlobs>,
    /// The time from the end of an image's last container to the end of its mounts.
    idle_mounts: Duration,
    /// The layers that images have.
    image_layers: Pins,
    stored: tokio::sync::Mutex<Stored>,
    /// The layers of which nothing arrives at the peer.
    stalled: watch::Sender<Vec<Sha256Digest>>,
    /// One clean-up runs at a time. Two would take each other's mounts for used ones, and delete each other's directories.
    cleaning: Mutex<()>,
}

#[derive(Default)]
struct Stored {
    /// By task.
    bytes: HashMap<Vec<u8>, u64>,
    until: Option<Instant>,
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
            socket: config.containerd.socket.clone(),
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

    /// The space that the layer takes on this node's disk, by the peer's last answer.
    pub async fn stored_bytes(&self, task: Sha256Digest) -> u64 {
        let mut stored = self.stored.lock().await;
        let is_outdated = stored.until.is_none_or(|until| until <= Instant::now());
        if is_outdated && *self.peer.link().borrow() != LinkState::Down {
            let status = self.peer.status(USAGE_DEADLINE).await;
            stored.until = Some(Instant::now() + if status.is_ok() { USAGE_STANDS } else { USAGE_PAUSE });
            if let Ok(status) = status {
                stored.bytes = status.layers.into_iter().map(|it| (it.digest, it.kept_bytes)).collect();
            }
        }
        stored.bytes.get(&task.0[..]).copied().unwrap_or_else(|| self.layers.stored_bytes(task))
    }

    /// Tells the peer of each change of the layers that images have. Never ends.
    pub async fn inform_peer(&self) {
        self.image_layers.tell(&self.peer, List::OfImages(&self.store)).await
    }
}
