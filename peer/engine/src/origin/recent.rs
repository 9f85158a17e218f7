//! A bounded set of tasks.

use d7y_types::TaskId;
use parking_lot::Mutex;

use crate::bounded::Lru;
use crate::origin::names::MAX_TASKS;

/// The tasks that were added last. Forgetting an older task costs the registry at most one more read of it.
#[derive(Default)]
pub struct RecentTasks(Mutex<Lru<TaskId, (), MAX_TASKS>>);

impl RecentTasks {
    pub fn add(&self, task: TaskId) {
        self.0.lock().put(task, ());
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.0.lock().contains(&task)
    }
}
