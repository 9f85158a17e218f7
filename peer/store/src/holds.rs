//! [`Holds`]: the table of all holds on tasks. A hold delays or prevents a task's eviction, and may reserve a size for it.
//!
//! A task need not be in the store to have holds. Pins and keep times are also on disk (`budget/pins.rs`). The owners of the other
//! holds renew them after a restart. Only the mark of `d7y task pin` is not here, because it is deleted with its task (`retained`).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use d7y_types::{Sha256Digest, TaskId};
use parking_lot::Mutex;

use crate::room::Shortage;

/// The least size of each task in bytes, or 0 where only its stored bytes count.
pub(crate) type Sizes = HashMap<TaskId, u64>;

#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// No other lock is taken while this one is held.
    by_task: Mutex<HashMap<TaskId, Vec<TaskHold>>>,
    last_id: AtomicU64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct TaskHold {
    pub owner: Owner,
    /// The end in seconds since 1970.
    pub until: Option<u64>,
    /// The least size that the task will have.
    pub bytes: u64,
    /// The last shortage for which the store has refused the task's data.
    pub refusal: Option<Shortage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Mount,
    Volume(u64),
    Image,
    /// `d7y preheat --pin-until` for the content with this id.
    Pin(Sha256Digest),
    /// The keep time of a preheat that has succeeded.
    Keep(Sha256Digest),
    RunningPreheat {
        id: u64,
        will_be_kept: bool,
    },
    /// Other peers still lack the task.
    Followers,
}

/// The order of eviction: lower ranks go first. A task has the highest rank of its holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Cache,
    Wanted,
    Kept,
    Pinned,
    Image,
    /// It is never evicted.
    InUse,
}

/// The holds of one volume or running preheat. They end when this is dropped.
#[derive(Debug)]
pub struct Hold {
    holds: Arc<Holds>,
    owner: Owner,
}

impl Holds {
    /// Adds holds for the owner that `owner` makes of a new id.
    pub fn hold(self: &Arc<Self>, owner: impl FnOnce(u64) -> Owner, sizes: &Sizes) -> Hold {
        let owner = owner(self.last_id.fetch_add(1, Ordering::Relaxed));
        let holds = sizes.iter().map(|(task, bytes)| (*task, TaskHold { bytes: *bytes, ..owner.into() }));
        self.replace(|it| it == owner, holds);
        Hold { holds: self.clone(), owner }
    }

    /// Replaces the tasks of one owner, and returns the earlier ones.
    pub fn set(&self, owner: Owner, tasks: impl IntoIterator<Item = TaskId>) -> Vec<TaskId> {
        let holds: Vec<_> = tasks.into_iter().map(|task| (task, owner.into())).collect();
        self.replace(|it| it == owner, holds)
    }

    /// Replaces the holds of these owners in one step, and returns the tasks that they had.
    pub fn replace(
        &self,
        is_replaced: impl Fn(Owner) -> bool,
        new: impl IntoIterator<Item = (TaskId, TaskHold)>,
    ) -> Vec<TaskId> {
        let (mut all, mut before) = (self.by_task.lock(), Vec::new());
        all.retain(|task, holds| {
            before.extend(holds.extract_if(.., |hold| is_replaced(hold.owner)).map(|_| *task));
            !holds.is_empty()
        });
        new.into_iter().for_each(|(task, hold)| all.entry(task).or_default().push(hold));
        before
    }

    pub fn change(&self, task: TaskId, change: impl FnMut(&mut TaskHold)) {
        self.by_task.lock().get_mut(&task).into_iter().flatten().for_each(change);
    }

    /// The task's holds that have not ended.
    pub fn on(&self, task: TaskId) -> impl Iterator<Item = TaskHold> + use<> {
        self.by_task.lock().get(&task).cloned().into_iter().flatten().filter(TaskHold::lasts)
    }

    /// The holds of these owners that have not ended.
    pub fn of(&self, is_wanted: impl Fn(Owner) -> bool) -> Vec<(TaskId, TaskHold)> {
        let all = self.by_task.lock();
        let holds = all.iter().flat_map(|(task, holds)| holds.iter().map(|hold| (*task, *hold)));
        holds.filter(|(_, hold)| is_wanted(hold.owner) && hold.lasts()).collect()
    }

    /// The tasks of these owners, each with the largest size that one of them has reserved.
    pub fn sizes(&self, is_wanted: impl Fn(Owner) -> bool) -> Sizes {
        let mut sizes = Sizes::new();
        for (task, hold) in self.of(is_wanted) {
            let bytes = sizes.entry(task).or_default();
            *bytes = hold.bytes.max(*bytes);
        }
        sizes
    }

    pub fn has(&self, task: TaskId, owner: Owner) -> bool {
        self.on(task).any(|hold| hold.owner == owner)
    }

    pub fn rank(&self, task: TaskId) -> Rank {
        self.on(task).map(|hold| hold.owner.rank()).max().unwrap_or(Rank::Cache)
    }
}

impl TaskHold {
    fn lasts(&self) -> bool {
        self.until.is_none_or(|until| until > now())
    }
}

impl From<Owner> for TaskHold {
    fn from(owner: Owner) -> Self {
        Self { owner, until: None, bytes: 0, refusal: None }
    }
}

impl Owner {
    pub fn rank(self) -> Rank {
        match self {
            Self::Mount | Self::Volume(_) => Rank::InUse,
            Self::Image => Rank::Image,
            Self::Pin(_) => Rank::Pinned,
            Self::Keep(_) | Self::RunningPreheat { will_be_kept: true, .. } => Rank::Kept,
            Self::RunningPreheat { .. } | Self::Followers => Rank::Wanted,
        }
    }

    /// True for the holds that no other preheat may evict.
    pub fn is_lasting_preheat(self) -> bool {
        matches!(self.rank(), Rank::Kept | Rank::Pinned)
    }

    pub fn is_running_preheat(self) -> bool {
        matches!(self, Self::RunningPreheat { .. })
    }
}

impl Hold {
    /// Sets the least size that a task will have. With 0, only its stored bytes count, as when its download has ended.
    pub fn expect(&self, task: TaskId, bytes: u64) {
        self.change(task, |hold| hold.bytes = bytes);
    }

    /// The shortage for which the store has refused data of the task since the last [`Self::forget_refusal`].
    pub fn refusal(&self, task: TaskId) -> Option<Shortage> {
        self.holds.on(task).find(|hold| hold.owner == self.owner)?.refusal
    }

    pub fn forget_refusal(&self, task: TaskId) {
        self.change(task, |hold| hold.refusal = None);
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.holds.sizes(|owner| owner == self.owner)
    }

    fn change(&self, task: TaskId, change: impl Fn(&mut TaskHold)) {
        self.holds.change(task, |hold| {
            if hold.owner == self.owner {
                change(hold);
            }
        });
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.set(self.owner, []);
    }
}

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
