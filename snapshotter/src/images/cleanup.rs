//! Unmounts idle layers, and frees the space of removed images.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::{LinkState, digest_from_wire};
use d7y_proto::local::GetStatus;

use super::Images;
use crate::error::{SnapshotError, blocking};
use crate::meta::{Filters, Kind};

/// Between looks for layers that have been idle long enough to be unmounted.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// The longest wait for the peer's next report, in milliseconds.
const WATCH_MS: u32 = 60_000;
/// The least time between two reports. A stalled layer is reported as long as it stays so.
const REPORT_PAUSE: Duration = Duration::from_secs(1);
/// How long containerd's collector waits for the space of the layers that no image has any more.
const FREED_WITHIN: Duration = Duration::from_secs(10);

impl Images {
    /// Unmounts the layers under no container, and deletes the directories of no snapshot. Waits until the peer has dropped
    /// the layers of no image: whoever removes images looks at the disk next, and the kubelet evicts pods when it is full.
    pub async fn clean_up(self: &Arc<Self>) -> Result<(), SnapshotError> {
        let this = Arc::clone(self);
        let cleaned = blocking(move || {
            let _alone = this.cleaning.lock();
            this.sweep(this.parts.config.idle_mounts.get());
            this.parts.snapshots.delete_garbage()
        })
        .await;
        self.free_removed().await;
        cleaned
    }

    async fn free_removed(&self) {
        let (deadline, is_there) =
            (Instant::now() + FREED_WITHIN, *self.parts.peer.link().borrow() != LinkState::Down);
        if is_there && !self.image_layers.are(&self.parts.store.tasks()) {
            // The peer keeps what it takes for mounted.
            self.parts.layers.pins().agreed(deadline).await;
        }
        self.look_at_images();
        if is_there {
            self.image_layers.agreed(deadline).await;
        }
    }

    /// Tells the peer which layers images have now.
    pub fn look_at_images(&self) {
        self.image_layers.replace_with(|| self.parts.store.tasks());
    }

    /// Unmounts the layers that have been idle long enough. containerd asks for a clean-up only after a removal. Never ends.
    pub async fn sweep_idle(self: &Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            self.unmount_unused(self.parts.config.idle_mounts.get()).await;
        }
    }

    /// Acts on the peer's reports: passes on stalled layers, and unmounts all unused layers when the peer lacks space. Never ends.
    pub async fn follow_peer(self: &Arc<Self>) {
        let mut lacked_room = 0;
        loop {
            let wanted = GetStatus { wait_ms: WATCH_MS, lacked_room };
            let pause = tokio::time::sleep(REPORT_PAUSE);
            let (status, ()) = tokio::join!(self.parts.peer.status_of(wanted, REPORT_PAUSE), pause);
            let Ok(status) = status else { continue };
            if !status.stalled_layers.is_empty() {
                let stalled = status.stalled_layers.iter().filter_map(|raw| digest_from_wire(raw).ok());
                self.stalled.send_replace(stalled.collect());
            }
            if status.lacked_room > std::mem::replace(&mut lacked_room, status.lacked_room) {
                self.unmount_unused(Duration::ZERO).await;
            }
        }
    }

    async fn unmount_unused(self: &Arc<Self>, idle: Duration) {
        let this = Arc::clone(self);
        let swept = blocking(move || {
            let _alone = this.cleaning.lock();
            this.sweep(idle);
            this.parts.layers.end_double_caching();
            Ok(())
        });
        if let Err(error) = swept.await {
            tracing::debug!(error = &error as &dyn std::error::Error, "failed to unmount idle layers");
        }
        self.look_at_images();
    }

    fn sweep(&self, idle: Duration) {
        self.parts.guests.sweep(|| {
            let rows = self.parts.store.list(&Filters::default());
            rows.iter().filter(|row| row.kind == Kind::Active).map(|row| row.id).collect()
        });
        self.parts.disks.sweep(|| self.parts.snapshots.needs(), idle);
        self.parts.layers.sweep(|| self.parts.snapshots.needs(), idle);
    }
}
