//! Lower limits for tests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Budget;

impl Budget {
    /// Of tasks that nobody uses, no more are kept than fit into this number.
    pub fn set_most_tasks(&self, tasks: usize) {
        self.most_tasks.store(tasks, Ordering::Relaxed);
    }

    /// Of files that nobody has pinned, no more are kept in segments than this.
    pub fn set_most_small_tasks(&self, tasks: usize) {
        self.most_small_tasks.store(tasks, Ordering::Relaxed);
    }

    /// For how long layers are spared after their last use when the disk is short; a minute when not set.
    pub fn spare_for(&self, used_within: Duration) {
        *self.spared_for.lock() = used_within;
    }
}
