//! Direct mounts ahead of the container that needs them.
//!
//! A container that starts while its image is still coming stands on served mounts, for good. The next one is to find
//! the image's layers mounted directly: as soon as all of the image is here, the
//! layers are mounted again, and stay so while the image is in use and for a while after.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_types::Sha256Digest;

use super::Containers;
use crate::layers::Backing;
use crate::meta::{Snapshot, as_mounted};

/// Between looks at whether all of an image is here, at first; later a twentieth of the time that has passed.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
const LOOK_AT_LEAST: Duration = Duration::from_secs(5);
/// How long the direct mounts may take.
const MOUNT_DEADLINE: Duration = Duration::from_secs(30);
/// A kernel that does not mount the device itself will not do so later either.
const ATTEMPTS: u32 = 3;

impl Containers {
    /// Waits in the background, while the image has a container, until it is complete.
    pub(super) fn promote_when_complete(self: &Arc<Self>, parent: &str) {
        let Ok(chain) = self.parts.store.parents(parent) else { return };
        let Some(remote) = as_mounted(&chain).into_iter().flatten().next() else { return };
        let (top, part) = (remote.chain_id, (remote.layer.task(), remote.chain_id));
        if self.parts.config.idle_mounts.get().is_zero() || !self.promotions.lock().insert(top) {
            return;
        }
        let this = Arc::clone(self);
        self.parts.tasks.background("direct mounts", async move {
            this.promote(part, &chain).await;
            this.promotions.lock().remove(&top);
        });
    }

    async fn promote(self: &Arc<Self>, top: (Sha256Digest, Sha256Digest), chain: &[Arc<Snapshot>]) {
        let (layers, began, mut attempts) = (self.parts.snapshots.chain_layers(chain), Instant::now(), 0);
        while attempts < ATTEMPTS && self.parts.snapshots.needs().of_container(top.0, Some(top.1)) {
            tokio::time::sleep((began.elapsed() / 20).clamp(LOOK_AGAIN, LOOK_AT_LEAST)).await;
            if !self.parts.layers.is_complete(&layers)
                || self.prefetcher.backing(chain).await != Backing::Direct
            {
                continue;
            }
            attempts += 1;
            match self.mount_chain(chain, Backing::Direct, MOUNT_DEADLINE).await {
                Ok(mounted) if mounted.is_served() => {}
                Ok(_) => {
                    return tracing::debug!(
                        "a fully downloaded image is now mounted directly from disk, without FUSE"
                    );
                }
                Err(error) => {
                    let cause = &error as &dyn std::error::Error;
                    tracing::info!(
                        error = cause,
                        "failed to mount a fully downloaded image directly from disk; it stays on FUSE"
                    );
                }
            }
        }
    }
}
