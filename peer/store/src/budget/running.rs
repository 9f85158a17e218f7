//! The tasks that running preheats need. This list is in memory: after a restart the scheduler repeats its orders.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_types::TaskId;
use parking_lot::Mutex;

use crate::room::{Rank, Shortage};

/// Protects the tasks of one running preheat until it is dropped.
#[derive(Debug)]
pub struct PreheatHold {
    needs: Arc<Mutex<HashMap<TaskId, Need>>>,
    tasks: HashSet<TaskId>,
    will_be_kept: bool,
}

#[derive(Debug, Default)]
pub(super) struct RunningPreheats {
    needs: Arc<Mutex<HashMap<TaskId, Need>>>,
    /// Which downloads have lacked room since the last [`Self::were_refused_alone`].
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

impl PreheatHold {
    /// Notes that a task's download has succeeded or failed, so that only its stored bytes count from now on.
    pub fn settle(&self, task: TaskId) {
        self.expect(task, 0);
    }

    /// The shortage for which the store has refused data of the task since the last [`Self::forget_refusal`].
    pub fn refusal(&self, task: TaskId) -> Option<Shortage> {
        self.needs.lock().get(&task)?.refusal
    }

    pub fn forget_refusal(&self, task: TaskId) {
        self.needs.lock().entry(task).and_modify(|need| need.refusal = None);
    }

    pub(super) fn expect(&self, task: TaskId, bytes: u64) {
        self.needs.lock().entry(task).and_modify(|need| need.expected_bytes = bytes);
    }

    pub(super) fn tasks(&self) -> &HashSet<TaskId> {
        &self.tasks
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

impl RunningPreheats {
    pub fn hold(&self, tasks: &[TaskId], will_be_kept: bool) -> PreheatHold {
        let (tasks, mut needs) = (tasks.iter().copied().collect::<HashSet<_>>(), self.needs.lock());
        for task in &tasks {
            let need = needs.entry(*task).or_default();
            need.holds += 1;
            need.keeping_holds += usize::from(will_be_kept);
        }
        PreheatHold { needs: self.needs.clone(), tasks, will_be_kept }
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.count(task) > 0
    }

    pub fn count(&self, task: TaskId) -> usize {
        self.needs.lock().get(&task).map_or(0, |need| need.holds)
    }

    /// The rank that the running preheats alone give a task.
    pub fn rank(&self, task: TaskId) -> Rank {
        match self.needs.lock().get(&task).map(|need| need.keeping_holds) {
            None => Rank::Cache,
            Some(0) => Rank::Wanted,
            Some(_) => Rank::Kept,
        }
    }

    pub fn to_be_kept(&self) -> Vec<TaskId> {
        self.needs.lock().iter().filter(|(_, need)| need.keeping_holds > 0).map(|(task, _)| *task).collect()
    }

    pub fn expected_bytes(&self, task: TaskId) -> u64 {
        self.needs.lock().get(&task).map_or(0, |need| need.expected_bytes)
    }

    pub fn note_refusal(&self, task: TaskId, shortage: Shortage) {
        self.needs.lock().entry(task).and_modify(|need| need.refusal = Some(shortage));
        self.refused_preheat.store(true, Ordering::Relaxed);
    }

    pub fn note_other_refusal(&self) {
        self.refused_other.store(true, Ordering::Relaxed);
    }

    /// True when a preheat has lacked room since the last call, and no other download has.
    pub fn were_refused_alone(&self) -> bool {
        let [preheat, other] =
            [&self.refused_preheat, &self.refused_other].map(|it| it.swap(false, Ordering::Relaxed));
        preheat && !other
    }
}
