//! Decides whether content fits beside the tasks that it may not evict.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use d7y_types::TaskId;

use super::Budget;
use crate::holds::{Hold, Owner, Rank, Sizes};
use crate::room::{RESERVE_BYTES, Shortage, Space};

/// The bytes that further content can take if the cache is evicted for it, and the bound that it would reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    pub bytes: u64,
    pub bound: Shortage,
}

/// The reason why a preheat does not fit into the store's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// It needs these bytes, which exceed the limit on their own.
    TooLarge(u64),
    /// It would fit without the content that other preheats keep or pin.
    Crowded,
}

/// The bytes that a set of tasks takes, or will take at least. Small files at rest are not counted.
#[derive(Debug, Default)]
pub(super) struct Taken {
    on_disk: u64,
    pub of_limit: u64,
    /// The sizes that claims have reserved.
    reserved: u64,
}

impl Budget {
    /// False when a task of this size would not fit even into an empty store. Asks the file system.
    pub fn could_keep(&self, bytes: u64) -> bool {
        bytes <= self.room(&Taken::default(), &[Shortage::Limit, Shortage::Disk]).bytes
    }

    /// The room for the layers of images. They come before the data that volumes have yet to download. Asks the file system.
    pub fn room_for_images(&self) -> Room {
        let bounds = [Shortage::Limit, Shortage::Disk];
        let is_spared = self.contents.spares_images.load(Ordering::Relaxed);
        self.room(&self.staying_now(), if is_spared { &bounds[1..] } else { &bounds })
    }

    /// The room for the files of another volume. Asks the file system.
    pub fn room_for_files(&self) -> Room {
        self.room(&self.taken(self.staying()), &[Shortage::Limit, Shortage::Disk, Shortage::Floor])
    }

    /// Keeps a volume's files, of these sizes, from eviction. They need not be in the store yet. Asks the file system.
    ///
    /// # Errors
    /// The files that no volume holds yet do not fit.
    pub fn hold_if_fitting(&self, files: &HashMap<TaskId, u64>) -> Result<Hold, Room> {
        let _admitting = self.admitting.lock();
        let held = self.contents.holds.sizes(|owner| matches!(owner, Owner::Volume(_)));
        let new = files.iter().filter(|(task, _)| !held.contains_key(task));
        let room = self.room_for_files();
        if new.map(|(_, bytes)| *bytes).fold(0, u64::saturating_add) > room.bytes {
            // Layers that only idle mounts keep are released when this count rises, so the next attempt may succeed.
            self.lacks_room();
            return Err(room);
        }
        Ok(self.hold(files))
    }

    /// The same for files that are in use already, whether they fit or not.
    pub fn hold(&self, files: &HashMap<TaskId, u64>) -> Hold {
        self.contents.holds.hold(Owner::Volume, files)
    }

    /// Checks that a preheat fits beside the other preheats, and counts it from now on. `missing` has the least size of each task that
    /// it must download. Tasks that several preheats share count once.
    pub fn admit_preheat(&self, hold: &Hold, missing: &HashMap<TaskId, u64>) -> Result<(), Misfit> {
        let _admitting = self.admitting.lock();
        let mut own = hold.sizes();
        own.extend(missing);
        let bytes = self.taken(own).of_limit;
        if !missing.is_empty() && bytes > self.room(&self.other_preheats(hold), &[Shortage::Limit]).bytes {
            let is_too_large = bytes > self.limit_bytes.load(Ordering::Relaxed);
            return Err(if is_too_large { Misfit::TooLarge(bytes) } else { Misfit::Crowded });
        }
        missing.iter().for_each(|(task, bytes)| hold.expect(*task, *bytes));
        Ok(())
    }

    /// True when content that other preheats keep or pin takes a part of the store.
    pub fn has_other_preheats(&self, hold: &Hold) -> bool {
        self.other_preheats(hold).of_limit > 0
    }

    /// The bytes that a full disk can evict.
    pub(super) fn evictable_bytes(&self) -> u64 {
        self.usage().kept_bytes.saturating_sub(self.staying_now().on_disk)
    }

    pub(super) fn taken(&self, tasks: impl IntoIterator<Item = (TaskId, u64)>) -> Taken {
        let mut taken = Taken::default();
        for (task, reserved) in tasks {
            let bytes = self.contents.peek(task).map_or(0, |layer| layer.kept_bytes()).max(reserved);
            taken.on_disk = taken.on_disk.saturating_add(bytes);
            taken.reserved = taken.reserved.saturating_add(reserved);
            if !self.contents.spares(task) {
                taken.of_limit = taken.of_limit.saturating_add(bytes);
            }
        }
        taken
    }

    /// The room beside `staying` at the tightest of the `bounds`.
    fn room(&self, staying: &Taken, bounds: &[Shortage]) -> Room {
        let space = Space::of(&self.contents.options.directory);
        let on_disk = |space: Space| {
            space.free_bytes.saturating_add(self.usage().kept_bytes).saturating_sub(staying.on_disk)
        };
        let bytes = |bound| match (bound, space) {
            (Shortage::Limit, _) => self.limit_bytes.load(Ordering::Relaxed).saturating_sub(staying.of_limit),
            (Shortage::Disk, Some(space)) => on_disk(space).saturating_sub(RESERVE_BYTES),
            (Shortage::Floor, Some(space)) => self.room_above_floor(space, on_disk(space), staying.reserved),
            _ => u64::MAX,
        };
        let rooms = bounds.iter().map(|bound| Room { bytes: bytes(*bound), bound: *bound });
        rooms.min_by_key(|room| room.bytes).expect("each caller names a bound")
    }

    /// The tasks that a full disk does not evict.
    fn staying(&self) -> Sizes {
        let retained = self.contents.all().into_iter().filter(|task| task.is_retained());
        let mut staying: Sizes = retained.map(|task| (task.digest(), 0)).collect();
        staying.extend(self.contents.holds.sizes(|owner| owner.rank() >= Rank::Image));
        staying
    }

    /// The bytes that those tasks and all unfinished downloads have on disk now.
    fn staying_now(&self) -> Taken {
        let stored = self.taken(self.staying().into_keys().map(|task| (task, 0)));
        Taken { on_disk: stored.on_disk + self.contents.staged_bytes.load(Ordering::Relaxed), ..stored }
    }

    fn other_preheats(&self, hold: &Hold) -> Taken {
        let (all, own) = (self.contents.holds.sizes(Owner::is_lasting_preheat), hold.sizes());
        self.taken(all.into_iter().filter(|(task, _)| !own.contains_key(task)))
    }
}
