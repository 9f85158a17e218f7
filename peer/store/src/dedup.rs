//! Chunks that lie on this disk already, in another layer: version 2 of an application differs from version 1 in part.
//!
//! [`Store::find_duplicates`] looks once per layer, when its index has become known: it walks the chunk tables of all layers
//! and notes for what is missing which other layer holds the same bytes. From
//! then on such a chunk counts as one that need not be fetched ([`StoredTask::counts_on`]). [`Store::take_duplicate`] brings it:
//! when a reader wants it, or at its turn.
//!
//! The device's part is cloned where the file system can (XFS, btrfs): the bytes are then on disk once. Elsewhere they
//! are copied. Frames are always copied: they lie back to back, not at blocks, so no file system could share them, and
//! without a frame this node could not pass the chunk on when the seed is gone. A frame of another length than the
//! index says is of no use to peers; then only the device's part is taken.
//!
//! Whatever is taken is hashed where it lies now before its bit is set. The limit counts every layer in full: when the
//! other layer is evicted, the blocks are this one's alone.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use d7y_image::{Chunk, Codec};
use parking_lot::RwLock;

use crate::buffer::DiskLag;
use crate::error::StoreError;
use crate::form::Forms;
use crate::store::Store;
use crate::table::prefix;
use crate::task::StoredTask;
use crate::verify::hash;

/// The chunks that a layer may still take from others, by their numbers. `None` before the search.
#[derive(Debug, Default)]
pub(crate) struct Duplicates(RwLock<Option<BTreeMap<u32, Duplicate>>>);

/// Another place of the same bytes.
#[derive(Debug, Clone)]
struct Duplicate {
    /// Weak: an evicted layer must not keep its space.
    source: Weak<StoredTask>,
    /// The chunk's number in the source.
    of: u32,
}

impl Duplicates {
    pub fn has(&self, number: u32) -> bool {
        self.0.read().as_ref().is_some_and(|found| found.contains_key(&number))
    }
}

impl StoredTask {
    /// True when [`Store::find_duplicates`] has been here.
    pub fn has_looked_for_duplicates(&self) -> bool {
        self.duplicates.0.read().is_some()
    }

    /// In place of [`Store::find_duplicates`]: nothing is taken from other layers.
    pub fn forgo_duplicates(&self) {
        *self.duplicates.0.write() = Some(BTreeMap::new());
    }

    /// Missing chunks that another layer of this store may hold.
    pub fn with_duplicates(&self) -> Vec<u32> {
        self.duplicates.0.read().as_ref().map_or_else(Vec::new, |found| found.keys().copied().collect())
    }
}

impl Store {
    /// Notes which missing chunks of the layer lie in other layers here; returns how many. Only for a table whose signer is trusted: to name a
    /// chunk's hash is enough to be given its bytes.
    pub fn find_duplicates(&self, task: &StoredTask) -> Result<usize, StoreError> {
        let wanted = Wanted::of(task, self.keeps_devices())?;
        let mut found = BTreeMap::new();
        if !wanted.hashes.is_empty() && !task.is_small() {
            let others = self.tasks().into_iter().filter(|other| !other.is_small() && may_take(task, other));
            others.for_each(|source| wanted.look_in(&source, self.keeps_devices(), &mut found));
        }
        let count = found.len();
        *task.duplicates.0.write() = Some(found);
        Ok(count)
    }

    /// Takes a chunk from the other layer that was found to hold it. False when that layer has gone, or its bytes are
    /// not what they should be: then the chunk is to be fetched.
    pub fn take_duplicate(&self, task: &StoredTask, number: u32) -> Result<bool, StoreError> {
        let found = task.duplicates.0.read().as_ref().and_then(|found| found.get(&number).cloned());
        let Some(Duplicate { source, of }) = found else { return Ok(false) };
        let is_here = if self.keeps_devices() { task.has_data(number) } else { task.shareable().get(number) };
        let taken = match source.upgrade().filter(|source| !is_here && self.holds(source)) {
            Some(source) => Transfer { store: self, source: &source, of, task, number }.run(),
            None => Ok(false),
        };
        task.duplicates.0.write().as_mut().and_then(|found| found.remove(&number));
        if let Ok(true) = taken {
            let bytes = u64::from(task.chunk(number)?.frame_bytes);
            task.reused_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.reused_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        taken
    }
}

/// The missing chunks of a layer, to be found by hash.
struct Wanted {
    chunks: Arc<[Chunk]>,
    /// The beginning of each hash and the chunk's number, sorted.
    hashes: Vec<(u32, u32)>,
    /// A bit for what the hash begins with: most chunks of other layers are passed over without a search.
    filter: Vec<u64>,
}

impl Wanted {
    fn of(task: &StoredTask, devices: bool) -> Result<Self, StoreError> {
        let chunks = task.chunks()?;
        let is_here = |n| task.may_give(n, devices) || (!devices && task.has_frame(n));
        let absent = |(n, chunk): &(u32, &Chunk)| chunk.codec != Codec::Zero && !is_here(*n);
        let missing = (0u32..).zip(&*chunks).filter(absent);
        let mut hashes: Vec<_> = missing.map(|(n, chunk)| (prefix(chunk), n)).collect();
        hashes.sort_unstable();
        // A word is 64 bits: about one chunk in 64 passes by chance.
        let mut filter = vec![0; hashes.len().next_power_of_two()];
        for (prefix, _) in &hashes {
            let (word, bit) = place(*prefix, filter.len());
            filter[word] |= bit;
        }
        Ok(Self { chunks, hashes, filter })
    }

    /// Reads the table of the other layer only where a hash begins alike and nobody before it had the chunk.
    fn look_in(&self, source: &Arc<StoredTask>, devices: bool, found: &mut BTreeMap<u32, Duplicate>) {
        let mut held = None;
        for (of, prefix) in (0u32..).zip(&source.table.prefixes) {
            let (word, bit) = place(*prefix, self.filter.len());
            if self.filter[word] & bit == 0 {
                continue;
            }
            let first = self.hashes.partition_point(|(other, _)| other < prefix);
            for (_, number) in self.hashes[first..].iter().take_while(|(other, _)| other == prefix) {
                // In this order, because a chunk gets its bit before it leaves the write buffer.
                let is_buffered = source.has_frame(of) || (devices && source.awaits_disk(of));
                if found.contains_key(number) || !(is_buffered || source.may_give(of, devices)) {
                    continue;
                }
                // What cannot be read is of no use to others.
                let Some(held) = held.get_or_insert_with(|| source.chunks().ok()) else { return };
                let (held, wanted) = (&held[of as usize], &self.chunks[*number as usize]);
                let same = held.hash == wanted.hash && held.blocks == wanted.blocks;
                let useful = devices || same_frame(held, wanted);
                if same && useful {
                    found.insert(*number, Duplicate { source: Arc::downgrade(source), of });
                }
            }
        }
    }
}

/// The digests of a seekable layer are what its author says: who knows that of another repository's file is not to have the file.
fn may_take(task: &StoredTask, from: &StoredTask) -> bool {
    let (own, other) = (task.reference(), from.reference());
    // The registry's port counts.
    let is_same_repository = (own.host(), own.repository()) == (other.host(), other.repository());
    task.digest() != from.digest() && (!own.is_seekable() || is_same_repository)
}

fn place(prefix: u32, words: usize) -> (usize, u64) {
    ((prefix >> 6) as usize & (words - 1), 1 << (prefix & 63))
}

/// True when two frames are encoded alike: frames of one chunk may differ between builders.
fn same_frame(a: &Chunk, b: &Chunk) -> bool {
    (a.frame_bytes, a.codec) == (b.frame_bytes, b.codec)
}

/// One chunk on its way from one layer to another.
struct Transfer<'a> {
    store: &'a Store,
    source: &'a StoredTask,
    of: u32,
    task: &'a StoredTask,
    number: u32,
}

/// A frame and what it decodes to.
type Frame = (Vec<u8>, Vec<u8>);

impl Transfer<'_> {
    fn run(&self) -> Result<bool, StoreError> {
        let Self { store, source, of, task, number } = *self;
        source.recheck().chunk(of)?;
        let chunk = &task.chunk(number)?;
        // Counts as a use, so that the room for the copy is not taken from its source.
        store.task(source.digest());
        let (encoded, decoded) = self.frame(chunk)?.unzip();
        let bytes = chunk.bytes() + encoded.as_ref().map_or(0, Vec::len) as u64;
        store.budget.make_room_for(bytes, task.reference(), task.digest())?;

        let is_cloned = self.fills_device()
            && source.readable().get(of)
            && store.clones()
            && task.writer().clone_data(number, source, of)?;
        let data =
            (self.fills_device() && !is_cloned).then(|| decoded.or_else(|| self.data(chunk))).flatten();
        let (frame, data) = (encoded.as_deref(), data.as_deref());
        if self.may_buffer() {
            let raw = || data.filter(|_| task.is_uncompressed())?.get(..chunk.frame_bytes as usize);
            task.writer().keep(number, Forms { frame: frame.or_else(raw), data, may_discard: false })?;
        } else {
            task.writer().write_forms(number, frame, data)?;
        }
        Ok(if self.fills_device() { is_cloned || data.is_some() } else { frame.is_some() })
    }

    /// Only containers gain from buffered copies. These cannot be discarded, so they leave half of the buffer to downloads.
    fn may_buffer(&self) -> bool {
        self.store.keeps_devices()
            && !self.task.reference().is_verbatim()
            && *self.store.watch_disk().borrow() != DiskLag::Full
    }

    fn fills_device(&self) -> bool {
        self.store.keeps_devices() || self.task.is_uncompressed()
    }

    /// The other layer's frame, when it is what peers would expect of this layer.
    fn frame(&self, chunk: &Chunk) -> Result<Option<Frame>, StoreError> {
        let Ok(theirs) = self.source.chunk(self.of) else { return Ok(None) };
        let alike = same_frame(&theirs, chunk);
        // Between devices a chunk can share its blocks, and damage must not take it from a mount.
        let is_on_devices = self.fills_device() && self.source.is_uncompressed();
        if !alike || is_on_devices {
            return Ok(None);
        }
        let encoded = match self.source.send_unwritten(self.of, false) {
            Some(buffered) => buffered.to_vec(),
            None if self.source.shareable().get(self.of) => self.source.read_frame(self.of)?,
            None => return Ok(None),
        };
        if let Ok(data) = crate::decode_chunk(chunk, &encoded) {
            return Ok(Some((encoded, data)));
        }
        self.source.writer().withdraw_frame(self.of)?;
        self.store.found_damage(self.source, self.of);
        Ok(None)
    }

    /// The chunk from the write buffer or the other layer's device, verified.
    fn data(&self, chunk: &Chunk) -> Option<Vec<u8>> {
        if chunk.codec == Codec::Span {
            return None;
        }
        if let Some(buffered) = self.source.unwritten(self.of, false).and_then(|piece| piece.data) {
            return (hash(&buffered) == chunk.hash).then(|| buffered.to_vec());
        }
        if !self.source.readable().get(self.of) {
            return None;
        }
        let mut data = vec![0; chunk.bytes() as usize];
        let offset = self.source.chunk(self.of).ok()?.device_range().offset;
        if self.source.read_device(&mut data, offset).is_err() || hash(&data) != chunk.hash {
            self.store.found_damage(self.source, self.of);
            return None;
        }
        Some(data)
    }
}
