//! Small files: in memory until they are whole, in a segment from then on, and a [`StoredTask`] only while they are in use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_image::LayerIndex;
use d7y_types::{Content, TaskId};

use super::Store;
use crate::error::StoreError;
use crate::segment::{Record, Slot};
use crate::segments::Stored;
use crate::staging::Staging;
use crate::summary::Summary;
use crate::task::{StoredTask, small::Small};

/// In memory though nobody uses them: a descriptor each, and 16 MiB at most.
const MOST_IDLE: usize = 256;
/// In memory at all. Whoever has one that is dropped reads on.
const MOST_LOADED: usize = 4096;

/// Some of the files in segments, the newest first.
#[derive(Debug)]
pub struct Page {
    pub tasks: Vec<Summary>,
    /// The place to go on from; none after the last page.
    pub next: Option<u64>,
}

impl Store {
    /// The task, also where it is at rest in a segment: then it is read and verified, and [`Self::task`] has it for a while.
    pub fn load(&self, task_id: TaskId) -> Result<Option<Arc<StoredTask>>, StoreError> {
        if let Some(task) = self.task(task_id) {
            return Ok(Some(task));
        }
        let Some(Stored { slot, record }) = self.contents.segments.read(task_id)? else { return Ok(None) };
        let task = self.small_task(record.reference, &record.index, record.signed)?;
        task.fill(&record.data)?;
        task.retained.store(slot.is_pinned, Ordering::Relaxed);
        self.contents.segments.note_use(task_id);
        let task = self.hold(task);
        // Somebody has removed it meanwhile.
        if !self.contents.segments.has(task_id) {
            self.contents.loaded.lock().remove(&task_id);
        }
        Ok(Some(task))
    }

    /// True when the task has a record, as far as is known without a look at the disk.
    pub fn is_in_segment(&self, task: TaskId) -> bool {
        self.contents.segments.has(task)
    }

    /// The same, unless another process has deleted the segment. Asks the file system.
    pub fn is_in_intact_segment(&self, task: TaskId) -> bool {
        self.contents.segments.is_intact(task)
    }

    /// True when the task's table is here, in use or at rest. Waits for no disk.
    pub fn has(&self, task: TaskId) -> bool {
        self.task(task).is_some() || self.is_in_segment(task)
    }

    /// True when all of a file is here, in use or at rest. Waits for no disk.
    pub fn has_whole(&self, task_id: TaskId) -> bool {
        self.task(task_id).map_or_else(|| self.is_in_segment(task_id), |task| task.readable().is_full())
    }

    /// At least so many files, unless there are no more. The first page is that from `u64::MAX`.
    pub fn page(&self, from: u64, least: usize) -> Page {
        let (mut tasks, mut next) = (Vec::new(), from);
        while let Some((name, records)) = self.contents.segments.before(next) {
            if tasks.len() >= least.max(1) {
                return Page { tasks, next: Some(next) };
            }
            tasks.extend(records.map(Stored::summary));
            next = name;
        }
        Page { tasks, next: None }
    }

    /// The files in segments that have this one's URL, the one that was written last first.
    pub fn small_versions(&self, file: &Content) -> impl Iterator<Item = Content> {
        self.contents.segments.named(file).map(|stored| stored.record.reference)
    }

    /// A piece for which there is no room is missing afterwards, as of any other task.
    pub(super) fn commit_small(
        &self,
        staging: &Staging,
        index: &LayerIndex,
        signed: &[u8],
    ) -> Result<Arc<StoredTask>, StoreError> {
        let task = self.small_task(staging.reference().clone(), index, signed.to_vec())?;
        let data = if task.readable().is_full() { Some(Vec::new()) } else { staging.only_piece(index) };
        if let Some(data) = data {
            match self.append(&task, &data, staging.kept.bytes()) {
                Ok(()) => task.fill(&data)?,
                Err(StoreError::Full(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.hold(task))
    }

    pub(super) fn keep_small(&self, task: &StoredTask, data: &[u8]) -> Result<(), StoreError> {
        let is_held =
            self.contents.loaded.lock().get(&task.digest()).is_some_and(|held| std::ptr::eq(&**held, task));
        if is_held && !task.readable().is_full() {
            self.append(task, data, 0)?;
        }
        task.fill(data)
    }

    /// The record goes also where the layer has been let go of; it stays where another layer has taken its place.
    pub(super) fn drop_small(&self, task: &StoredTask) -> Result<(), StoreError> {
        let task_id = task.digest();
        if self.contents.loaded.lock().get(&task_id).is_some_and(|held| held.pack() != task.pack()) {
            return Ok(());
        }
        let removed = self.contents.segments.remove(task_id);
        self.contents.loaded.lock().remove(&task_id);
        removed
    }

    pub(super) fn rest_small(&self, unused_for: Duration) {
        self.contents.let_go(|task| Arc::strong_count(task) == 1 && !task.last_use.is_within(unused_for));
    }

    /// Writes a file's record, of which so many bytes are counted already.
    fn append(&self, task: &StoredTask, data: &[u8], counted_bytes: u64) -> Result<(), StoreError> {
        let record = Record::encode(task.reference(), &task.signed_index()?, data);
        self.budget.make_room((record.len() as u64).saturating_sub(counted_bytes), task.digest())?;
        self.budget.keep_few_small()?;
        self.contents.make_directories()?;
        let mut slot = Slot::new(task.reference(), &record);
        slot.is_pinned = task.is_retained();
        self.contents.noted(self.contents.segments.put(slot, &record, self.budget.moment()))
    }

    fn small_task(
        &self,
        reference: Content,
        index: &LayerIndex,
        signed: Vec<u8>,
    ) -> Result<StoredTask, StoreError> {
        let task = StoredTask::in_memory(
            reference,
            index,
            Small { signed, segments: self.contents.segments.clone() },
        )?;
        task.last_use.is_now(self.contents.clock.fetch_add(1, Ordering::Relaxed));
        Ok(task)
    }

    /// Returns the layer that the task has from now on: who came first stays.
    fn hold(&self, task: StoredTask) -> Arc<StoredTask> {
        let mut loaded = self.contents.loaded.lock();
        let task = loaded.entry(task.digest()).or_insert_with(|| Arc::new(task)).clone();
        if loaded.len() > MOST_IDLE {
            let may_go = |held: &&Arc<StoredTask>| Arc::strong_count(held) == 1 || loaded.len() > MOST_LOADED;
            let oldest = loaded.values().filter(may_go).min_by_key(|held| held.last_use());
            oldest.map(|oldest| oldest.digest()).and_then(|oldest| loaded.remove(&oldest));
        }
        task
    }
}
