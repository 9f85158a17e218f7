//! The protection of preheated content, and the check that a preheat fits.
//!
//! A running preheat has a [`PreheatHold`]. After it has succeeded, its content is *kept* until a given time, and it may be *pinned* too
//! (`pins`). Both lists are on disk. Kept and pinned tasks are evicted after the ordinary cache, and never for another preheat.
//! They still give way to every other download and to the floor.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;

use d7y_types::TaskId;

use super::Budget;
use super::pins::{PinError, PreheatContent};
use super::running::PreheatHold;
use crate::room::{Rank, Shortage};

/// The reason why a preheat does not fit into the store's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// It needs these bytes, which exceed the limit on their own.
    TooLarge(u64),
    /// It would fit without the content that other preheats keep or pin.
    Crowded,
}

impl Budget {
    /// Protects these tasks, which need not be in the store yet. If they will be kept, they rank with kept content from now on.
    pub fn hold_for_preheat(&self, content: &PreheatContent, will_be_kept: bool) -> PreheatHold {
        self.preheats.hold(content.tasks(), will_be_kept)
    }

    /// Checks that a preheat fits beside all that it may not evict, and counts it from now on. `missing` has the least size of each task
    /// that it must download. Tasks that several preheats share count once.
    pub fn admit_preheat(&self, hold: &PreheatHold, missing: &HashMap<TaskId, u64>) -> Result<(), Misfit> {
        let _admitting = self.admitting.lock();
        let own = self.bytes_of(hold.tasks().iter(), missing);
        let others = self.bytes_of(self.protected_tasks().difference(hold.tasks()), missing);
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        if own.saturating_add(others) > limit && !missing.is_empty() {
            return Err(if own > limit { Misfit::TooLarge(own) } else { Misfit::Crowded });
        }
        missing.iter().for_each(|(task, bytes)| hold.expect(*task, *bytes));
        Ok(())
    }

    /// True when content that other preheats keep or pin takes a part of the store.
    pub fn has_other_preheats(&self, hold: &PreheatHold) -> bool {
        self.bytes_of(self.protected_tasks().difference(hold.tasks()), &HashMap::new()) > 0
    }

    /// Pins the content until a time in seconds since 1970, and waits for the disk.
    ///
    /// Replaces an earlier pin of the same content. A layer that several images share stays pinned until the last of their times.
    pub fn pin_until(&self, content: &PreheatContent, until: u64) -> Result<(), PinError> {
        let sizes = self.contents.all().into_iter().map(|task| (task.digest(), task.kept_bytes()));
        let sizes: Vec<_> = sizes.filter(|(task, _)| !self.contents.images.spares(*task)).collect();
        self.pins.set(content, until, &sizes, self.limit_bytes.load(Ordering::Relaxed))
    }

    /// Keeps each content at least until its time in seconds since 1970, and waits for the disk once.
    pub fn keep_until(&self, contents: &[(&PreheatContent, u64)]) -> Result<(), PinError> {
        self.kept.extend(contents)
    }

    /// Ends the content's keep time and its pin, and waits for the disk. Other preheats still protect the tasks that they share with it.
    pub fn release_preheated(&self, content: &PreheatContent) -> Result<(), PinError> {
        self.kept.remove(content).and(self.pins.remove(content))
    }

    /// True for a preheated task that may outlast its image. On a disk below the floor it may not: the kubelet removes images to free
    /// space, and evicts pods if that frees none. Asks the file system.
    pub fn outlasts_image(&self, task: TaskId) -> bool {
        (self.preheats.has(task) || self.is_kept_or_pinned(task)) && !self.is_below_floor()
    }

    /// True when a preheat has lacked room since the last call, and no other download has. That is no fault of the store.
    pub fn only_preheats_lacked_room(&self) -> bool {
        self.preheats.were_refused_alone()
    }

    pub(super) fn is_kept_or_pinned(&self, task: TaskId) -> bool {
        self.kept.end(task).or_else(|| self.pins.end(task)).is_some()
    }

    /// True for a task that a preheat downloads, and that no image, mount or volume needs.
    pub(super) fn is_only_preheated(&self, task: TaskId) -> bool {
        self.preheats.has(task) && !self.is_needed(task)
    }

    /// Records that a download has found no room, and returns the same shortage.
    pub(super) fn refuse(&self, user: Option<TaskId>, shortage: Shortage) -> Shortage {
        self.lacks_room();
        *self.contents.short.last.lock() = shortage;
        match user {
            Some(task) if self.is_only_preheated(task) => self.preheats.note_refusal(task, shortage),
            Some(_) => self.preheats.note_other_refusal(),
            None => {}
        }
        shortage
    }

    pub(super) fn rank(&self, task: TaskId) -> Rank {
        match self.preheats.rank(task) {
            _ if self.contents.images.has(task) => Rank::Image,
            _ if self.pins.end(task).is_some() => Rank::Pinned,
            _ if self.kept.end(task).is_some() => Rank::Kept,
            Rank::Cache if self.is_lacked(task) => Rank::Wanted,
            rank => rank,
        }
    }

    /// The tasks that are pinned or kept, or will be kept.
    pub(super) fn protected_tasks(&self) -> HashSet<TaskId> {
        [self.pins.tasks(), self.kept.tasks(), self.preheats.to_be_kept()].into_iter().flatten().collect()
    }

    /// The bytes of the limit that these tasks take, or will take at least. Small files at rest are not counted.
    fn bytes_of<'a>(&self, tasks: impl Iterator<Item = &'a TaskId>, missing: &HashMap<TaskId, u64>) -> u64 {
        let bytes = tasks.filter(|task| !self.contents.images.spares(**task)).map(|task| {
            let stored = self.contents.layers.lock().get(task).map_or(0, |layer| layer.kept_bytes());
            stored.max(self.preheats.expected_bytes(*task)).max(missing.get(task).copied().unwrap_or(0))
        });
        bytes.fold(0, u64::saturating_add)
    }
}
