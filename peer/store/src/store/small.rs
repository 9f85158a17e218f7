//! Small files: in memory until they are whole, in a segment from then on, and a [`Layer`] only while they are in use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d7y_image::LayerIndex;
use d7y_types::{Content, TaskId};

use super::Store;
use crate::error::StoreError;
use crate::layer::{Layer, small::Small};
use crate::segment::{Record, Slot};
use crate::segments::Stored;
use crate::staging::Staging;
use crate::summary::Summary;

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
    /// The task, also where it is at rest in a segment: then it is read and verified, and [`Self::layer`] has it for a while.
    pub fn load(&self, task: TaskId) -> Result<Option<Arc<Layer>>, StoreError> {
        if let Some(layer) = self.layer(task) {
            return Ok(Some(layer));
        }
        let Some(Stored { slot, record }) = self.contents.segments.read(task)? else { return Ok(None) };
        let layer = self.small_layer(record.reference, &record.index, record.signed)?;
        layer.fill(&record.data)?;
        layer.retained.store(slot.is_pinned, Ordering::Relaxed);
        self.contents.segments.note_use(task);
        let layer = self.hold(layer);
        // Somebody has removed it meanwhile.
        if !self.contents.segments.has(task) {
            self.contents.loaded.lock().remove(&task);
        }
        Ok(Some(layer))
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
        self.layer(task).is_some() || self.is_in_segment(task)
    }

    /// True when all of a file is here, in use or at rest. Waits for no disk.
    pub fn has_whole(&self, task: TaskId) -> bool {
        self.layer(task).map_or_else(|| self.is_in_segment(task), |layer| layer.readable().is_full())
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
    ) -> Result<Arc<Layer>, StoreError> {
        let layer = self.small_layer(staging.reference().clone(), index, signed.to_vec())?;
        let data = if layer.readable().is_full() { Some(Vec::new()) } else { staging.only_piece(index) };
        if let Some(data) = data {
            match self.append(&layer, &data, staging.kept.bytes()) {
                Ok(()) => layer.fill(&data)?,
                Err(StoreError::Full(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.hold(layer))
    }

    pub(super) fn keep_small(&self, layer: &Layer, data: &[u8]) -> Result<(), StoreError> {
        let is_held =
            self.contents.loaded.lock().get(&layer.digest()).is_some_and(|held| std::ptr::eq(&**held, layer));
        if is_held && !layer.readable().is_full() {
            self.append(layer, data, 0)?;
        }
        layer.fill(data)
    }

    /// The record goes also where the layer has been let go of; it stays where another layer has taken its place.
    pub(super) fn drop_small(&self, layer: &Layer) -> Result<(), StoreError> {
        let task = layer.digest();
        if self.contents.loaded.lock().get(&task).is_some_and(|held| held.pack() != layer.pack()) {
            return Ok(());
        }
        let removed = self.contents.segments.remove(task);
        self.contents.loaded.lock().remove(&task);
        removed
    }

    pub(super) fn rest_small(&self, unused_for: Duration) {
        self.contents.let_go(|layer| Arc::strong_count(layer) == 1 && !layer.last_use.is_within(unused_for));
    }

    /// Writes a file's record, of which so many bytes are counted already.
    fn append(&self, layer: &Layer, data: &[u8], counted_bytes: u64) -> Result<(), StoreError> {
        let record = Record::encode(layer.reference(), &layer.signed_index()?, data);
        self.budget.make_room((record.len() as u64).saturating_sub(counted_bytes), layer.digest())?;
        self.budget.keep_few_small()?;
        self.contents.make_directories()?;
        let mut slot = Slot::new(layer.reference(), &record);
        slot.is_pinned = layer.is_retained();
        self.contents.noted(self.contents.segments.put(slot, &record, self.budget.moment()))
    }

    fn small_layer(
        &self,
        reference: Content,
        index: &LayerIndex,
        signed: Vec<u8>,
    ) -> Result<Layer, StoreError> {
        let layer =
            Layer::in_memory(reference, index, Small { signed, segments: self.contents.segments.clone() })?;
        layer.last_use.is_now(self.contents.clock.fetch_add(1, Ordering::Relaxed));
        Ok(layer)
    }

    /// Returns the layer that the task has from now on: who came first stays.
    fn hold(&self, layer: Layer) -> Arc<Layer> {
        let mut loaded = self.contents.loaded.lock();
        let layer = loaded.entry(layer.digest()).or_insert_with(|| Arc::new(layer)).clone();
        if loaded.len() > MOST_IDLE {
            let may_go = |held: &&Arc<Layer>| Arc::strong_count(held) == 1 || loaded.len() > MOST_LOADED;
            let oldest = loaded.values().filter(may_go).min_by_key(|held| held.last_use());
            oldest.map(|oldest| oldest.digest()).and_then(|oldest| loaded.remove(&oldest));
        }
        layer
    }
}
