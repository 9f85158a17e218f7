//! The way of a task into the store: staged while it has no index, committed with it.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_image::{Chunk, LayerIndex};
use d7y_types::Content;

use super::Store;
use crate::disk;
use crate::error::StoreError;
use crate::files::Unfinished;
use crate::segment::{MAX_SEGMENT_FILE_BYTES, Record};
use crate::staging::{Keep, Staging};
use crate::task::StoredTask;

/// A smaller copy of a blob displaces little from the page cache.
const UNCACHED_FROM_BYTES: u64 = 64 << 20;

impl Store {
    /// An estimate of the bytes of a task's frames, before its index is known. Layers usually expand to three times their blob.
    pub fn expected_bytes(&self, content: &Content) -> Option<u64> {
        let expands = !content.is_verbatim() && !content.is_seekable();
        content.bytes().map(|bytes| bytes.saturating_mul(if expands { 3 } else { 1 }))
    }

    /// The least space that a task will take on a node, before its index is known. A seekable layer is kept both compressed and unpacked.
    pub fn least_bytes(&self, content: &Content) -> u64 {
        self.expected_bytes(content).unwrap_or(0).saturating_mul(if content.is_seekable() { 2 } else { 1 })
    }

    /// Room for a task whose index is still to come. Of a file that was begun before, what is proven is there already.
    pub fn stage(&self, content: impl Into<Content>) -> Result<Arc<Staging>, StoreError> {
        let content: Content = content.into();
        if !Record::may_hold(&content) || content.bytes().is_none_or(|bytes| bytes > MAX_SEGMENT_FILE_BYTES) {
            return self.stage_on_disk(content);
        }
        let directory = self.contents.staging_path("small");
        Staging::create(directory, content, Keep::Memory, self.contents.staging_area()).map(Staging::shared)
    }

    /// Keeps a large file out of the page cache while it is staged, because nobody will read it soon. No file that is staged so
    /// waits for room in the write buffer.
    pub fn stage_uncached(&self, staging: &Staging) {
        staging.backlog.bypass();
        if staging.reference().bytes().is_some_and(|bytes| bytes >= UNCACHED_FROM_BYTES) {
            staging.backlog.uncache();
        }
    }

    fn stage_on_disk(&self, content: Content) -> Result<Arc<Staging>, StoreError> {
        self.contents.make_directories()?;
        let task = content.task();
        if content.is_verbatim() {
            // A file's name decides who may have it, so it must be a name that has delivered some of its bytes.
            self.contents.unfinished.keep_if(task, |begun| match begun.is_empty() {
                true => *begun.reference() == content,
                false => begun.reference().is_at_same_place(&content),
            });
            return self.contents.noted(self.contents.unfinished.stage(task, || {
                let directory = self.contents.options.directory.join("staging").join(Unfinished::name(task));
                Staging::create(directory, content, Keep::Device, self.contents.staging_area())
            }));
        }
        let keep = Keep::Layer { is_mounted: self.contents.options.devices };
        let directory = self.contents.staging_path(&task.to_hex());
        let staging = Staging::create(directory, content, keep, self.contents.staging_area());
        self.contents.noted(staging.map(Staging::shared))
    }

    /// Adds the next chunk of a staged task and returns its number. The chunk must be raw, or zeros with empty `data`. The hash is
    /// the sender's claim; `data` must have been checked against it.
    pub fn push(&self, staging: &Staging, chunk: Chunk, data: &[u8]) -> Result<u32, StoreError> {
        let reference = staging.reference();
        self.budget.make_room_for(u64::from(chunk.frame_bytes), reference, reference.task())?;
        self.contents.noted(staging.push(chunk, data, None))
    }

    /// As [`Self::push`], for a layer that a container waits for and that no other peer has. If nothing can be evicted, the store
    /// exceeds its limit for as long as the disk has free space. `frame` is the same as `data`, or a compressed copy of it.
    pub fn push_needed(
        &self,
        staging: &Staging,
        chunk: Chunk,
        frame: &[u8],
        data: &[u8],
    ) -> Result<u32, StoreError> {
        self.budget.make_needed_room(u64::from(chunk.frame_bytes), staging.reference().task())?;
        self.contents.noted(staging.push(chunk, data, staging.overflow(&chunk, frame)))
    }

    /// Turns a staged layer into a layer. `index` must have been verified; `sealed` is its encoding.
    pub fn commit(
        &self,
        staging: &Staging,
        index: &LayerIndex,
        signed: &[u8],
    ) -> Result<Arc<StoredTask>, StoreError> {
        let task = match self.load(index.layer)? {
            Some(first) => first,
            None if Record::fits(staging.reference(), index, signed) => {
                self.commit_small(staging, index, signed)?
            }
            // It is not as small as was said.
            None if staging.keep == Keep::Memory => {
                self.commit_directory(&*self.stage_on_disk(staging.reference().clone())?, index, signed)?
            }
            None => return self.commit_directory(staging, index, signed),
        };
        staging.hand_over();
        if staging.keep == Keep::Device {
            staging.discard();
            self.contents.unfinished.forget(index.layer);
        }
        Ok(task)
    }

    fn commit_directory(
        &self,
        staging: &Staging,
        index: &LayerIndex,
        signed: &[u8],
    ) -> Result<Arc<StoredTask>, StoreError> {
        let overhead = StoredTask::overhead_bytes(signed.len(), index.chunks.len());
        let fits = || match self.budget.keep_to_limit(overhead, Some(index.layer)) {
            Err(StoreError::Full(_)) => Ok(false),
            kept => kept.map(|()| true),
        };
        // Chunks can be fetched again; without its index no container that needs the layer starts. When all else is in use the
        // limit gives way to it.
        if !fits()? {
            staging.shrink(overhead)?;
            fits()?;
        }
        staging.kept.add(overhead);
        // A piece that was written between the bits and the layer's taking over would get no bit.
        let (backlog, paused) = (&staging.backlog, staging.backlog.pause());
        let confirmed = staging.settle(index, signed)?;
        let target = self.contents.task_path(index.layer);
        let task = Arc::new(StoredTask::open(&staging.directory, backlog.clone())?.moved_to(target.clone()));
        task.version.inherit(&staging.version);
        task.note_written((0..task.chunk_count()).filter(|number| task.shareable().get(*number)));
        task.last_use.is_now(self.contents.clock.fetch_add(1, Ordering::Relaxed));
        self.budget.keep_few(index.layer)?;
        let _naming = self.contents.naming.lock();
        if let Some(task) = self.contents.tasks.lock().get(&index.layer) {
            return Ok(task.clone());
        }
        // Whoever deleted the store may have done so since.
        self.contents.make_directories()?;
        // What could not be opened at the start is no use to anybody.
        let leftover = self.contents.set_aside(&target)?;
        fs::rename(&staging.directory, &target).map_err(StoreError::io(&target))?;
        backlog.commit(confirmed, &task.kept);
        self.contents.take_in(task.clone());
        drop(paused);
        staging.hand_over();
        self.contents.unfinished.forget(index.layer);
        leftover.iter().for_each(|path| disk::delete(path));
        Ok(task)
    }
}
