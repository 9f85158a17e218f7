//! Unmounts idle layers, and frees the space of removed images.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{LinkState, digest_from_wire};
use d7y_proto::local::Status;
use d7y_types::Sha256Digest;

use super::{Images, layer_list};
use crate::error::{SnapshotError, blocking};
use crate::meta::{Filters, Kind};

/// Between looks for layers that have been idle long enough to be unmounted.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Between questions whether the peer lacks the room that idle layers take.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long containerd's collector waits for the space of the layers that no image has any more.
const FREED_WITHIN: Duration = Duration::from_secs(10);

impl Images {
    /// Unmounts the layers under no container, and deletes the directories of no snapshot. Waits until the peer has dropped
    /// the layers of no image: whoever removes images looks at the disk next, and the kubelet evicts pods when it is full.
    pub async fn clean_up(self: &Arc<Self>) -> Result<(), SnapshotError> {
        let this = Arc::clone(self);
        let cleaned = blocking(move || {
            let _alone = this.cleaning.lock();
            this.sweep(this.idle_mounts);
            this.snapshots.delete_garbage()
        })
        .await;
        self.free_removed().await;
        cleaned
    }

    async fn free_removed(&self) {
        let (deadline, is_there) =
            (Instant::now() + FREED_WITHIN, *self.peer.link().borrow() != LinkState::Down);
        if is_there && !self.image_layers.are(&self.layers_of_images()) {
            // The peer keeps what it takes for mounted.
            self.layers.pins().agreed(deadline).await;
        }
        self.look_at_images();
        if is_there {
            self.image_layers.agreed(deadline).await;
        }
    }

    /// Tells the peer which layers images have now.
    pub fn look_at_images(&self) {
        self.image_layers.replace_with(|| self.layers_of_images());
    }

    fn layers_of_images(&self) -> BTreeSet<Sha256Digest> {
        layer_list::by_task(&self.store).into_keys().collect()
    }

    /// Unmounts the layers that nothing needs any more, from time to time: containerd asks for it only when something was
    /// removed. At once what no container needs, when the peer has no room for what one waits for. Never ends.
    pub async fn sweep_idle(self: &Arc<Self>) {
        let (mut swept_at, mut lacked_before) = (Instant::now(), 0);
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            let status = self.peer.status(ASK_EVERY).await;
            let lacked = status.map_or(lacked_before, |status| self.take_in(&status));
            let lacks_room = lacked > lacked_before;
            lacked_before = lacked;
            if !lacks_room && swept_at.elapsed() < SWEEP_EVERY {
                continue;
            }
            let idle = if lacks_room { Duration::ZERO } else { self.idle_mounts };
            swept_at = Instant::now();
            let this = Arc::clone(self);
            let swept = blocking(move || {
                let _alone = this.cleaning.lock();
                this.sweep(idle);
                this.layers.end_double_caching();
                Ok(())
            });
            if let Err(error) = swept.await {
                tracing::debug!(error = &error as &dyn std::error::Error, "failed to unmount idle layers");
            }
            self.look_at_images();
        }
    }

    /// How often the peer lacked room. What it keeps of each layer is noted: containerd and through it the kubelet ask every
    /// few seconds for the usage of each snapshot, and clean up by the answers.
    fn take_in(&self, status: &Status) -> u64 {
        let task = |raw: &Vec<u8>| digest_from_wire(raw).ok();
        let stored = status.layers.iter().filter_map(|layer| Some((task(&layer.digest)?, layer.kept_bytes)));
        *self.stored.lock() = stored.collect();
        if !status.stalled_layers.is_empty() {
            self.stalled.send_replace(status.stalled_layers.iter().filter_map(task).collect());
        }
        status.lacked_room
    }

    fn sweep(&self, idle: Duration) {
        self.guests.sweep(|| {
            let rows = self.store.list(&Filters::default());
            rows.iter().filter(|row| row.kind == Kind::Active).map(|row| row.id).collect()
        });
        self.disks.sweep(|| self.snapshots.needs(), idle);
        self.layers.sweep(|| self.snapshots.needs(), idle);
    }
}
