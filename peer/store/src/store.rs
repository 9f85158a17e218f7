use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use crate::disk::{self, Lock, Refused};
use crate::error::StoreError;
use crate::files::Unfinished;
use crate::format;
use crate::layer::Layer;
use crate::room::{FreeSpace, OfImages, Short};
use crate::segments::Segments;

/// Layers and files with a directory: two to four descriptors each, of half a million that a process may have, and a quarter of what a
/// scheduler takes of one peer.
const MOST_TASKS: usize = 16_384;

#[derive(Debug, Clone)]
pub struct StoreOptions {
    pub directory: PathBuf,
    /// Most bytes on disk.
    pub limit_bytes: u64,
    /// Nodes mount devices; a pure seed only passes frames on.
    pub devices: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Usage {
    pub kept_bytes: u64,
    pub limit_bytes: u64,
    pub layers: usize,
    pub evicted_layers: u64,
    /// The number of times that there was no room for something, and no layer that could be evicted, since the start.
    pub lacked_room: u64,
    /// Of frames that were taken from other layers instead of being fetched, since the start.
    pub reused_bytes: u64,
    /// Chunks, frames and files that were found not to be what was written, since the start.
    pub damaged_chunks: u64,
}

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
    pub(crate) options: StoreOptions,
    limit_bytes: AtomicU64,
    uncompressed_from_bytes: AtomicU64,
    most_tasks: AtomicUsize,
    boot: String,
    layers: Mutex<HashMap<Sha256Digest, Arc<Layer>>>,
    segments: Arc<Segments>,
    most_small_tasks: AtomicUsize,
    /// The small files that are in use, or were a moment ago. Taken before the catalogue of `segments`.
    loaded: Mutex<HashMap<Sha256Digest, Arc<Layer>>>,
    /// Of all in `layers` but those that `images` spares.
    layer_bytes: Arc<AtomicU64>,
    images: OfImages,
    free: FreeSpace,
    pub(crate) short: Short,
    pinned: Mutex<HashSet<Sha256Digest>>,
    /// In bytes, by application.
    quotas: Mutex<HashMap<String, u64>>,
    clock: AtomicU64,
    evicted_layers: AtomicU64,
    lacked_room: AtomicU64,
    staged: AtomicU64,
    staged_bytes: Arc<AtomicU64>,
    /// Files of which a part is here.
    unfinished: Unfinished,
    /// The bytes in the directory besides layers.
    beside_bytes: AtomicU64,
    /// Of layers that are being deleted.
    leaving_bytes: AtomicU64,
    /// Held by who makes room; taken before `naming`.
    evicting: Mutex<()>,
    /// Held by who gives a layer its name on disk or takes it away, for as long as the disk takes; taken before `layers`,
    /// which readers need and which nobody holds while he waits for the disk.
    pub(crate) naming: Mutex<()>,
    /// True when files of this file system can share blocks.
    clones: bool,
    pub(crate) reused_bytes: AtomicU64,
    pub(crate) damaged_chunks: AtomicU64,
    /// The last write that was refused, for want of anything but room.
    pub(crate) refused: Mutex<Option<Refused>>,
    pub(crate) lock: Mutex<Lock>,
}

impl Store {
    /// Opens or creates a store and everything in it. A damaged layer is dropped with a warning: it can be fetched
    /// again, and one bad layer must not keep the peer from starting. A layer that cannot be opened for another reason
    /// stays on disk; a lack of descriptors or memory is no layer's fault and keeps the store from opening.
    pub fn open(options: StoreOptions) -> Result<Self, StoreError> {
        let directory = &options.directory;
        fs::create_dir_all(directory).map_err(StoreError::io(directory))?;
        let lock = Lock::take(directory)?;
        format::check(directory)?;
        let staging = directory.join("staging");
        let staged_bytes = Arc::default();
        let unfinished = Unfinished::open(&staging, &staged_bytes).map_err(StoreError::io(&staging))?;
        disk::make_private_directories(directory)?;
        let store = Self {
            limit_bytes: AtomicU64::new(options.limit_bytes),
            uncompressed_from_bytes: AtomicU64::new(0),
            most_tasks: AtomicUsize::new(MOST_TASKS),
            segments: Arc::new(Segments::open(directory.join("segments"))?),
            most_small_tasks: AtomicUsize::new(small::MOST_SMALL_TASKS),
            loaded: Mutex::default(),
            options,
            boot: disk::boot_id(),
            layers: Mutex::default(),
            layer_bytes: Arc::default(),
            images: OfImages::default(),
            free: FreeSpace::default(),
            short: Short::default(),
            pinned: Mutex::default(),
            quotas: Mutex::default(),
            clock: AtomicU64::new(1),
            evicted_layers: AtomicU64::new(0),
            lacked_room: AtomicU64::new(0),
            staged: AtomicU64::new(0),
            staged_bytes,
            unfinished,
            beside_bytes: AtomicU64::new(0),
            leaving_bytes: AtomicU64::new(0),
            evicting: Mutex::default(),
            naming: Mutex::default(),
            clones: disk::can_clone(&staging),
            reused_bytes: AtomicU64::new(0),
            damaged_chunks: AtomicU64::new(0),
            refused: Mutex::default(),
            lock: Mutex::new(lock),
        };
        store.open_layers()?;
        Ok(store)
    }

    /// Marks a store of an earlier release with the current version, so that earlier releases refuse it from now on. Call it before
    /// anything is stored. [`Self::open`] does not, because the peer's start can still fail after it.
    pub fn raise_format(&self) -> Result<(), StoreError> {
        format::raise(self.directory())
    }

    /// Waits for no disk, and so finds no small file that is at rest: [`Self::load`] does.
    pub fn layer(&self, digest: Sha256Digest) -> Option<Arc<Layer>> {
        let layer = self.layers.lock().get(&digest).cloned();
        let layer = layer.or_else(|| self.loaded.lock().get(&digest).cloned())?;
        layer.last_use.is_now(self.clock.fetch_add(1, Ordering::Relaxed));
        Some(layer)
    }

    pub(crate) fn boot(&self) -> &str {
        &self.boot
    }

    /// The directory in which others may keep what [`Self::count_beside`] is told of.
    pub fn directory(&self) -> &Path {
        &self.options.directory
    }

    /// All but the small files that are at rest.
    pub fn layers(&self) -> Vec<Arc<Layer>> {
        let mut all: Vec<_> = self.layers.lock().values().cloned().collect();
        all.extend(self.loaded.lock().values().cloned());
        all
    }

    /// True when this is still the store's own; false after an eviction.
    pub fn holds(&self, layer: &Arc<Layer>) -> bool {
        let all = if layer.is_small() { &self.loaded } else { &self.layers };
        all.lock().get(&layer.digest()).is_some_and(|held| Arc::ptr_eq(held, layer))
    }

    /// Forgets a layer of which somebody has deleted files under this process, so that it can be opened anew. A pinned one
    /// stays: whoever has it mounted reads on through the files that are open.
    pub fn forget_if_deleted(&self, layer: &Arc<Layer>) -> bool {
        let paths = layer.paths();
        let whole = layer.is_small()
            || [paths.index, paths.device, paths.device_bits].iter().all(|path| path.exists());
        if whole || self.pinned.lock().contains(&layer.digest()) || !self.holds(layer) {
            return false;
        }
        tracing::warn!(layer = %layer.digest(), "a layer was deleted from the store by another process; it will be downloaded again");
        self.layers.lock().remove(&layer.digest());
        layer.kept.leave();
        true
    }

    /// Forgets a layer whose index cannot be read any more, so that it can be opened anew; a pinned one stays.
    pub fn forget_if_damaged(&self, layer: &Arc<Layer>) -> bool {
        // The snapshotter reads the file, whatever is known of it here.
        let read = layer.chunks().and_then(|_| layer.shared_index());
        let is_lost = read.is_err_and(|error| error.is_damage() || error.is_unreadable());
        is_lost && self.drop_damaged(layer).unwrap_or(false)
    }

    /// Keeps a verified chunk, evicting layers that nobody uses when the limit is near.
    pub fn keep(&self, layer: &Layer, number: u32, frame: &[u8], data: &[u8]) -> Result<(), StoreError> {
        if layer.is_small() {
            return self.keep_small(layer, data);
        }
        // All of such a layer comes this way, and a seed unpacks only what is mounted there.
        if layer.has_spans() && !self.options.devices && !self.pinned.lock().contains(&layer.digest()) {
            self.make_room(frame.len() as u64, layer.digest())?;
            return self.noted(layer.keep_frame(number, frame));
        }
        self.make_room_for(layer.cost(frame, data), layer.reference(), layer.digest())?;
        self.noted(layer.keep(number, frame, data))
    }

    /// Keeps only the uncompressed form of a verified chunk: its frame is not the one in the index.
    pub fn keep_data(&self, layer: &Layer, number: u32, data: &[u8]) -> Result<(), StoreError> {
        if layer.is_small() {
            return self.keep_small(layer, data);
        }
        self.make_room_for(data.len() as u64, layer.reference(), layer.digest())?;
        self.noted(layer.keep_data(number, data))
    }

    /// Makes a chunk readable from what is here of it: what an earlier boot wrote, a frame, or another layer.
    pub fn recover(&self, layer: &Layer, number: u32) -> Result<Recovered, StoreError> {
        layer.recheck_data(number)?;
        if layer.readable().get(number) {
            return Ok(Recovered::Here);
        }
        if self.recover_frame(layer, number)? {
            return Ok(Recovered::Here);
        }
        if self.take_duplicate(layer, number)? {
            return Ok(Recovered::OtherLayer);
        }
        // Somebody else may have brought it meanwhile.
        Ok(if layer.readable().get(number) { Recovered::Here } else { Recovered::No })
    }

    fn recover_frame(&self, layer: &Layer, number: u32) -> Result<bool, StoreError> {
        layer.recheck_frame(number)?;
        if !layer.shareable().get(number) {
            return Ok(false);
        }
        let frame = layer.read_frame(number)?;
        let Ok(data) = crate::decode_chunk(&layer.chunk(number)?, &frame) else {
            layer.withdraw_frame(number)?;
            self.found_damage(layer, number);
            return Ok(false);
        };
        self.make_room(data.len() as u64, layer.digest())?;
        self.noted(layer.keep_data(number, &data))?;
        Ok(true)
    }

    pub(crate) fn found_damage(&self, layer: &Layer, number: u32) {
        self.damaged_chunks.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(layer = %layer.digest(), chunk = number, "a chunk of a cached layer or file is corrupt on disk");
    }

    /// True when layers are kept to be mounted, rather than only to be passed on.
    pub(crate) fn keeps_devices(&self) -> bool {
        self.options.devices
    }

    /// True when the store's file system shares blocks between files.
    pub fn clones(&self) -> bool {
        self.clones
    }

    /// Layers that must not be evicted: those that are mounted. Replaces the earlier set.
    pub fn pin(&self, digests: impl IntoIterator<Item = Sha256Digest>) {
        *self.pinned.lock() = digests.into_iter().collect();
    }

    pub fn pinned(&self) -> Vec<Arc<Layer>> {
        let pinned = self.pinned.lock().clone();
        self.layers().into_iter().filter(|layer| pinned.contains(&layer.digest())).collect()
    }

    /// Lets go of what is held in memory of layers that are not mounted and that nobody has used for a while.
    pub fn rest(&self, unused_for: Duration) {
        self.rest_small(unused_for);
        let pinned = self.pinned.lock().clone();
        let idle =
            |layer: &Arc<Layer>| !pinned.contains(&layer.digest()) && !layer.last_use.is_within(unused_for);
        self.layers().iter().filter(|layer| idle(layer)).for_each(|layer| layer.table.rest());
    }

    /// A task that was needed once: it is the first one to go when room is wanted.
    pub fn is_done_with(&self, task: Sha256Digest) {
        if let Some(task) = self.layers.lock().get(&task) {
            task.last_use.is_over();
        }
    }

    pub fn usage(&self) -> Usage {
        let with_directory = self.layers.lock().len();
        Usage {
            kept_bytes: self.kept_bytes() + self.images.bytes.load(Ordering::Relaxed),
            limit_bytes: self.limit_bytes.load(Ordering::Relaxed),
            layers: with_directory + self.segments.len(),
            evicted_layers: self.evicted_layers.load(Ordering::Relaxed),
            lacked_room: self.lacked_room.load(Ordering::Relaxed),
            reused_bytes: self.reused_bytes.load(Ordering::Relaxed),
            damaged_chunks: self.damaged_chunks.load(Ordering::Relaxed)
                + self.segments.damaged.load(Ordering::Relaxed),
        }
    }

    /// Drops a layer that cannot be opened again, or that no image has. False when it is mounted: it stays.
    pub fn drop_damaged(&self, layer: &Arc<Layer>) -> Result<bool, StoreError> {
        if layer.is_small() {
            return self.drop_small(layer).map(|()| true);
        }
        let _naming = self.naming.lock();
        let mut layers = self.layers.lock();
        if self.pinned.lock().contains(&layer.digest()) {
            return Ok(false);
        }
        if !layers.get(&layer.digest()).is_some_and(|held| Arc::ptr_eq(held, layer)) {
            return Ok(true);
        }
        layers.remove(&layer.digest());
        drop(layers);
        layer.kept.leave();
        self.delete_layer(layer)?;
        Ok(true)
    }

    fn open_layers(&self) -> Result<(), StoreError> {
        let directory = self.options.directory.join("layers");
        for entry in fs::read_dir(&directory).map_err(StoreError::io(&directory))? {
            let path = entry.map_err(StoreError::io(&directory))?.path();
            match self.open_layer(&path) {
                Ok(layer) => {
                    if layer.bits_damaged {
                        self.found_damaged_file(&layer, "device.bits or pack.bits");
                    }
                    layer.table.rest();
                    self.take_in(Arc::new(layer));
                }
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) if error.is_damage() => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(path = %path.display(), error, "removing a damaged layer; it will be downloaded again");
                    self.damaged_chunks.fetch_add(1, Ordering::Relaxed);
                    self.set_aside(&path)?.iter().for_each(|path| disk::delete(path));
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(path = %path.display(), error, "failed to open a cached layer; it stays on disk unused");
                }
            }
        }
        Ok(())
    }

    /// The layer is this store's own, and what it keeps is counted.
    fn take_in(&self, layer: Arc<Layer>) {
        let mut layers = self.layers.lock();
        layer.kept.join(self.total_of(layer.digest()));
        layers.insert(layer.digest(), layer);
    }

    fn total_of(&self, layer: Sha256Digest) -> &Arc<AtomicU64> {
        if self.images.spares(layer) { &self.images.bytes } else { &self.layer_bytes }
    }

    /// After a change of what is spared.
    fn count_anew(&self) {
        let layers = self.layers.lock();
        layers.values().for_each(|layer| layer.kept.join(self.total_of(layer.digest())));
    }

    fn open_layer(&self, path: &Path) -> Result<Layer, StoreError> {
        let layer = Layer::open(path, &self.boot)?;
        match path == self.layer_path(layer.digest()) {
            true => Ok(layer),
            false => Err(StoreError::Damaged { path: path.to_owned(), problem: "it holds another layer" }),
        }
    }

    fn layer_path(&self, digest: Sha256Digest) -> PathBuf {
        self.options.directory.join("layers").join(digest.to_hex())
    }

    /// A fresh name in the directory that is emptied at start.
    fn staging_path(&self, name: &str) -> PathBuf {
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        self.options.directory.join("staging").join(format!("{name}.{number}"))
    }

    /// Takes a layer's name away from its directory in one step; what is there then only needs to be deleted.
    /// Leaves the directory of another peer alone, that has made its store where this one's was deleted.
    fn set_aside(&self, path: &Path) -> Result<Option<PathBuf>, StoreError> {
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
}

mod commit;
mod evict;
mod images;
pub(crate) mod outlook;
mod quotas;
pub(crate) mod scratch;
pub(crate) mod small;
