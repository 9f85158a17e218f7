//! [`Contents`]: the tasks that the store has, and their directories. The store adds to them, and its `Budget` evicts from them.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use d7y_chassis::obstacle::DirectoryLock;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use crate::buffer::WriteBuffer;
use crate::disk;
use crate::error::StoreError;
use crate::files::Unfinished;
use crate::format;
use crate::holds::{Holds, Owner};
use crate::room::Shortage;
use crate::segments::Segments;
use crate::staging::StagingArea;
use crate::task::StoredTask;

#[derive(Debug, Clone)]
pub struct StoreOptions {
    pub directory: PathBuf,
    /// Most bytes on disk.
    pub limit_bytes: u64,
    /// Nodes mount devices; a pure seed only passes frames on.
    pub devices: bool,
}

#[derive(Debug)]
pub(crate) struct Contents {
    pub options: StoreOptions,
    pub tasks: Mutex<HashMap<Sha256Digest, Arc<StoredTask>>>,
    /// The small files that are in use, or were a moment ago. Taken before the catalogue of `segments`.
    pub loaded: Mutex<HashMap<Sha256Digest, Arc<StoredTask>>>,
    pub segments: Arc<Segments>,
    pub holds: Arc<Holds>,
    /// Held by who gives a layer its name on disk or takes it away, for as long as the disk takes; taken before `layers`,
    /// which readers need and which nobody holds while he waits for the disk.
    pub naming: Mutex<()>,
    pub clock: AtomicU64,
    /// The layers of images stay whatever the limit is, and count towards `spared_bytes`.
    pub spares_images: AtomicBool,
    pub spared_bytes: Arc<AtomicU64>,
    /// Of all others in `layers`.
    pub layer_bytes: Arc<AtomicU64>,
    pub staged: AtomicU64,
    pub staged_bytes: Arc<AtomicU64>,
    pub buffer: Arc<WriteBuffer>,
    /// Files of which a part is here.
    pub unfinished: Unfinished,
    pub last_shortage: Mutex<Shortage>,
    pub lock: Mutex<DirectoryLock>,
}

impl Contents {
    /// Locks the directory, and opens all of it but the layers.
    pub fn open(options: StoreOptions) -> Result<Self, StoreError> {
        let directory = &options.directory;
        fs::create_dir_all(directory).map_err(StoreError::io(directory))?;
        let lock = disk::lock(directory)?;
        format::check(directory)?;
        let staging = directory.join("staging");
        let area = StagingArea::default();
        let unfinished = Unfinished::open(&staging, &area).map_err(StoreError::io(&staging))?;
        disk::make_private_directories(directory)?;
        Ok(Self {
            segments: Arc::new(Segments::open(directory.join("segments"))?),
            options,
            tasks: Mutex::default(),
            loaded: Mutex::default(),
            holds: Arc::default(),
            naming: Mutex::default(),
            clock: AtomicU64::new(1),
            spares_images: AtomicBool::new(false),
            spared_bytes: Arc::default(),
            layer_bytes: Arc::default(),
            staged: AtomicU64::new(0),
            staged_bytes: area.total_bytes,
            buffer: area.buffer,
            unfinished,
            last_shortage: Mutex::new(Shortage::Limit),
            lock: Mutex::new(lock),
        })
    }

    /// All but the small files that are at rest.
    pub fn all(&self) -> Vec<Arc<StoredTask>> {
        let mut all: Vec<_> = self.tasks.lock().values().cloned().collect();
        all.extend(self.loaded.lock().values().cloned());
        all
    }

    /// The layer is this store's own, and what it keeps is counted.
    pub fn take_in(&self, task: Arc<StoredTask>) {
        task.backlog.write_to(Arc::<StoredTask>::downgrade(&task));
        let mut layers = self.tasks.lock();
        task.kept.join(self.total_of(task.digest()));
        layers.insert(task.digest(), task);
    }

    pub fn staging_area(&self) -> StagingArea {
        StagingArea { total_bytes: self.staged_bytes.clone(), buffer: self.buffer.clone() }
    }

    pub fn peek(&self, task: Sha256Digest) -> Option<Arc<StoredTask>> {
        let layer = self.tasks.lock().get(&task).cloned();
        layer.or_else(|| self.loaded.lock().get(&task).cloned())
    }

    pub fn is_mounted(&self, task: Sha256Digest) -> bool {
        self.holds.has(task, Owner::Mount)
    }

    /// True for a layer of an image that does not count towards the limit.
    pub fn spares(&self, task: Sha256Digest) -> bool {
        self.spares_images.load(Ordering::Relaxed) && self.holds.has(task, Owner::Image)
    }

    fn total_of(&self, layer: Sha256Digest) -> &Arc<AtomicU64> {
        if self.spares(layer) { &self.spared_bytes } else { &self.layer_bytes }
    }

    /// After a change of what is spared.
    pub fn count_anew(&self) {
        let layers = self.tasks.lock();
        layers.values().for_each(|task| task.kept.join(self.total_of(task.digest())));
    }

    pub fn task_path(&self, digest: Sha256Digest) -> PathBuf {
        self.options.directory.join("layers").join(digest.to_hex())
    }

    /// A fresh name in the directory that is emptied at start.
    pub fn staging_path(&self, name: &str) -> PathBuf {
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        self.options.directory.join("staging").join(format!("{name}.{number}"))
    }

    /// Takes a layer's name away from its directory in one step; what is there then only needs to be deleted.
    /// Leaves the directory of another peer alone, that has made its store where this one's was deleted.
    pub fn set_aside(&self, path: &Path) -> Result<Option<PathBuf>, StoreError> {
        if !self.lock.lock().is_of(&self.options.directory) {
            return Ok(None);
        }
        let aside = self.staging_path("gone");
        match fs::rename(path, &aside) {
            Ok(()) => Ok(Some(aside)),
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(other) => Err(StoreError::io(path)(other)),
        }
    }

    /// Deletes what `layers` does not have any more; has it again when its name cannot be taken away. `naming` is held.
    pub fn delete_task(&self, task: &Arc<StoredTask>) -> Result<(), StoreError> {
        // Deleted in place and killed half-way, bits could outlive their data.
        let leaving = self.set_aside(&self.task_path(task.digest())).inspect_err(|_| {
            self.take_in(task.clone());
        })?;
        leaving.iter().for_each(|path| disk::delete(path));
        Ok(())
    }

    pub fn let_go(&self, is_to_go: impl Fn(&Arc<StoredTask>) -> bool) {
        self.loaded.lock().retain(|_, task| !is_to_go(task));
    }
}
