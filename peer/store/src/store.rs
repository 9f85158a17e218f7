//! [`Store`] holds all tasks of a peer. Its methods block on disk I/O.
//!
//! `commit` stages a task, and commits it with its index. `small` keeps small files in segments, and `Scratch` is temporary space.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use d7y_types::Sha256Digest;

use crate::bitmap::Bitmap;
use crate::budget::{Budget, Usage};
use crate::buffer::Backlog;
use crate::contents::{Contents, StoreOptions};
use crate::disk;
use crate::error::StoreError;
use crate::form::Forms;
use crate::format;
use crate::holds::Owner;
use crate::task::StoredTask;

/// The result of looking for a chunk on this disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovered {
    No,
    /// It lay in the layer's own files.
    Here,
    OtherLayer,
}

/// All layers of this peer. Cheap to share; every method blocks on disk for as long as its I/O takes.
#[derive(Debug)]
pub struct Store {
    pub(crate) contents: Arc<Contents>,
    pub(crate) budget: Budget,
    /// True when files of this file system can share blocks.
    clones: bool,
    pub(crate) reused_bytes: AtomicU64,
    pub(crate) damaged_chunks: AtomicU64,
}

impl Store {
    /// Opens or creates a store and everything in it. A damaged layer is dropped with a warning: it can be fetched
    /// again, and one bad layer must not keep the peer from starting. A layer that cannot be opened for another reason
    /// stays on disk; a lack of descriptors or memory is no layer's fault and keeps the store from opening.
    pub fn open(options: StoreOptions) -> Result<Self, StoreError> {
        let contents = Arc::new(Contents::open(options)?);
        // A later read could fail for lack of descriptors.
        LazyLock::force(&disk::BOOT);
        let [reused_bytes, damaged_chunks] = Default::default();
        let (budget, clones) =
            (Budget::new(&contents), disk::can_clone(&contents.options.directory.join("staging")));
        let store = Self { contents, budget, clones, reused_bytes, damaged_chunks };
        store.open_tasks()?;
        Ok(store)
    }

    /// Marks a store of an earlier release with the current version, so that earlier releases refuse it from now on. Call it before
    /// anything is stored. [`Self::open`] does not, because the peer's start can still fail after it.
    pub fn raise_format(&self) -> Result<(), StoreError> {
        format::raise(self.directory())
    }

    /// Waits for no disk, and so finds no small file that is at rest: [`Self::load`] does.
    pub fn task(&self, digest: Sha256Digest) -> Option<Arc<StoredTask>> {
        let task = self.peek(digest)?;
        task.last_use.is_now(self.contents.clock.fetch_add(1, Ordering::Relaxed));
        Some(task)
    }

    /// The directory in which others may keep what [`Budget::count_beside`] is told of.
    pub fn directory(&self) -> &Path {
        &self.contents.options.directory
    }

    /// All but the small files that are at rest.
    pub fn tasks(&self) -> Vec<Arc<StoredTask>> {
        self.contents.all()
    }

    /// True when this is still the store's own; false after an eviction.
    pub fn holds(&self, task: &Arc<StoredTask>) -> bool {
        let all = if task.is_small() { &self.contents.loaded } else { &self.contents.tasks };
        all.lock().get(&task.digest()).is_some_and(|held| Arc::ptr_eq(held, task))
    }

    /// Forgets a layer of which somebody has deleted files under this process, so that it can be opened anew. A pinned one
    /// stays: whoever has it mounted reads on through the files that are open.
    pub fn forget_if_deleted(&self, task: &Arc<StoredTask>) -> bool {
        let paths = task.paths();
        let whole = task.is_small()
            || [paths.index, paths.device, paths.device_bits].iter().all(|path| path.exists());
        if whole || self.contents.is_mounted(task.digest()) || !self.holds(task) {
            return false;
        }
        tracing::warn!(layer = %task.digest(), "a layer was deleted from the store by another process; it will be downloaded again");
        self.contents.tasks.lock().remove(&task.digest());
        task.kept.leave();
        true
    }

    /// Forgets a layer whose index cannot be read any more, so that it can be opened anew; a pinned one stays.
    pub fn forget_if_damaged(&self, task: &Arc<StoredTask>) -> bool {
        // The snapshotter reads the file, whatever is known of it here.
        let read = task.chunks().and_then(|_| task.shared_index());
        let is_lost = read.is_err_and(|error| error.is_damage() || error.is_unreadable());
        is_lost && self.drop_damaged(task).unwrap_or(false)
    }

    /// Keeps a verified chunk, evicting layers that nobody uses when the limit is near.
    pub fn keep(&self, task: &StoredTask, number: u32, frame: &[u8], data: &[u8]) -> Result<(), StoreError> {
        self.keep_forms(task, number, Forms::both(frame, data))
    }

    /// As [`Self::keep`], for a chunk that another peer has. A node whose disk is behind may discard it once it was read.
    pub fn keep_from_peer(
        &self,
        task: &StoredTask,
        number: u32,
        frame: &[u8],
        data: &[u8],
    ) -> Result<(), StoreError> {
        let may_discard = self.keeps_devices() && task.reference().has_origin();
        self.keep_forms(task, number, Forms { may_discard, ..Forms::both(frame, data) })
    }

    /// As [`Self::keep`], for a chunk that was read from the origin again. Its `frame` is missing if that is not the one in the index.
    ///
    /// A mounted layer may exceed the limit, because each read of an uncached chunk would download the layer again.
    pub fn keep_from_origin(
        &self,
        layer: &StoredTask,
        number: u32,
        frame: Option<&[u8]>,
        data: &[u8],
    ) -> Result<(), StoreError> {
        let (forms, task) = (Forms { frame, data: Some(data), may_discard: false }, layer.digest());
        if layer.reference().is_verbatim() || layer.is_small() || !self.contents.is_mounted(task) {
            return self.keep_forms(layer, number, forms);
        }
        self.budget.make_needed_room(layer.writer().cost(frame.unwrap_or_default(), data), task)?;
        self.contents.noted(layer.writer().keep(number, forms))
    }

    fn keep_forms(&self, task: &StoredTask, number: u32, forms: Forms<'_>) -> Result<(), StoreError> {
        let (frame, data) = (forms.frame.unwrap_or_default(), forms.data.unwrap_or_default());
        if task.is_small() {
            return self.keep_small(task, data);
        }
        // All of such a layer comes this way, and a seed unpacks only what is mounted there.
        if task.has_spans()
            && task.has_pack()
            && forms.frame.is_some()
            && !self.contents.options.devices
            && !self.contents.is_mounted(task.digest())
        {
            self.budget.make_room(frame.len() as u64, task.digest())?;
            return self.contents.noted(task.writer().keep(number, Forms { data: None, ..forms }));
        }
        self.budget.make_room_for(task.writer().cost(frame, data), task.reference(), task.digest())?;
        self.contents.noted(task.writer().keep(number, forms))
    }

    /// Makes a chunk readable from what is here of it: what an earlier boot wrote, a frame, or another layer.
    pub fn recover(&self, task: &StoredTask, number: u32) -> Result<Recovered, StoreError> {
        task.recheck().data(number)?;
        if task.has_data(number) || self.recover_frame(task, number)? {
            return Ok(Recovered::Here);
        }
        if self.take_duplicate(task, number)? {
            return Ok(Recovered::OtherLayer);
        }
        // Somebody else may have brought it meanwhile.
        Ok(if task.has_data(number) { Recovered::Here } else { Recovered::No })
    }

    /// Hashes a chunk that an earlier boot wrote. A node restores lost data from the chunk's frame, if that has survived.
    pub fn recheck_unverified(&self, task: &StoredTask, number: u32) -> Result<(), StoreError> {
        task.recheck().chunk(number)?;
        if !self.keeps_devices() || task.readable().get(number) {
            return Ok(());
        }
        match self.recover_frame(task, number) {
            Ok(_) | Err(StoreError::Full(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn recover_frame(&self, task: &StoredTask, number: u32) -> Result<bool, StoreError> {
        task.recheck().frame(number)?;
        if !task.shareable().get(number) {
            return Ok(false);
        }
        let frame = task.read_frame(number)?;
        let Ok(data) = crate::decode_chunk(&task.chunk(number)?, &frame) else {
            task.writer().withdraw_frame(number)?;
            self.found_damage(task, number);
            return Ok(false);
        };
        self.budget.make_room(data.len() as u64, task.digest())?;
        self.contents.noted(task.writer().keep_data(number, &data))?;
        Ok(true)
    }

    pub(crate) fn found_damage(&self, task: &StoredTask, number: u32) {
        self.damaged_chunks.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(layer = %task.digest(), chunk = number, "a chunk of a cached layer or file is corrupt on disk");
    }

    /// True when layers are kept to be mounted, rather than only to be passed on.
    pub fn keeps_devices(&self) -> bool {
        self.contents.options.devices
    }

    /// The chunks that a task has in the form that this store is for: nodes mount the unpacked data, and seeds pass frames on.
    pub fn present<'a>(&self, task: &'a StoredTask) -> &'a Bitmap {
        if self.keeps_devices() { task.readable() } else { task.shareable() }
    }

    /// The same for one piece, which may also wait for the disk.
    pub fn has_piece(&self, task: &StoredTask, number: u32) -> bool {
        if self.keeps_devices() { task.has_data(number) } else { task.has_frame(number) }
    }

    /// True when the store's file system shares blocks between files.
    pub fn clones(&self) -> bool {
        self.clones
    }

    /// Layers that must not be evicted: those that are mounted. Replaces the earlier set, and returns it.
    pub fn pin(&self, digests: impl IntoIterator<Item = Sha256Digest>) -> HashSet<Sha256Digest> {
        self.contents.holds.set(Owner::Mount, digests).into_iter().collect()
    }

    pub fn pinned_tasks(&self) -> BTreeSet<Sha256Digest> {
        self.contents.holds.sizes(|owner| owner == Owner::Mount).into_keys().collect()
    }

    /// Finds a layer without counting that as a use.
    pub fn peek(&self, digest: Sha256Digest) -> Option<Arc<StoredTask>> {
        self.contents.peek(digest)
    }

    pub fn pinned(&self) -> Vec<Arc<StoredTask>> {
        self.tasks().into_iter().filter(|task| self.contents.is_mounted(task.digest())).collect()
    }

    /// Lets go of what is held in memory of layers that are not mounted and that nobody has used for a while.
    pub fn rest(&self, unused_for: Duration) {
        self.rest_small(unused_for);
        let idle = |task: &Arc<StoredTask>| {
            !self.contents.is_mounted(task.digest()) && !task.last_use.is_within(unused_for)
        };
        self.tasks().iter().filter(|task| idle(task)).for_each(|task| task.table.rest());
    }

    /// A task that was needed once: it is the first one to go when room is wanted.
    pub fn is_done_with(&self, task: Sha256Digest) {
        if let Some(task) = self.contents.tasks.lock().get(&task) {
            task.last_use.is_over();
        }
    }

    pub fn usage(&self) -> Usage {
        let damaged = [&self.damaged_chunks, &self.contents.segments.damaged]
            .map(|count| count.load(Ordering::Relaxed));
        let reused_bytes = self.reused_bytes.load(Ordering::Relaxed);
        Usage { reused_bytes, damaged_chunks: damaged.iter().sum(), ..self.budget.usage() }
    }

    /// The limits and the eviction.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Drops a layer that cannot be opened again, or that no image has. False when it is mounted: it stays.
    pub fn drop_damaged(&self, task: &Arc<StoredTask>) -> Result<bool, StoreError> {
        if task.is_small() {
            return self.drop_small(task).map(|()| true);
        }
        let mut is_mounted = false;
        self.budget.delete(|layers| {
            is_mounted = self.contents.is_mounted(task.digest());
            layers.get(&task.digest()).filter(|held| !is_mounted && Arc::ptr_eq(held, task)).cloned()
        })?;
        Ok(!is_mounted)
    }

    fn open_tasks(&self) -> Result<(), StoreError> {
        let directory = self.contents.options.directory.join("layers");
        for entry in fs::read_dir(&directory).map_err(StoreError::io(&directory))? {
            let path = entry.map_err(StoreError::io(&directory))?.path();
            match self.open_task(&path) {
                Ok(task) => {
                    if task.bits_damaged {
                        self.found_damaged_file(&task, "device.bits or pack.bits");
                    }
                    task.table.rest();
                    self.contents.take_in(Arc::new(task));
                }
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) if error.is_damage() => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(path = %path.display(), error, "removing a damaged layer; it will be downloaded again");
                    self.damaged_chunks.fetch_add(1, Ordering::Relaxed);
                    self.contents.set_aside(&path)?.iter().for_each(|path| disk::delete(path));
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(path = %path.display(), error, "failed to open a cached layer; it stays on disk unused");
                }
            }
        }
        Ok(())
    }

    fn open_task(&self, path: &Path) -> Result<StoredTask, StoreError> {
        let task = StoredTask::open(path, Backlog::new(&self.contents.buffer))?;
        match path == self.contents.task_path(task.digest()) {
            true => Ok(task),
            false => Err(StoreError::Damaged { path: path.to_owned(), problem: "it holds another layer" }),
        }
    }
}

mod commit;
pub(crate) mod scratch;
pub(crate) mod small;
#[cfg(feature = "testing")]
mod testing;
