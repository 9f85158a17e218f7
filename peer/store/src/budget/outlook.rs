//! The order of eviction, as people are told of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_types::TaskId;

use super::Budget;
use crate::holds::{Owner, Rank};
use crate::room::free_bytes;
use crate::task::StoredTask;

/// The reason why a task is still here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tenure {
    Mounted,
    /// By `d7y task pin`.
    Pinned,
    /// By a preheat, until this time in seconds since 1970.
    PinnedUntil(u64),
    /// By a preheat that has succeeded, until this time in seconds since 1970.
    KeptUntil(u64),
    /// It goes with its image.
    Image,
    /// About so many bytes of other content can come before it goes, unless it is used meanwhile. Quotas and the number of tasks are
    /// left out of account.
    Cached {
        room_bytes: u64,
    },
}

impl Budget {
    /// The tasks that are not at rest in segments, the one that was used last first. Asks the file system.
    pub fn outlook(&self) -> Vec<(Arc<StoredTask>, Tenure)> {
        let mut all = self.contents.all();
        all.sort_by_cached_key(|task| (task.last_use(), task.digest()));
        let to_limit = self.limit_bytes.load(Ordering::Relaxed).saturating_sub(self.kept_bytes());
        let free = free_bytes(&self.contents.options.directory).unwrap_or(u64::MAX);
        let (mut disk, mut older) = (None, 0_u64);
        let mut tenure = |task: &StoredTask| match (task.digest(), self.preheat_tenure(task.digest())) {
            (id, _) if self.contents.holds.rank(id) == Rank::InUse => Tenure::Mounted,
            _ if task.is_retained() => Tenure::Pinned,
            (_, Some(tenure)) => tenure,
            (id, _) if self.contents.spares(id) => Tenure::Image,
            (id, _) => {
                let (floor, sweep) = *disk.get_or_insert_with(|| (self.floor_bytes(id), self.sweep_bytes()));
                let on_disk = free.saturating_sub(floor).saturating_add(older.saturating_sub(sweep));
                let room_bytes = on_disk.min(to_limit.saturating_add(older));
                older += task.kept_bytes();
                Tenure::Cached { room_bytes }
            }
        };
        let tenures: Vec<_> = all.iter().map(|task| tenure(task)).collect();
        all.into_iter().zip(tenures).rev().collect()
    }

    /// The pin or the keep time, whichever ends later.
    fn preheat_tenure(&self, task: TaskId) -> Option<Tenure> {
        let ends = self.contents.holds.on(task).map(|hold| (hold.until, matches!(hold.owner, Owner::Pin(_))));
        let (until, is_pin) = ends.max()?;
        until.map(if is_pin { Tenure::PinnedUntil } else { Tenure::KeptUntil })
    }
}
