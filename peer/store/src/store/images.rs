//! Layers that images of this node have.
//!
//! containerd lists such an image as pulled, and whoever starts it may have no registry any more. So where no limit is
//! set they count towards none, and go only when the disk itself is short, as any other snapshotter would keep them: the kubelet, or
//! a user, frees space by removing the image. Everything else is a cache, which the kubelet cannot remove. By default it evicts pods
//! when less than 15 % of the disk is free, so the cache is evicted earlier, whatever the limit is.

use std::collections::hash_map::Entry;
use std::sync::atomic::Ordering;

use d7y_types::{Content, Sha256Digest};

use super::Store;
use crate::error::StoreError;
use crate::room::{RESERVE_BYTES, Shortage, Space};

/// A sweep frees this much more than the floor, so that the next one is not due at once.
const SWEEP_PERCENT: u64 = 2;
/// This far below the floor, only data that a container waits for is stored. The cache that is in use may fill the space in between.
const REFUSAL_PERCENT: u64 = 3;
/// A cache of 1/200 of the disk, at most 1 GiB, is never given up for the floor. It lets a peer work on a disk that others have filled.
const LEAST_CACHE_PART: u64 = 200;
const LEAST_CACHE_BYTES: u64 = 1 << 30;

/// The result of [`Store::waited_for`].
#[derive(Debug)]
pub struct WaitedFor<'a> {
    store: &'a Store,
    layer: Sha256Digest,
}

impl Drop for WaitedFor<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut readers) = self.store.images.waited_for.lock().entry(self.layer) {
            *readers.get_mut() -= 1;
            if *readers.get() == 0 {
                readers.remove();
            }
        }
    }
}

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

    /// Sets the part of the file system that the cache leaves free. It is 0 until this is called.
    pub fn keep_free(&self, percent: u8) {
        self.images.keep_free_percent.store(percent.into(), Ordering::Relaxed);
    }

    /// True for a layer that goes before the kubelet begins to remove images.
    pub fn yields_to_pods(&self, layer: Sha256Digest) -> bool {
        self.floor_percent() > 0 && !self.images.has(layer)
    }

    /// The free bytes of the file system below which a layer goes. Whoever keeps a copy of it there leaves as many.
    pub fn floor_bytes(&self, layer: Sha256Digest) -> u64 {
        let space = self.crowding_space().filter(|_| self.yields_to_pods(layer));
        space.map_or(0, |space| space.percent(self.floor_percent())).max(RESERVE_BYTES)
    }

    /// The bytes of the cache that go at once when that floor is reached.
    pub(super) fn sweep_bytes(&self) -> u64 {
        self.crowding_space().map_or(0, |space| space.percent(SWEEP_PERCENT))
    }

    /// Evicts idle cache from a disk that is below the floor. Asks the file system.
    pub(super) fn leave_room_for_pods(&self) {
        let Some(space) = self.crowding_space() else { return };
        let floor = space.percent(self.floor_percent());
        if space.free_bytes < floor {
            self.evict_cache(space, floor + space.percent(SWEEP_PERCENT), None);
        }
    }

    /// Marks a layer as waited for by a container until the result is dropped. Its chunks are stored below the floor meanwhile.
    pub fn waited_for(&self, layer: Sha256Digest) -> Option<WaitedFor<'_>> {
        (self.floor_percent() > 0).then(|| {
            *self.images.waited_for.lock().entry(layer).or_default() += 1;
            WaitedFor { store: self, layer }
        })
    }

    /// Evicts idle cache until `bytes` more fit above the floor. False when they do not. Asks the file system.
    pub fn make_room_above_floor(&self, bytes: u64) -> bool {
        let Some(space) = (self.floor_percent() > 0).then(|| Space::of(self.directory())).flatten() else {
            return true;
        };
        let wanted = self.refusal_bytes(space).saturating_add(bytes);
        space.free_bytes >= wanted
            || (bytes <= least_cache_bytes(space) && !self.can_give_up_cache(space))
            || (space.free_bytes + self.kept_bytes() >= wanted
                && self.evict_cache(space, wanted, None) >= wanted)
    }

    /// As [`Self::make_room`], and keeps the floor.
    pub(crate) fn make_room_for(
        &self,
        bytes: u64,
        content: &Content,
        task: Sha256Digest,
    ) -> Result<(), StoreError> {
        self.make_room(bytes, task)?;
        let percent = self.floor_percent();
        let Some(space) = self.free.estimate().filter(|space| space.free_bytes < space.percent(percent))
        else {
            return Ok(());
        };
        self.evict_cache(space, space.percent(percent), Some(task));
        if self.is_refused_by_floor(content, task) {
            self.lacks_room();
            *self.short.last.lock() = Shortage::Floor;
            return Err(StoreError::Full(Shortage::Floor));
        }
        Ok(())
    }

    /// True when the floor refuses this content now, by the last known free space.
    ///
    /// A blob of the mirror is checked once, with [`Self::make_room_above_floor`], because its client cannot wait for space.
    fn is_refused_by_floor(&self, content: &Content, task: Sha256Digest) -> bool {
        let Some(space) = self.free.estimate().filter(|space| space.free_bytes < self.refusal_bytes(*space))
        else {
            return false;
        };
        if content.is_verbatim() {
            return !content.is_blob() && self.can_give_up_cache(space);
        }
        let is_large = || match self.images.has(task) {
            true => self.usage().kept_bytes > least_cache_bytes(space),
            false => self.can_give_up_cache(space),
        };
        let is_waited_for = self.images.waited_for.lock().contains_key(&task);
        !is_waited_for && is_large()
    }

    /// Returns the bytes that are free afterwards.
    fn evict_cache(&self, space: Space, wanted_free_bytes: u64, user: Option<Sha256Digest>) -> u64 {
        // A writer does not wait for an eviction that is under way, and does not repeat it.
        let Some(_evicting) = self.evicting.try_lock() else { return space.free_bytes };
        let (mut free_bytes, which) = (space.free_bytes, self.short.lets_go(Shortage::Floor));
        while free_bytes < wanted_free_bytes
            && self.can_give_up_cache(space)
            && let Ok(Some(bytes)) = self.evict_oldest(user, which)
        {
            free_bytes += bytes;
        }
        free_bytes
    }

    /// The free bytes below which writes are refused.
    fn refusal_bytes(&self, space: Space) -> u64 {
        space.percent(self.floor_percent().saturating_sub(REFUSAL_PERCENT))
    }

    /// The file system's space, unless there is no floor or the cache is too small to be given up for it.
    fn crowding_space(&self) -> Option<Space> {
        let space = (self.floor_percent() > 0).then(|| Space::of(&self.options.directory)).flatten();
        space.filter(|space| self.can_give_up_cache(*space))
    }

    fn can_give_up_cache(&self, space: Space) -> bool {
        let (kept, least) = (self.kept_bytes(), least_cache_bytes(space));
        // Spared layers are not in that count.
        if kept <= least || self.images.are_spared() {
            return kept > least;
        }
        let of_images = self.layers().into_iter().filter(|layer| self.images.has(layer.digest()));
        kept.saturating_sub(of_images.map(|layer| layer.kept_bytes()).sum()) > least
    }

    fn floor_percent(&self) -> u64 {
        self.images.keep_free_percent.load(Ordering::Relaxed)
    }
}

fn least_cache_bytes(space: Space) -> u64 {
    (space.total_bytes / LEAST_CACHE_PART).min(LEAST_CACHE_BYTES)
}
