use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{ClientError, LinkState, LocalClient, layer_to_wire};
use d7y_proto::local::OpenImage;
use d7y_types::{LayerRef, Sha256Digest};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::config::ContainerdConfig;

/// How long the peer may take to take note of an image.
const DEADLINE: Duration = Duration::from_secs(5);
/// A pull announces its image again after this time, because the peer removes the layers of an abandoned pull after twice as long.
const PULL_REPEATS_AFTER: Duration = Duration::from_secs(30);
/// Images remembered; the one announced longest ago goes first.
const MAX_REMEMBERED: NonZeroUsize = NonZeroUsize::new(256).expect("it is not zero");

/// What the peer has said about an image.
#[derive(Debug, Clone, Copy)]
pub struct Announced {
    /// Whether the cluster knows how the image is used.
    pub has_trace: bool,
}

/// Tells the peer once about each image that is about to be used, and again after the peer restarted or for a later pull.
pub struct Announcer {
    peer: LocalClient,
    containerd: ContainerdConfig,
    images: Mutex<LruCache<Sha256Digest, Image>>,
}

struct Image {
    started: Instant,
    link: LinkState,
    cell: Arc<OnceCell<Announced>>,
}

impl Announcer {
    pub fn new(peer: LocalClient, containerd: ContainerdConfig) -> Self {
        Self { peer, containerd, images: Mutex::new(LruCache::new(MAX_REMEMBERED)) }
    }

    /// `layers` has the bottom layer first. `pulled_into` is the namespace, if the image is being pulled.
    pub async fn announce(
        &self,
        manifest: Sha256Digest,
        reference: &str,
        layers: &[LayerRef],
        pulled_into: Option<&str>,
    ) -> Result<Announced, ClientError> {
        let cell = self.remember(manifest, pulled_into.is_some());
        let announce = async || {
            let image = OpenImage {
                manifest_digest: manifest.0.to_vec(),
                reference: reference.into(),
                layers: layers.iter().map(layer_to_wire).collect(),
                wants_blobs: pulled_into.is_some_and(|name| self.containerd.fetches_layers_in(name)),
            };
            let has_trace = self.peer.open_image(image, DEADLINE).await?;
            Ok(Announced { has_trace })
        };
        cell.get_or_try_init(announce).await.copied()
    }

    fn remember(&self, manifest: Sha256Digest, is_pull: bool) -> Arc<OnceCell<Announced>> {
        let link = *self.peer.link().borrow();
        let mut images = self.images.lock();
        let known = images.peek(&manifest).filter(|image| image.link == link);
        if let Some(image) = known.filter(|image| !is_pull || image.started.elapsed() < PULL_REPEATS_AFTER) {
            return Arc::clone(&image.cell);
        }
        let cell = Arc::new(OnceCell::new());
        images.put(manifest, Image { started: Instant::now(), link, cell: Arc::clone(&cell) });
        cell
    }
}
