//! Eviction.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_types::{Content, Sha256Digest};

use super::Budget;
use crate::error::StoreError;
use crate::holds::Rank;
use crate::room::Shortage;
use crate::task::StoredTask;

/// Of too many tasks those up to this size go first: a directory of small files is not to push a model or a preheated image out.
const SMALL_BYTES: u64 = 1 << 20;
const IN_USE: Duration = Duration::from_secs(1);

/// The layers that may be evicted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Idle {
    pub unused_for: Duration,
    /// Higher ranks stay.
    pub most_rank: Rank,
    /// Larger ones stay.
    pub most_bytes: u64,
}

impl Budget {
    /// Each task has open files and some memory, however small it is.
    pub(crate) fn keep_few(&self, user: Sha256Digest) -> Result<(), StoreError> {
        let _evicting = self.evicting.lock();
        let any = self.lets_go(Shortage::Limit);
        // Not those that somebody is about to read.
        let unused_for = IN_USE.min(*self.spared_for.lock());
        // A search among small tasks must not take a preheated one while large ones are left.
        for which in [Idle { unused_for, most_bytes: SMALL_BYTES, most_rank: Rank::Wanted }, any] {
            while self.contents.tasks.lock().len() >= self.most_tasks.load(Ordering::Relaxed)
                && self.evict_one(Some(user), which)?.is_some()
            {}
        }
        Ok(())
    }

    /// A lower limit is reached with the next chunks: each evicts until there is room again.
    pub fn set_limit(&self, limit_bytes: u64) {
        self.limit_bytes.store(limit_bytes, Ordering::Relaxed);
    }

    /// The bytes that count towards the limit.
    pub(super) fn kept_bytes(&self) -> u64 {
        [&self.contents.layer_bytes, &self.contents.staged_bytes]
            .map(|bytes| bytes.load(Ordering::Relaxed))
            .into_iter()
            .chain([&self.beside_bytes, &self.leaving_bytes].map(|bytes| bytes.load(Ordering::Relaxed)))
            .chain([self.contents.segments.bytes()])
            .sum()
    }

    /// Counts what others keep in the store's directory towards the limit, instead of what they said before. Refused
    /// when there is no room: then the earlier number stands.
    pub fn count_beside(&self, bytes: u64) -> Result<(), StoreError> {
        let before = self.beside_bytes.swap(bytes, Ordering::Relaxed);
        self.keep_to_limit(0, None).inspect_err(|_| self.beside_bytes.store(before, Ordering::Relaxed))
    }

    /// The same at the start, when nobody has said yet what is mounted: nothing goes for it.
    pub fn begin_beside(&self, bytes: u64) {
        self.beside_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Room for a chunk, within the limit and on the disk.
    pub(crate) fn make_room(&self, bytes: u64, user: Sha256Digest) -> Result<(), StoreError> {
        if let Some(reservation) = self.reservations.of_task(user) {
            reservation.spend(bytes);
        }
        self.evict_until(Some(user), || self.shortage(bytes, user))
    }

    /// The same for a chunk that no other peer has. The limit gives way when all else is in use, and the floor does not apply.
    /// The limit does not give way to a preheat, because the next download would then evict kept content.
    pub(crate) fn make_needed_room(&self, bytes: u64, user: Sha256Digest) -> Result<(), StoreError> {
        match self.make_room(bytes, user) {
            Err(StoreError::Full(Shortage::Limit))
                if !self.is_disk_short(bytes) && !self.is_only_preheated(user) =>
            {
                Ok(())
            }
            made => made,
        }
    }

    /// Evicts until so many bytes more are within the limit.
    pub(crate) fn keep_to_limit(&self, bytes: u64, user: Option<Sha256Digest>) -> Result<(), StoreError> {
        self.evict_until(user, || self.exceeds_limit(bytes).then_some(Shortage::Limit))
    }

    /// The reason why something was not kept last.
    pub fn last_shortage(&self) -> Shortage {
        *self.contents.last_shortage.lock()
    }

    /// Drops the part of a registry's blob that a cancelled download has left.
    pub fn drop_unfinished_blob(&self, digest: Sha256Digest) {
        let is_it = |content: &Content| content.is_blob() && content.is_verbatim() && content.accepts(digest);
        self.contents.unfinished.drop_where(usize::MAX, |_, staging| is_it(staging.reference()));
    }

    /// Gives idle layers back to a disk that others fill, and those beyond a quota. To be called from time to time; without an idle layer there is
    /// nothing to be done here, and nothing is said.
    pub fn relieve_disk(&self) {
        self.contents.unfinished.drop_old();
        let relieved = self.evict_until(None, || self.is_disk_short(0).then_some(Shortage::Disk));
        match self.keep_to_quotas().and(relieved) {
            Ok(()) | Err(StoreError::Full(_)) => {}
            Err(error) => tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to evict layers from the cache"
            ),
        }
        self.leave_room_for_pods();
    }

    pub(super) fn lets_go(&self, shortage: Shortage) -> Idle {
        // Only a configured limit evicts the layers of images.
        let (unused_for, most_rank) = match shortage {
            Shortage::Limit => (Duration::ZERO, Rank::Image),
            _ => (*self.spared_for.lock(), Rank::Pinned),
        };
        Idle { unused_for, most_rank, most_bytes: u64::MAX }
    }

    pub(super) fn rank(&self, task: &StoredTask) -> Rank {
        let stays = task.is_retained() || self.contents.spares(task.digest());
        if stays { Rank::InUse } else { self.contents.holds.rank(task.digest()) }
    }

    fn shortage(&self, bytes: u64, user: Sha256Digest) -> Option<Shortage> {
        if self.exceeds_limit(bytes) && !self.contents.spares(user) {
            return Some(Shortage::Limit);
        }
        self.is_disk_short(bytes).then_some(Shortage::Disk)
    }

    fn exceeds_limit(&self, bytes: u64) -> bool {
        self.kept_bytes() + bytes > self.limit_bytes.load(Ordering::Relaxed)
    }

    fn evict_until(
        &self,
        user: Option<Sha256Digest>,
        shortage: impl Fn() -> Option<Shortage>,
    ) -> Result<(), StoreError> {
        if shortage().is_none() {
            return Ok(());
        }
        // One at a time, and until the space is free: others wait for it here rather than evict more.
        let _evicting = self.evicting.lock();
        while let Some(shortage) = shortage() {
            if !self.contents.unfinished.drop_idle(user)
                && self.evict_oldest(user, self.lets_go(shortage))?.is_none()
            {
                return Err(StoreError::Full(self.refuse(user, shortage)));
            }
        }
        Ok(())
    }

    /// Counts that what is wanted here does not fit, or not all of it at once.
    pub fn lacks_room(&self) {
        self.lacked_room.fetch_add(1, Ordering::Relaxed);
    }

    /// Drops a layer or a segment, whichever was used longer ago, and says what that gives. `evicting` is held.
    pub(super) fn evict_oldest(
        &self,
        user: Option<Sha256Digest>,
        which: Idle,
    ) -> Result<Option<u64>, StoreError> {
        let which = self.narrowed(which, user);
        if self.contents.segments.bytes() == 0 {
            return self.evict_one(user, which);
        }
        let task = self.oldest(&self.contents.tasks.lock(), user, which);
        let task = task.map(|task| (self.rank(&task), task.last_use()));
        let mut spared = self.protected_tasks();
        let is_segment_next = match self.contents.segments.oldest(which.unused_for, &spared) {
            Some(last_use) => task.is_none_or(|task| (Rank::Cache, last_use) <= task),
            // Preheated small files go after preheated layers.
            None if which.most_rank >= Rank::Pinned && task.is_none_or(|(rank, _)| rank == Rank::Image) => {
                spared = HashSet::new();
                self.contents.segments.oldest(which.unused_for, &spared).is_some()
            }
            None => false,
        };
        if !is_segment_next {
            return self.evict_one(user, which);
        }
        // What is pinned in it needs room itself before it gives any.
        self.evict_segment(&spared).or_else(|error| self.evict_one(user, which)?.map(Some).ok_or(error))
    }

    /// A preheat evicts neither kept or pinned content, nor the layers of images.
    fn narrowed(&self, which: Idle, user: Option<Sha256Digest>) -> Idle {
        match user.is_some_and(|task| self.is_only_preheated(task)) {
            true => Idle { most_rank: which.most_rank.min(Rank::Wanted), ..which },
            false => which,
        }
    }

    /// Drops the layer that was used longest ago, of those that nobody needs, and says what that gives. `evicting` is held.
    fn evict_one(&self, user: Option<Sha256Digest>, which: Idle) -> Result<Option<u64>, StoreError> {
        let which = self.narrowed(which, user);
        self.evict(|layers| self.oldest(layers, user, which))
    }

    /// Drops the layer that is chosen, and says what that gives. `evicting` is held.
    pub(super) fn evict(
        &self,
        choose: impl FnOnce(&HashMap<Sha256Digest, Arc<StoredTask>>) -> Option<Arc<StoredTask>>,
    ) -> Result<Option<u64>, StoreError> {
        let Some((layer, bytes)) = self.delete(choose)? else { return Ok(None) };
        self.evicted_layers.fetch_add(1, Ordering::Relaxed);
        tracing::info!(%layer, bytes, "evicted an unused layer from the cache");
        Ok(Some(bytes))
    }

    /// The same without counting it as an eviction. Also returns the layer's task.
    pub(crate) fn delete(
        &self,
        choose: impl FnOnce(&HashMap<Sha256Digest, Arc<StoredTask>>) -> Option<Arc<StoredTask>>,
    ) -> Result<Option<(Sha256Digest, u64)>, StoreError> {
        let _naming = self.contents.naming.lock();
        let mut layers = self.contents.tasks.lock();
        let Some(oldest) = choose(&layers).and_then(|chosen| layers.remove(&chosen.digest())) else {
            return Ok(None);
        };
        drop(layers);
        // Until it is deleted it takes room.
        let bytes = oldest.kept_bytes();
        self.leaving_bytes.fetch_add(bytes, Ordering::Relaxed);
        oldest.kept.leave();
        let deleted = self.contents.delete_task(&oldest);
        self.leaving_bytes.fetch_sub(bytes, Ordering::Relaxed);
        deleted?;
        self.free.freed(bytes);
        Ok(Some((oldest.digest(), bytes)))
    }

    fn oldest(
        &self,
        layers: &HashMap<Sha256Digest, Arc<StoredTask>>,
        user: Option<Sha256Digest>,
        which: Idle,
    ) -> Option<Arc<StoredTask>> {
        layers
            .values()
            .filter(|task| Some(task.digest()) != user && task.device_bytes() <= which.most_bytes)
            .filter(|task| !task.last_use.is_within(which.unused_for))
            .map(|task| (self.rank(task), task))
            .filter(|(rank, _)| *rank <= which.most_rank)
            .min_by_key(|(rank, task)| (*rank, task.last_use.place()))
            .map(|(_, task)| task.clone())
    }
}
