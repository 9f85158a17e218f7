//! Decides whether the files of a model fit, beside the images and the other held files.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use d7y_types::Sha256Digest;

use super::Budget;
use crate::holds::Hold;
use crate::room::{RESERVE_BYTES, Shortage, Space};

/// The bytes that further files can take if the cache is evicted for them, and the bound that they would reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileRoom {
    pub bytes: u64,
    pub bound: Shortage,
}

impl Budget {
    /// Asks the file system.
    pub fn room_for_files(&self) -> FileRoom {
        let (held, all) = (self.contents.held.sizes(), self.contents.all());
        let others = all.iter().filter(|task| !held.contains_key(&task.digest()));
        let staying: Vec<_> =
            others.filter(|task| self.is_needed(task.digest()) || task.is_retained()).collect();
        let held_bytes = held.values().copied().fold(0, u64::saturating_add);
        let counted = staying.iter().filter(|task| !self.contents.images.spares(task.digest()));
        let counted_bytes: u64 = counted.map(|task| task.kept_bytes()).sum();
        let to_limit = self.limit_bytes.load(Ordering::Relaxed).saturating_sub(counted_bytes);
        let evictable =
            self.usage().kept_bytes.saturating_sub(staying.iter().map(|task| task.kept_bytes()).sum());
        let on_disk =
            Space::of(&self.contents.options.directory).map_or((u64::MAX, Shortage::Disk), |space| {
                let all = space.free_bytes.saturating_add(evictable);
                let (to_full, to_floor) =
                    (all.saturating_sub(RESERVE_BYTES), self.room_above_floor(space, all));
                if to_floor < to_full { (to_floor, Shortage::Floor) } else { (to_full, Shortage::Disk) }
            });
        let (bytes, bound) = if to_limit <= on_disk.0 { (to_limit, Shortage::Limit) } else { on_disk };
        FileRoom { bytes: bytes.saturating_sub(held_bytes), bound }
    }

    /// Keeps these tasks, of these sizes, from eviction. They need not be in the store yet. Asks the file system.
    ///
    /// # Errors
    /// The tasks that are not held yet do not fit.
    pub fn hold_if_fitting(&self, files: &HashMap<Sha256Digest, u64>) -> Result<Hold, FileRoom> {
        let _admitting = self.admitting.lock();
        let new: Vec<_> = files.iter().filter(|(task, _)| !self.contents.held.has(**task)).collect();
        let (bytes, room) =
            (new.iter().map(|(_, bytes)| **bytes).fold(0, u64::saturating_add), self.room_for_files());
        if bytes > room.bytes {
            // Layers that only idle mounts keep are released when this count rises, so the next attempt may succeed.
            self.lacks_room();
            return Err(room);
        }
        Ok(self.hold(files))
    }

    /// The same for files that are in use already, whether they fit or not.
    pub fn hold(&self, files: &HashMap<Sha256Digest, u64>) -> Hold {
        self.contents.held.add(files)
    }
}
