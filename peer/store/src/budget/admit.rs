//! Decides whether a download that is checked only once fits on its disk, and reserves its space.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

use d7y_types::Sha256Digest;

use super::Budget;
use super::reservations::{Purpose, Reservation};
use crate::room::{RESERVE_BYTES, Shortage, free_bytes};

/// The reason why no space was reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoSpace {
    /// Other downloads have reserved it. They may need less than they expected.
    Reserved,
    Full,
}

/// The file system to which another process writes a blob, as that process sees it.
#[derive(Debug, Clone, Copy)]
pub struct Destination {
    /// Its `st_dev`.
    pub device: u64,
    pub free_bytes: u64,
    /// The bytes that must still be free afterwards.
    pub keep_free_bytes: u64,
}

impl Budget {
    /// Reserves space for a task above the floor, and evicts idle cache for it. Asks the file system.
    pub fn reserve_above_floor(&self, task: Sha256Digest, bytes: u64) -> Result<Reservation, NoSpace> {
        let _admitting = self.admitting.lock();
        self.admit(task, bytes)
    }

    /// The same for the cache's copy of a layer's blob, which must also leave the space that incomplete images need.
    pub fn reserve_blob_copy(&self, task: Sha256Digest, bytes: u64) -> Option<Reservation> {
        let _admitting = self.admitting.lock();
        let fits = self.clear_disk(bytes.saturating_add(RESERVE_BYTES), task);
        fits.then(|| self.admit(task, bytes).ok()).flatten()
    }

    /// Reserves space for the copy of a task that another process writes. On the store's file system, incomplete images come before the
    /// copy, and idle cache is evicted for it. Asks the file system.
    pub fn reserve_at(&self, to: Destination, task: Sha256Digest, bytes: u64) -> Option<Reservation> {
        let (_admitting, wanted) = (self.admitting.lock(), bytes.saturating_add(to.keep_free_bytes));
        if self.contents.options.directory.metadata().is_ok_and(|own| own.dev() == to.device) {
            return self.clear_disk(wanted, task).then(|| self.reservations.add(Purpose::Beside, bytes));
        }
        let purpose = Purpose::Elsewhere(to.device);
        let unreserved = to.free_bytes.saturating_sub(self.reservations.bytes(|held| held == purpose));
        (unreserved >= wanted).then(|| self.reservations.add(purpose, bytes))
    }

    /// Sets the bytes that incomplete images will still take.
    pub fn set_incomplete_bytes(&self, bytes: u64) {
        self.incomplete_bytes.store(bytes, Ordering::Relaxed);
    }

    fn admit(&self, task: Sha256Digest, bytes: u64) -> Result<Reservation, NoSpace> {
        if let Some(shared) = self.reservations.of_task(task) {
            return Ok(shared);
        }
        let reserved = self.reservations.on_own_disk();
        if self.make_room_above_floor(task, bytes.saturating_add(reserved)) {
            return Ok(self.reservations.add(Purpose::Task(task), bytes));
        }
        Err(if reserved > 0 && self.make_room_above_floor(task, bytes) {
            NoSpace::Reserved
        } else {
            NoSpace::Full
        })
    }

    /// Evicts idle cache until `bytes` are free besides those that are reserved or owed. The task `last` is evicted after all others.
    fn clear_disk(&self, bytes: u64, last: Sha256Digest) -> bool {
        let incomplete_bytes = self.incomplete_bytes.load(Ordering::Relaxed);
        let wanted = bytes.saturating_add(self.reservations.on_own_disk()).saturating_add(incomplete_bytes);
        let mut free = free_bytes(&self.contents.options.directory).unwrap_or(u64::MAX);
        if free < wanted && wanted - free <= self.evictable_bytes() {
            let (_evicting, which) = (self.evicting.lock(), self.lets_go(Shortage::Disk));
            for spared in [Some(last), None] {
                while free < wanted
                    && let Ok(Some(freed)) = self.evict_oldest(spared, which)
                {
                    free += freed;
                }
            }
        }
        free >= wanted
    }
}
