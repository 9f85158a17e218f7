//! The protection of preheated content, and the check that a preheat fits.
//!
//! A running preheat has a [`PreheatHold`]. After it has succeeded, its content is *kept* until a given time, and it may be *pinned* too
//! (`pins`). Both lists are on disk. Kept and pinned tasks are evicted after the ordinary cache, and never for another preheat.
//! They still give way to every other download and to the floor.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_types::TaskId;
use parking_lot::Mutex;

use super::Budget;
use super::pins::{PinError, PreheatContent};
use crate::room::{Rank, Shortage};

/// Protects the tasks of one running preheat until it is dropped.
#[derive(Debug)]
pub struct PreheatHold {
    needs: Arc<Mutex<HashMap<TaskId, Need>>>,
    tasks: HashSet<TaskId>,
    will_be_kept: bool,
}

/// The reason why a preheat does not fit into the store's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// It needs these bytes, which exceed the limit on their own.
    TooLarge(u64),
    /// It would fit without the content that other preheats keep or pin.
    Crowded,
}

#[derive(Debug, Default)]
pub(super) struct RunningPreheats {
    needs: Arc<Mutex<HashMap<TaskId, Need>>>,
    /// Which downloads have lacked room since the last [`Budget::only_preheats_lacked_room`].
    refused_preheat: AtomicBool,
    refused_other: AtomicBool,
}

/// The running preheats that need one task.
#[derive(Debug, Default)]
struct Need {
    holds: usize,
    /// The holds of preheats whose content will be kept.
    keeping_holds: usize,
    /// The least size that the task will have. 0 unless it is being downloaded.
    expected_bytes: u64,
    refusal: Option<Shortage>,
}

impl Budget {
    /// Protects these tasks, which need not be in the store yet. If they will be kept, they rank with kept content from now on.
    pub fn hold_for_preheat(&self, content: &PreheatContent, will_be_kept: bool) -> PreheatHold {
        let tasks: HashSet<_> = content.tasks().iter().copied().collect();
        let mut needs = self.preheats.needs.lock();
        for task in &tasks {
            let need = needs.entry(*task).or_default();
            need.holds += 1;
            need.keeping_holds += usize::from(will_be_kept);
        }
        PreheatHold { needs: self.preheats.needs.clone(), tasks, will_be_kept }
    }

    /// Checks that a preheat fits beside all that it may not evict, and counts it from now on. `missing` has the least size of each task
    /// that it must download. Tasks that several preheats share count once.
    pub fn admit_preheat(&self, hold: &PreheatHold, missing: &HashMap<TaskId, u64>) -> Result<(), Misfit> {
        let _admitting = self.admitting.lock();
        let own = self.bytes_of(hold.tasks.iter(), missing);
        let others = self.bytes_of(self.protected_tasks().difference(&hold.tasks), missing);
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        if own.saturating_add(others) > limit && !missing.is_empty() {
            return Err(if own > limit { Misfit::TooLarge(own) } else { Misfit::Crowded });
        }
        for (task, bytes) in missing {
            hold.change(*task, |need| need.expected_bytes = *bytes);
        }
        Ok(())
    }

    /// True when content that other preheats keep or pin takes a part of the store.
    pub fn has_other_preheats(&self, hold: &PreheatHold) -> bool {
        self.bytes_of(self.protected_tasks().difference(&hold.tasks), &HashMap::new()) > 0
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
        let RunningPreheats { refused_preheat, refused_other, .. } = &self.preheats;
        let [preheat, other] = [refused_preheat, refused_other].map(|it| it.swap(false, Ordering::Relaxed));
        preheat && !other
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
        match user.filter(|task| self.is_only_preheated(*task)) {
            Some(task) => {
                self.preheats.needs.lock().entry(task).and_modify(|need| need.refusal = Some(shortage));
                self.preheats.refused_preheat.store(true, Ordering::Relaxed);
            }
            None if user.is_some() => self.preheats.refused_other.store(true, Ordering::Relaxed),
            None => {}
        }
        shortage
    }

    pub(super) fn rank(&self, task: TaskId) -> Rank {
        let keeping_holds = self.preheats.needs.lock().get(&task).map(|need| need.keeping_holds);
        match keeping_holds {
            _ if self.contents.images.has(task) => Rank::Image,
            _ if self.pins.end(task).is_some() => Rank::Pinned,
            Some(1..) => Rank::Kept,
            _ if self.kept.end(task).is_some() => Rank::Kept,
            Some(0) => Rank::Wanted,
            None if self.is_lacked(task) => Rank::Wanted,
            None => Rank::Cache,
        }
    }

    /// The tasks that are pinned or kept, or will be kept.
    pub(super) fn protected_tasks(&self) -> HashSet<TaskId> {
        let mut tasks: HashSet<_> = self.pins.tasks().into_iter().chain(self.kept.tasks()).collect();
        let needs = self.preheats.needs.lock();
        tasks.extend(needs.iter().filter(|(_, need)| need.keeping_holds > 0).map(|(task, _)| *task));
        tasks
    }

    /// The bytes of the limit that these tasks take, or will take at least. Small files at rest are not counted.
    fn bytes_of<'a>(&self, tasks: impl Iterator<Item = &'a TaskId>, missing: &HashMap<TaskId, u64>) -> u64 {
        let bytes = tasks.filter(|task| !self.contents.images.spares(**task)).map(|task| {
            let stored = self.contents.layers.lock().get(task).map_or(0, |layer| layer.kept_bytes());
            let expected = self.preheats.needs.lock().get(task).map_or(0, |need| need.expected_bytes);
            stored.max(expected).max(missing.get(task).copied().unwrap_or(0))
        });
        bytes.fold(0, u64::saturating_add)
    }
}

impl RunningPreheats {
    pub fn has(&self, task: TaskId) -> bool {
        self.needs.lock().contains_key(&task)
    }

    pub fn count(&self, task: TaskId) -> usize {
        self.needs.lock().get(&task).map_or(0, |need| need.holds)
    }
}

impl PreheatHold {
    /// Notes that a task's download has succeeded or failed, so that only its stored bytes count from now on.
    pub fn settle(&self, task: TaskId) {
        self.change(task, |need| need.expected_bytes = 0);
    }

    /// The shortage for which the store has refused data of the task since the last [`Self::forget_refusal`].
    pub fn refusal(&self, task: TaskId) -> Option<Shortage> {
        self.needs.lock().get(&task)?.refusal
    }

    pub fn forget_refusal(&self, task: TaskId) {
        self.change(task, |need| need.refusal = None);
    }

    fn change(&self, task: TaskId, change: impl FnOnce(&mut Need)) {
        self.needs.lock().entry(task).and_modify(change);
    }
}

impl Drop for PreheatHold {
    fn drop(&mut self) {
        let mut needs = self.needs.lock();
        for task in &self.tasks {
            let Some(need) = needs.get_mut(task) else { continue };
            need.holds -= 1;
            need.keeping_holds -= usize::from(self.will_be_kept);
            if need.holds == 0 {
                needs.remove(task);
            }
        }
    }
}
