//! The protection of preheated content.
//!
//! A running preheat has a [`Hold`]. After it has succeeded, its content is *kept* until a given time, and it may be *pinned* too
//! (`pins`). Kept and pinned tasks are evicted after the ordinary cache, and never for another preheat.
//! They still give way to every other download and to the floor.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use d7y_types::TaskId;

use super::Budget;
use super::pins::PreheatContent;
use crate::holds::{Hold, Owner, Rank};
use crate::room::Shortage;

impl Budget {
    /// Protects these tasks, which need not be in the store yet. If they will be kept, they rank with kept content from now on.
    pub fn hold_for_preheat(&self, content: &PreheatContent, will_be_kept: bool) -> Hold {
        let tasks = content.tasks().iter().map(|task| (*task, 0)).collect();
        self.contents.holds.hold(|id| Owner::RunningPreheat { id, will_be_kept }, &tasks)
    }

    /// True for a preheated task that may outlast its image. On a disk below the floor it may not: the kubelet removes images to free
    /// space, and evicts pods if that frees none. Asks the file system.
    pub fn outlasts_image(&self, task: TaskId) -> bool {
        (self.running_preheats(task) > 0 || self.is_kept_or_pinned(task)) && !self.is_below_floor()
    }

    /// True for a task that a running preheat, an image, a mount or a volume needs.
    pub fn is_needed(&self, task: TaskId) -> bool {
        self.running_preheats(task) > 0 || self.contents.holds.rank(task) >= Rank::Image
    }

    pub fn is_pinned_by_preheat(&self, task: TaskId) -> bool {
        self.contents.holds.on(task).any(|hold| matches!(hold.owner, Owner::Pin(_)))
    }

    /// True when a preheat has lacked room since the last call, and no other download has. That is no fault of the store.
    pub fn only_preheats_lacked_room(&self) -> bool {
        let [preheat, other] =
            [&self.refused_preheat, &self.refused_other].map(|it| it.swap(false, Ordering::Relaxed));
        preheat && !other
    }

    pub(super) fn running_preheats(&self, task: TaskId) -> usize {
        self.contents.holds.on(task).filter(|hold| hold.owner.is_running_preheat()).count()
    }

    pub(super) fn is_kept_or_pinned(&self, task: TaskId) -> bool {
        self.contents.holds.on(task).any(|hold| hold.until.is_some())
    }

    /// True for a task that a preheat downloads, and that no image, mount or volume needs.
    pub(super) fn is_only_preheated(&self, task: TaskId) -> bool {
        self.running_preheats(task) > 0 && self.contents.holds.rank(task) < Rank::Image
    }

    /// Records that a download has found no room, and returns the same shortage.
    pub(super) fn refuse(&self, user: Option<TaskId>, shortage: Shortage) -> Shortage {
        self.lacks_room();
        *self.contents.last_shortage.lock() = shortage;
        match user {
            Some(task) if self.is_only_preheated(task) => {
                self.contents.holds.change(task, |hold| hold.refusal = Some(shortage));
                self.refused_preheat.store(true, Ordering::Relaxed);
            }
            Some(_) => self.refused_other.store(true, Ordering::Relaxed),
            None => {}
        }
        shortage
    }

    /// The tasks that are pinned or kept, or will be kept.
    pub(super) fn protected_tasks(&self) -> HashSet<TaskId> {
        self.contents.holds.sizes(Owner::is_lasting_preheat).into_keys().collect()
    }
}
