//! Layers that images of this node have.
//!
//! containerd lists such an image as pulled, and its registry may be gone by the time it is started. These layers therefore have the same
//! right to the disk as containerd's own: only a configured limit evicts them, and the kubelet or a user frees space by removing the image.
//! Everything else is a cache, which the kubelet cannot remove. By default it evicts pods when less than 15 % of the disk is free, so the
//! cache is evicted earlier, whatever the limit is.

use std::sync::atomic::Ordering;

use d7y_types::{Content, Sha256Digest};

use super::Budget;
use super::evict::Idle;
use crate::error::StoreError;
use crate::holds::{Owner, Rank};
use crate::room::{RESERVE_BYTES, Shortage, Space};

/// A sweep frees this much more than the floor, so that the next one is not due at once.
const SWEEP_PERCENT: u64 = 2;
/// This far below the floor, only the layers of images are stored. The cache that is in use may fill the space in between.
const REFUSAL_PERCENT: u64 = 3;
/// A cache of 1/200 of the disk, at most 1 GiB, is never given up for the floor. It lets a peer work on a disk that others have filled.
const LEAST_CACHE_PART: u64 = 200;
const LEAST_CACHE_BYTES: u64 = 1 << 30;

impl Budget {
    /// The layers that images of this node have. Replaces the earlier set.
    pub fn set_images(&self, layers: impl IntoIterator<Item = Sha256Digest>) {
        self.contents.holds.set(Owner::Image, layers);
        self.contents.count_anew();
    }

    /// Lets the layers of images stay whatever the limit is. False until this is called.
    pub fn spare_images(&self, spared: bool) {
        self.contents.spares_images.store(spared, Ordering::Relaxed);
        self.contents.count_anew();
    }

    /// Sets the part of the file system that the cache leaves free. It is 0 until this is called.
    pub fn keep_free(&self, percent: u8) {
        self.keep_free_percent.store(percent.into(), Ordering::Relaxed);
    }

    /// True for a layer that goes before the kubelet begins to remove images.
    pub fn yields_to_pods(&self, layer: Sha256Digest) -> bool {
        self.floor_percent() > 0 && !self.contents.holds.has(layer, Owner::Image)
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
            let free_bytes =
                self.evict_cache(space, floor + space.percent(SWEEP_PERCENT), None, Rank::Wanted);
            // Preheated content goes only for the floor itself.
            self.evict_cache(Space { free_bytes, ..space }, floor, None, Rank::Pinned);
        }
    }

    /// Asks the file system.
    pub(super) fn is_below_floor(&self) -> bool {
        self.space_with_floor().is_some_and(|space| space.free_bytes < space.percent(self.floor_percent()))
    }

    /// The tasks that other peers still lack, which are evicted after the rest of the cache. Replaces the earlier set.
    pub fn set_lacked(&self, tasks: impl IntoIterator<Item = Sha256Digest>) {
        self.contents.holds.set(Owner::Followers, tasks);
    }

    pub fn is_lacked(&self, task: Sha256Digest) -> bool {
        self.contents.holds.has(task, Owner::Followers)
    }

    /// Evicts idle cache until `bytes` more fit above the floor. False when they do not. Asks the file system.
    pub(super) fn make_room_above_floor(&self, task: Sha256Digest, bytes: u64) -> bool {
        let Some(space) = self.space_with_floor() else { return true };
        let (is_preheat, is_within_least) = (self.is_only_preheated(task), bytes <= least_cache_bytes(space));
        let wanted = self.refusal_bytes(space, is_preheat).saturating_add(bytes);
        space.free_bytes >= wanted
            || (is_within_least && !self.exceeds_least_cache(space, if is_preheat { bytes } else { 0 }))
            || (space.free_bytes + self.kept_bytes() >= wanted
                && self.evict_cache(space, wanted, Some(task), Rank::Pinned) >= wanted)
    }

    /// As [`Self::make_room`], and keeps the floor.
    pub(crate) fn make_room_for(
        &self,
        bytes: u64,
        content: &Content,
        task: Sha256Digest,
    ) -> Result<(), StoreError> {
        self.make_room(bytes, task)?;
        let (is_preheat, Some(space)) = (self.is_only_preheated(task), self.free.estimate()) else {
            return Ok(());
        };
        let refusal = self.refusal_bytes(space, is_preheat);
        let floor = space.percent(self.floor_percent()).max(refusal);
        if space.free_bytes >= floor {
            return Ok(());
        }
        self.evict_cache(space, floor, Some(task), Rank::Pinned);
        // A blob of the mirror is checked once, with `reserve_above_floor`, because its client cannot wait for space.
        let is_exempt = match content.is_verbatim() {
            true => content.is_blob() && !is_preheat,
            false => self.contents.holds.rank(task) >= Rank::Image,
        };
        let is_low = self.free.estimate().is_some_and(|space| space.free_bytes < refusal);
        if is_low && !is_exempt && self.exceeds_least_cache(space, if is_preheat { bytes } else { 0 }) {
            return Err(StoreError::Full(self.refuse(Some(task), Shortage::Floor)));
        }
        Ok(())
    }

    /// Returns the bytes that are free afterwards.
    fn evict_cache(
        &self,
        space: Space,
        wanted_free_bytes: u64,
        user: Option<Sha256Digest>,
        most_rank: Rank,
    ) -> u64 {
        // A writer does not wait for an eviction that is under way. A preheat does, because it would fail without the space.
        let waits = user.is_some_and(|task| self.is_only_preheated(task));
        let Some(_evicting) = self.evicting.try_lock().or_else(|| waits.then(|| self.evicting.lock())) else {
            return space.free_bytes;
        };
        let which = Idle { most_rank, ..self.lets_go(Shortage::Floor) };
        let mut free_bytes = space.free_bytes;
        while free_bytes < wanted_free_bytes
            && self.exceeds_least_cache(space, 0)
            && let Ok(Some(bytes)) = self.evict_oldest(user, which)
        {
            free_bytes += bytes;
        }
        free_bytes
    }

    /// The part of `bytes`, which are free or evictable, that files can take before the floor refuses them. Volumes have `reserved_bytes`.
    pub(super) fn room_above_floor(&self, space: Space, bytes: u64, reserved_bytes: u64) -> u64 {
        let within_least = least_cache_bytes(space).saturating_sub(reserved_bytes);
        bytes.saturating_sub(self.refusal_bytes(space, false)).max(within_least)
    }

    /// The free bytes below which writes are refused. A preheat stops a little above the floor, because the next sweep would otherwise
    /// evict kept content for it.
    fn refusal_bytes(&self, space: Space, is_preheat: bool) -> u64 {
        match self.floor_percent() {
            percent @ 1.. if is_preheat => space.percent(percent) + space.percent(1).min(RESERVE_BYTES),
            percent => space.percent(percent.saturating_sub(REFUSAL_PERCENT)),
        }
    }

    /// The file system's space, unless there is no floor or the cache is too small to be given up for it.
    fn crowding_space(&self) -> Option<Space> {
        self.space_with_floor().filter(|space| self.exceeds_least_cache(*space, 0))
    }

    fn space_with_floor(&self) -> Option<Space> {
        (self.floor_percent() > 0).then(|| Space::of(&self.contents.options.directory))?
    }

    fn exceeds_least_cache(&self, space: Space, more_bytes: u64) -> bool {
        let (kept, least) = (self.kept_bytes().saturating_add(more_bytes), least_cache_bytes(space));
        let of_images = || self.taken(self.contents.holds.sizes(|owner| owner == Owner::Image)).of_limit;
        // Spared layers are not in that count.
        kept > least
            && (self.contents.spares_images.load(Ordering::Relaxed)
                || kept.saturating_sub(of_images()) > least)
    }

    fn floor_percent(&self) -> u64 {
        self.keep_free_percent.load(Ordering::Relaxed)
    }
}

fn least_cache_bytes(space: Space) -> u64 {
    (space.total_bytes / LEAST_CACHE_PART).min(LEAST_CACHE_BYTES)
}
