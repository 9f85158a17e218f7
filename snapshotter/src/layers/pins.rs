use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use d7y_peer_client::{ClientError, LocalClient, layer_to_wire, layers_checksum};
use d7y_proto::local::ChangeLayers;
use d7y_types::{Format, LayerRef, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::meta::{SnapshotId, Store};

/// How long one attempt to tell the peer may take.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Between attempts, while the peer refuses.
const PAUSE: Duration = Duration::from_millis(200);

/// The layers that the peer has to keep for one reason, told to it until it agrees, and again after each reconnect.
#[derive(Default)]
pub struct Pins {
    wanted: Mutex<BTreeSet<Sha256Digest>>,
    /// Counts the changes of `wanted`.
    version: watch::Sender<u64>,
    /// The last version that the peer has agreed to.
    agreed: watch::Sender<u64>,
}

impl Pins {
    pub fn add(&self, layers: impl IntoIterator<Item = Sha256Digest>) {
        let mut wanted = self.wanted.lock();
        let before = wanted.len();
        wanted.extend(layers);
        if wanted.len() != before {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Whoever adds a layer while the others are being looked for adds it to them.
    pub fn replace_with(&self, look: impl FnOnce() -> BTreeSet<Sha256Digest>) {
        let mut wanted = self.wanted.lock();
        let layers = look();
        if *wanted != layers {
            *wanted = layers;
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Whether these are the layers that the peer is told of.
    pub fn are(&self, layers: &BTreeSet<Sha256Digest>) -> bool {
        *self.wanted.lock() == *layers
    }

    /// Waits until the peer has agreed to everything wanted now; false when the deadline comes first.
    pub async fn agreed(&self, deadline: Instant) -> bool {
        let target = *self.version.borrow();
        let mut agreed = self.agreed.subscribe();
        let wait = agreed.wait_for(|agreed| *agreed >= target);
        tokio::time::timeout_at(deadline.into(), wait).await.is_ok_and(|waited| waited.is_ok())
    }

    /// Sends the peer each change, and the whole list after a reconnect or a failure. Never ends.
    pub async fn tell(&self, peer: &LocalClient, list: List<'_>) {
        let (mut version, mut link, mut told) = (self.version.subscribe(), peer.link(), None);
        loop {
            let (telling, layers) = {
                link.mark_unchanged();
                let wanted = self.wanted.lock();
                (*version.borrow_and_update(), wanted.clone())
            };
            match list.send(peer, told.take(), &layers).await {
                Ok(sent) => {
                    self.agreed.send_replace(telling);
                    tokio::select! {
                        biased;
                        _ = link.changed() => {}
                        _ = version.changed() => told = Some(sent),
                    }
                }
                Err(error) => {
                    tracing::debug!(
                        error = &error as &dyn std::error::Error,
                        "failed to ask d7y-peer to protect the layers in use from eviction"
                    );
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

/// One of the two lists that the peer keeps for the snapshotter.
pub enum List<'a> {
    Mounted,
    /// The peer also downloads what it lacks of these.
    OfImages(&'a Store),
}

/// The tasks of a list, each with the version of the snapshot that described it.
type Told = BTreeSet<(Sha256Digest, Option<(SnapshotId, u32)>)>;

impl List<'_> {
    async fn send(
        &self,
        peer: &LocalClient,
        told: Option<Told>,
        tasks: &BTreeSet<Sha256Digest>,
    ) -> Result<Told, ClientError> {
        let store = if let Self::OfImages(store) = self { Some(store) } else { None };
        // After an image's removal, a layer that it shared is described by another image, whose repository may be the only one left.
        let now: Told = tasks.iter().map(|task| (*task, store.and_then(|it| it.version_of(*task)))).collect();
        if let Some(told) = told {
            let added: Vec<_> = now.difference(&told).map(|(task, _)| task).collect();
            let removed = told.difference(&now).filter(|(task, _)| !tasks.contains(task));
            let change = ChangeLayers {
                of_images: store.is_some(),
                added: added.iter().map(|task| task.0.to_vec()).collect(),
                layers: self.readable(added.into_iter()).iter().map(layer_to_wire).collect(),
                removed: removed.map(|(task, _)| task.0.to_vec()).collect(),
                checksum: layers_checksum(tasks),
            };
            match peer.change_layers(change, ATTEMPT).await {
                // The peer has another list.
                Err(ClientError::Refused { .. }) => {}
                changed => return changed.map(|()| now),
            }
        }
        let all = tasks.iter().copied();
        match self {
            Self::Mounted => peer.pin_layers(all, ATTEMPT).await?,
            Self::OfImages(_) => peer.set_image_layers(all, &self.readable(tasks.iter()), ATTEMPT).await?,
        }
        Ok(now)
    }

    fn readable<'a>(&self, tasks: impl Iterator<Item = &'a Sha256Digest>) -> Vec<LayerRef> {
        let Self::OfImages(store) = self else { return Vec::new() };
        // The data of a Nydus blob belongs to the bootstrap above it.
        tasks.filter_map(|task| store.lazy_layer(*task)).filter(|it| it.format != Format::NydusBlob).collect()
    }
}
