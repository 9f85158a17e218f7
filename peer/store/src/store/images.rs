//! Layers that images of this node have.
//!
//! containerd lists such an image as pulled, and whoever starts it may have no registry any more. So where no limit is
//! set they count towards none, and go only when the disk itself is short, as any other snapshotter would keep them: the kubelet, or
//! whoever removes the image, makes room. What no image has is a cache. Nobody but this store can make room of it, so it goes before the
//! kubelet begins to remove images and to evict pods.

use std::path::Path;

use d7y_types::Sha256Digest;

use super::Store;
use crate::room::{Idle, RESERVE_BYTES, Shortage, file_system_bytes};

/// The kubelet removes images while less than this is free (`imageGCHighThresholdPercent`, 85)...
const CROWDED_PERCENT: u64 = 15;
/// ...until this is (`imageGCLowThresholdPercent`, 80).
const ROOMY_PERCENT: u64 = 20;

impl Store {
    /// The layers that images of this node have. Replaces the earlier set.
    pub fn set_images(&self, layers: impl IntoIterator<Item = Sha256Digest>) {
        self.images.set(layers);
        self.count_anew();
    }

    /// Lets the layers of images stay whatever the limit is. False until this is called.
    pub fn spare_images(&self, spared: bool) {
        self.images.spare(spared);
        self.count_anew();
    }

    /// True for a layer that goes before the kubelet begins to remove images.
    pub fn yields_to_pods(&self, layer: Sha256Digest) -> bool {
        self.images.are_spared() && !self.images.spares(layer)
    }

    /// The free bytes of the file system below which a layer goes. Whoever keeps a copy of it there leaves as many.
    pub fn floor_bytes(&self, layer: Sha256Digest) -> u64 {
        let all = file_system_bytes(&self.options.directory).filter(|_| self.yields_to_pods(layer));
        (all.unwrap_or(0) / 100 * CROWDED_PERCENT).max(RESERVE_BYTES)
    }

    /// The bytes of the cache that go at once when that floor is reached.
    pub(super) fn sweep_bytes(&self) -> u64 {
        let all = file_system_bytes(&self.options.directory).filter(|_| self.images.are_spared());
        all.unwrap_or(0) / 100 * (ROOMY_PERCENT - CROWDED_PERCENT)
    }

    /// Gives the kubelet back what it cannot remove itself.
    pub(super) fn leave_room_for_pods(&self) {
        if !self.images.are_spared() {
            return;
        }
        let excess = excess_bytes(&self.options.directory);
        if excess == 0 {
            return;
        }
        let which = Idle { of_images: false, ..self.short.lets_go(Shortage::Disk) };
        let (mut freed, _evicting) = (0, self.evicting.lock());
        while freed < excess
            && let Ok(Some(bytes)) = self.evict_oldest(None, which)
        {
            freed += bytes;
        }
    }
}

/// The bytes that are to go from a file system of which too little is free.
fn excess_bytes(directory: &Path) -> u64 {
    let Ok(stat) = rustix::fs::statvfs(directory) else { return 0 };
    let (all, free) = (stat.f_blocks, stat.f_bavail);
    let is_crowded = free.saturating_mul(100) < all.saturating_mul(CROWDED_PERCENT);
    let roomy = all / 100 * ROOMY_PERCENT;
    if is_crowded { roomy.saturating_sub(free).saturating_mul(stat.f_frsize) } else { 0 }
}
