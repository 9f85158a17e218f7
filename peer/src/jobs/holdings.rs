//! Which parts of a preheat the store has now, in the form that this peer's role needs.

use std::sync::Arc;

use d7y_store::{Store, StoreError, StoredTask};
use d7y_types::Content;
use parking_lot::Mutex;

use crate::config::Role;

#[derive(Clone)]
pub(super) struct Holdings {
    pub store: Arc<Store>,
    pub role: Role,
    /// Held while keep times are written, so that a repeated check finds the result of the earlier one.
    pub keeping: Arc<Mutex<()>>,
}

impl Holdings {
    /// True when all of a task is here. Asks the file system.
    pub fn has_whole(&self, content: &Content) -> bool {
        let task_id = content.task();
        let Some(task) = self.store.task(task_id) else { return self.store.is_in_intact_segment(task_id) };
        self.store.present(&task).is_full() && !self.store.forget_if_deleted(&task)
    }

    pub fn missing(&self, task: &StoredTask) -> Vec<u32> {
        (0..task.chunk_count()).filter(|number| !self.store.present(task).get(*number)).collect()
    }

    /// The bytes of a task that are here, and all its bytes, as it is transferred.
    pub fn bytes(&self, task: &StoredTask) -> Result<(u64, u64), StoreError> {
        let chunks = task.chunks()?;
        let sizes = (0u32..).zip(&*chunks).map(|(number, chunk)| {
            let bytes = u64::from(chunk.frame_bytes);
            (if self.store.present(task).get(number) { bytes } else { 0 }, bytes)
        });
        Ok(sizes.fold((0, 0), |(done, total), (here, bytes)| (done + here, total + bytes)))
    }

    /// Recovers chunks that are here as frames, in other layers, or from an earlier boot. Any that fails is fetched later. Blocks.
    pub fn recover(&self, task: &StoredTask) {
        let duplicates = task.with_duplicates();
        for number in (0..task.chunk_count()).filter(|number| task.may_be_here(*number)) {
            match self.role {
                Role::Seed => {
                    drop(task.recheck().chunk(number).and_then(|()| self.store.take_duplicate(task, number)))
                }
                Role::Node if task.readable().get(number) => {}
                // `maintenance::dedup` copies these at the disk's rate.
                Role::Node
                    if self.store.disk_state().is_behind && duplicates.binary_search(&number).is_ok() => {}
                Role::Node => drop(self.store.recover(task, number)),
            }
        }
    }
}
