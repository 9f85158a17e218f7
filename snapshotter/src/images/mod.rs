//! Keeps the node's images: tells the peer which layers they have, completes them, and cleans up after their removal.
//!
//! `Images` is the owner. `Blobs` gives layers to containerd, `sources` finds other sources of a layer, and `cleanup` frees unused ones.

pub mod blobs;
mod cleanup;
mod sources;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::LinkState;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::layers::{List, Pins};
use crate::parts::Parts;

const USAGE_DEADLINE: Duration = Duration::from_secs(1);
/// containerd asks for the usage of one snapshot after another. One answer of the peer serves all calls for this long.
const USAGE_STANDS: Duration = Duration::from_secs(1);
/// The same after a failure, so that a frozen peer does not delay each call.
const USAGE_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Images {
    parts: Arc<Parts>,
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
    pub fn new(parts: &Arc<Parts>) -> Self {
        let (image_layers, stored, stalled, cleaning) = Default::default();
        Self { parts: Arc::clone(parts), image_layers, stored, stalled, cleaning }
    }

    pub fn add_layer(&self, task: Sha256Digest) {
        self.image_layers.add([task]);
    }

    /// The space that the layer takes on this node's disk, by the peer's last answer.
    pub async fn stored_bytes(&self, task: Sha256Digest) -> u64 {
        let mut stored = self.stored.lock().await;
        let is_outdated = stored.until.is_none_or(|until| until <= Instant::now());
        if is_outdated && *self.parts.peer.link().borrow() != LinkState::Down {
            let status = self.parts.peer.status(USAGE_DEADLINE).await;
            stored.until = Some(Instant::now() + if status.is_ok() { USAGE_STANDS } else { USAGE_PAUSE });
            if let Ok(status) = status {
                stored.bytes = status.layers.into_iter().map(|it| (it.digest, it.kept_bytes)).collect();
            }
        }
        stored.bytes.get(&task.0[..]).copied().unwrap_or_else(|| self.parts.layers.stored_bytes(task))
    }

    /// Tells the peer of each change of the layers that images have. Never ends.
    pub async fn inform_peer(&self) {
        self.image_layers.tell(&self.parts.peer, List::OfImages(&self.parts.store)).await
    }
}
