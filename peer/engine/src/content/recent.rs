//! A bounded set of tasks.

use std::num::NonZeroUsize;

use d7y_types::TaskId;
use lru::LruCache;
use parking_lot::Mutex;

/// Forgetting an older task costs the registry at most one more read of it.
const MAX_TASKS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The tasks that were added last.
pub struct RecentTasks(Mutex<LruCache<TaskId, ()>>);

impl Default for RecentTasks {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_TASKS)))
    }
}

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
