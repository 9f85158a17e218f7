//! Removes a preheated task on request, unless something else needs it.

use d7y_types::TaskId;

use super::Budget;
use crate::error::StoreError;
use crate::holds::Owner;

/// The result of a request to remove a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removed {
    /// The store does not have the task any more. The bytes are 0 if it did not have it before.
    Freed(u64),
    Stays(InUse),
}

/// The reason why a task is not removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InUse {
    #[error("an image of this node has it")]
    Image,
    #[error("it is mounted")]
    Mounted,
    #[error("a volume uses it")]
    Volume,
    #[error("it is pinned with `d7y task pin`")]
    Retained,
    #[error("a running preheat needs it")]
    RunningPreheat,
    #[error("another preheat keeps or pins it")]
    OtherPreheat,
    #[error("it is being downloaded")]
    Downloading,
}

impl Budget {
    /// Removes a task with any unfinished download of it, and waits for the disk. `own_holds` is the number of the caller's own
    /// preheat holds on the task, which do not keep it.
    pub fn remove_unused(&self, task_id: TaskId, own_holds: usize) -> Result<Removed, StoreError> {
        let _evicting = self.evicting.lock();
        let task = self.contents.tasks.lock().get(&task_id).cloned();
        let slot = self.contents.segments.read(task_id)?.map(|stored| stored.slot);
        let is_retained =
            task.as_ref().is_some_and(|it| it.is_retained()) || slot.as_ref().is_some_and(|it| it.is_pinned);
        if let Some(reason) = self.use_of(task_id, own_holds).or(is_retained.then_some(InUse::Retained)) {
            let is_here = task.is_some() || slot.is_some();
            return Ok(if is_here { Removed::Stays(reason) } else { Removed::Freed(0) });
        }
        self.contents.unfinished.drop_where(1, |unfinished, _| unfinished == task_id);
        self.contents.segments.remove(task_id)?;
        self.contents.loaded.lock().remove(&task_id);
        if task.is_none() {
            return Ok(Removed::Freed(slot.map_or(0, |slot| slot.bytes.into())));
        }
        // A container may have mounted it meanwhile.
        let is_mounted = || self.contents.is_mounted(task_id);
        let freed = self.delete(|layers| layers.get(&task_id).filter(|_| !is_mounted()).cloned())?;
        Ok(match freed {
            None if is_mounted() => Removed::Stays(InUse::Mounted),
            freed => Removed::Freed(freed.map_or(0, |(_, bytes)| bytes)),
        })
    }

    fn use_of(&self, task: TaskId, own_holds: usize) -> Option<InUse> {
        let holds = &self.contents.holds;
        let uses = [
            (holds.has(task, Owner::Image), InUse::Image),
            (holds.has(task, Owner::Mount), InUse::Mounted),
            (holds.on(task).any(|hold| matches!(hold.owner, Owner::Volume(_))), InUse::Volume),
            (self.running_preheats(task) > own_holds, InUse::RunningPreheat),
            (self.is_kept_or_pinned(task), InUse::OtherPreheat),
        ];
        uses.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
