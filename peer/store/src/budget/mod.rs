//! [`Budget`]: how much the store may keep, and what it evicts to stay within that.
//!
//! `evict` keeps the limits on bytes and tasks, `images` the part of the disk that must stay free, and `quotas` each application's limit.
//! `fit` decides whether content fits beside the tasks in `holds`. `preheats` and `pins` make the holds of preheats.
//! `reservations` lists the space that `admit` has set aside for downloads in progress.

pub(crate) mod admit;
mod evict;
pub(crate) mod fit;
mod images;
pub(crate) mod outlook;
pub(crate) mod pins;
mod preheats;
mod quotas;
pub(crate) mod removal;
pub(crate) mod reservations;
#[cfg(feature = "testing")]
mod testing;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use d7y_types::TaskId;
use parking_lot::Mutex;

use crate::contents::Contents;
use crate::error::StoreError;
use crate::holds::Rank;
use crate::room::FreeSpace;
use crate::segments::Moment;

/// Layers and files with a directory: two to four descriptors each, of half a million that a process may have, and a quarter of what a
/// scheduler takes of one peer.
const MOST_TASKS: usize = 16_384;
/// In segments: 9 MiB of catalogue, and 16 MiB of tables to be read at a start.
const MOST_SMALL_TASKS: usize = 262_144;
/// A short disk evicts no layer that was used this recently. An image's layers are opened one after the other, and claimed only when
/// all are mounted, so they would otherwise evict each other.
const SPARED: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Usage {
    pub kept_bytes: u64,
    pub limit_bytes: u64,
    pub layers: usize,
    pub evicted_layers: u64,
    /// The number of times that there was no room for something, and no layer that could be evicted, since the start.
    pub lacked_room: u64,
    /// Of frames that were taken from other layers instead of being fetched, since the start.
    pub reused_bytes: u64,
    /// Chunks, frames and files that were found not to be what was written, since the start.
    pub damaged_chunks: u64,
}

#[derive(Debug)]
pub struct Budget {
    contents: Arc<Contents>,
    limit_bytes: AtomicU64,
    most_tasks: AtomicUsize,
    most_small_tasks: AtomicUsize,
    free: FreeSpace,
    /// In bytes, by application.
    quotas: Mutex<HashMap<String, u64>>,
    /// The part of the file system that the cache leaves free, or 0.
    keep_free_percent: AtomicU64,
    spared_for: Mutex<Duration>,
    /// Held while a list of `pins` is written, so that eviction never waits for the disk.
    listing: Mutex<()>,
    /// Which downloads have lacked room since the last [`Self::only_preheats_lacked_room`].
    refused_preheat: AtomicBool,
    refused_other: AtomicBool,
    reservations: reservations::Reservations,
    /// Held from a check of the free space until its reservation is made. Taken before `evicting`.
    admitting: Mutex<()>,
    /// The bytes that incomplete images will still take.
    incomplete_bytes: AtomicU64,
    evicted_layers: AtomicU64,
    lacked_room: AtomicU64,
    /// The bytes in the directory besides layers.
    beside_bytes: AtomicU64,
    /// Of layers that are being deleted.
    leaving_bytes: AtomicU64,
    /// Held by who makes room; taken before `naming`.
    evicting: Mutex<()>,
}

impl Budget {
    pub(crate) fn new(contents: &Arc<Contents>) -> Self {
        let [evicted_layers, lacked_room, beside_bytes, leaving_bytes] = Default::default();
        let budget = Self {
            contents: contents.clone(),
            limit_bytes: AtomicU64::new(contents.options.limit_bytes),
            most_tasks: AtomicUsize::new(MOST_TASKS),
            most_small_tasks: AtomicUsize::new(MOST_SMALL_TASKS),
            free: FreeSpace::default(),
            quotas: Mutex::default(),
            keep_free_percent: AtomicU64::new(0),
            spared_for: Mutex::new(SPARED),
            listing: Mutex::default(),
            refused_preheat: AtomicBool::new(false),
            refused_other: AtomicBool::new(false),
            reservations: reservations::Reservations::default(),
            admitting: Mutex::default(),
            incomplete_bytes: AtomicU64::new(0),
            evicted_layers,
            lacked_room,
            beside_bytes,
            leaving_bytes,
            evicting: Mutex::default(),
        };
        budget.read_lists();
        budget
    }

    /// Without the counts of reused and damaged chunks, which the store adds.
    pub(crate) fn usage(&self) -> Usage {
        let with_directory = self.contents.tasks.lock().len();
        Usage {
            kept_bytes: self.kept_bytes() + self.contents.spared_bytes.load(Ordering::Relaxed),
            limit_bytes: self.limit_bytes.load(Ordering::Relaxed),
            layers: with_directory + self.contents.segments.len(),
            evicted_layers: self.evicted_layers.load(Ordering::Relaxed),
            lacked_room: self.lacked_room.load(Ordering::Relaxed),
            reused_bytes: 0,
            damaged_chunks: 0,
        }
    }

    /// True when the disk has no room for so many more bytes.
    pub(crate) fn is_disk_short(&self, bytes: u64) -> bool {
        let unwritten = || self.contents.buffer.read(|rules| rules.pieces.stored_bytes);
        self.free.is_short(&self.contents.options.directory, bytes, unwritten)
    }

    /// Evicts segments until one more small file may be kept.
    pub(crate) fn keep_few_small(&self) -> Result<(), StoreError> {
        let are_many = || self.contents.segments.len() >= self.most_small_tasks.load(Ordering::Relaxed);
        if are_many() {
            let _evicting = self.evicting.lock();
            let protected = self.protected_tasks();
            while are_many() && self.evict_segment(&protected)?.is_some() {}
        }
        Ok(())
    }

    /// Deletes the oldest segment except for its `spared` files, and returns the freed bytes. `evicting` is held.
    fn evict_segment(&self, spared: &HashSet<TaskId>) -> Result<Option<u64>, StoreError> {
        let Some(written) = self.contents.segments.oldest(Duration::ZERO, spared) else { return Ok(None) };
        let loaded: Vec<_> = self.contents.loaded.lock().values().cloned().collect();
        let used = loaded.iter().filter(|layer| layer.last_use() > written);
        used.for_each(|layer| self.contents.segments.note_use(layer.digest()));
        let kept = self.contents.holds.sizes(|owner| owner.rank() >= Rank::Kept);
        kept.into_keys().for_each(|task| self.contents.segments.note_use(task));
        let before = self.contents.segments.len();
        let Some(bytes) = self.contents.segments.evict(self.moment(), spared)? else { return Ok(None) };
        let tasks = before.saturating_sub(self.contents.segments.len());
        self.contents
            .let_go(|layer| layer.readable().is_full() && !self.contents.segments.has(layer.digest()));
        self.evicted_layers.fetch_add(tasks as u64, Ordering::Relaxed);
        self.free.freed(bytes);
        tracing::info!(tasks, bytes, "evicted unused small files from the cache");
        Ok(Some(bytes))
    }

    pub(crate) fn moment(&self) -> Moment {
        let limit_bytes = self.limit_bytes.load(Ordering::Relaxed);
        Moment { limit_bytes, place: self.contents.clock.fetch_add(1, Ordering::Relaxed) }
    }
}
