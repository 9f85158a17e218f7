//! [`StoredTask`] is one layer or file in the store: its index, its data, and the bits that say which chunks are valid.
//!
//! `ChunkWriter` writes and withdraws chunks, and `Recheck` verifies them after a reboot. `Small` keeps a small file in memory while in use.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use d7y_image::{Chunk, Codec, LayerIndex, open_unchanged};
use d7y_types::{BLOCK_BYTES, Content, PackId, Sha256Digest};
use parking_lot::Mutex;

use crate::bitmap::Bitmap;
use crate::buffer::{Backlog, Place};
use crate::dedup::Duplicates;
use crate::error::StoreError;
use crate::form::{DEVICE, Form, PACK, bits_of, needs_no_pack};
use crate::reference::{FrameLocation, KeptReference};
use crate::room::{Kept, LastUse};
use crate::table::{Table, table_hash, table_key};
use crate::unverified;
use crate::version::Version;

mod padding;
pub(crate) mod recheck;
pub(crate) mod small;
mod writer;

/// Chunks of one layer that may be written at once.
const WRITERS: usize = 16;
pub(crate) const RETAINED: &str = "retained";
pub(crate) const PUBLIC: &str = "public";

#[derive(Debug, Clone)]
pub struct TaskPaths {
    pub index: PathBuf,
    pub device: PathBuf,
    pub device_bits: PathBuf,
}

/// One layer or file in the store.
#[derive(Debug)]
pub struct StoredTask {
    pack_id: PackId,
    reference: Content,
    directory: PathBuf,
    pub(crate) small: Option<small::Small>,
    pub(crate) table: Table,
    pub(crate) has_spans: bool,
    device_bytes: u64,
    content_bytes: u64,
    content_digest: Sha256Digest,
    device: Form,
    /// A file and an uncompressed layer have none: their frames are on the device.
    pack: Option<Form>,
    is_rechecked: AtomicBool,
    pub(crate) retained: AtomicBool,
    pub(crate) public: AtomicBool,
    pub(crate) table_key: [u8; 32],
    /// Of the index as it lay there at the opening.
    signed_hash: blake3::Hash,
    /// True when the opening found its bits damaged; what the bits lost is among the claims.
    pub(crate) bits_damaged: bool,
    /// The bytes that the store's limit counts: chunks and frames that are here or claimed to be, and the layer's small files.
    pub(crate) kept: Arc<Kept>,
    pub(crate) last_use: LastUse,
    /// Held by who writes a chunk: a clone that proves wrong must not end up over bytes that are right.
    writing: [Mutex<()>; WRITERS],
    pub(crate) duplicates: Duplicates,
    /// The chunks that were written since the disk was last waited for.
    pub(crate) written: Mutex<Vec<u32>>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) version: Version,
    /// While it is being sent.
    shared_index: Mutex<Weak<Vec<u8>>>,
    /// The last piece with its padding, while it is being uploaded from a device that lacks the padding.
    last_frame: Mutex<Weak<File>>,
    /// Of frames that were not fetched because another layer had the chunk.
    pub(crate) reused_bytes: AtomicU64,
}

impl StoredTask {
    /// Opens a layer's directory. When another boot of the machine wrote the bits last, what
    /// they say must be confirmed chunk by chunk.
    pub(crate) fn open(directory: &Path, backlog: Arc<Backlog>) -> Result<Self, StoreError> {
        let at = |name: &str| directory.join(name);
        let signed = fs::read(at("index")).map_err(StoreError::io(at("index")))?;
        let index = open_unchanged(&signed)?;
        let reference = fs::read(at("reference.json")).map_err(StoreError::io(at("reference.json")))?;
        let reference = KeptReference::read(&reference).ok_or(StoreError::Damaged {
            path: at("reference.json"),
            problem: "its content has changed since it was written",
        })?;
        let has_pack = !index.is_file()
            && (at(PACK).exists() || at(&bits_of(PACK)).exists() || !needs_no_pack(&index, &signed));
        let forms: &[&str] = if has_pack { &[DEVICE, PACK] } else { &[DEVICE] };
        let bits_damaged = unverified::set_aside(directory, forms, index.chunks.len());
        let bits_damaged = bits_damaged.map_err(StoreError::io(directory))?;
        let form = |name| Form::open(directory, name, &index.chunks);
        let (device, pack) = (form(DEVICE)?, has_pack.then(|| form(PACK)).transpose()?);
        let task = Self {
            bits_damaged,
            pack,
            backlog,
            retained: at(RETAINED).exists().into(),
            public: at(PUBLIC).exists().into(),
            ..Self::new(reference, directory.to_owned(), index, &signed, device)
        };
        let chunks = task.chunks()?;
        if task.device.file.metadata().is_ok_and(|found| found.len() == task.content_bytes) {
            task.remove_padding()?;
        }
        check_lengths(&task, &chunks)?;
        set_zero_chunks(&task, &chunks)?;
        let kept = count_kept(&task, &chunks) + Self::overhead_bytes(signed.len(), chunks.len());
        task.kept.add(kept);
        Ok(task)
    }

    /// A task that has its device and nothing else.
    fn new(reference: Content, directory: PathBuf, index: LayerIndex, signed: &[u8], device: Form) -> Self {
        Self {
            signed_hash: blake3::hash(signed),
            small: None,
            bits_damaged: false,
            pack_id: PackId { layer: index.layer, table: table_hash(&index.chunks) },
            reference,
            directory,
            device_bytes: index.device_bytes(),
            content_bytes: index.content_bytes(),
            content_digest: index.diff_id,
            device,
            pack: None,
            is_rechecked: AtomicBool::new(false),
            retained: AtomicBool::new(false),
            public: AtomicBool::new(false),
            table_key: table_key(&index.chunks),
            has_spans: LayerIndex::has_spans(signed),
            table: Table::new(index.chunks),
            kept: Arc::default(),
            last_use: LastUse::default(),
            writing: Default::default(),
            duplicates: Duplicates::default(),
            written: Mutex::default(),
            backlog: Backlog::none(),
            version: Version::default(),
            shared_index: Mutex::default(),
            last_frame: Mutex::default(),
            reused_bytes: AtomicU64::new(0),
        }
    }

    /// The bytes that a layer takes before its first chunk: the index, two files of bits, `reference.json`, `boot`, the directory,
    /// and the end of the pack, in whole blocks.
    pub(crate) fn overhead_bytes(signed_bytes: usize, chunks: usize) -> u64 {
        let blocks = |bytes: usize| (bytes as u64).next_multiple_of(BLOCK_BYTES);
        blocks(signed_bytes) + 2 * blocks(2 * chunks.div_ceil(8)) + 4 * BLOCK_BYTES
    }

    /// The same layer under the name that its directory is about to get.
    pub(crate) fn moved_to(self, directory: PathBuf) -> Self {
        Self { directory, ..self }
    }

    pub fn digest(&self) -> Sha256Digest {
        self.pack_id.layer
    }

    /// The id of its chunk table: peers with the same can trade them.
    pub fn pack(&self) -> PackId {
        self.pack_id
    }

    /// The place of the last use among those of all.
    pub fn last_use(&self) -> u64 {
        self.last_use.place()
    }

    /// The layer's origin, and what it must hash to.
    pub fn reference(&self) -> &Content {
        &self.reference
    }

    pub fn device_bytes(&self) -> u64 {
        self.device_bytes
    }

    /// Of a file its length; the device ends with the last block of it.
    pub fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    /// Of a layer its diff id, of a file the digest of its bytes.
    pub fn content_digest(&self) -> Sha256Digest {
        self.content_digest
    }

    /// Chunks whose uncompressed bytes can be read from the device.
    pub fn readable(&self) -> &Bitmap {
        &self.device.bits
    }

    /// Chunks whose frames can be uploaded.
    pub fn shareable(&self) -> &Bitmap {
        &self.frames().bits
    }

    /// The form that holds the frames.
    fn frames(&self) -> &Form {
        self.pack.as_ref().unwrap_or(&self.device)
    }

    fn forms(&self) -> impl Iterator<Item = &Form> {
        std::iter::once(&self.device).chain(&self.pack)
    }

    pub fn kept_bytes(&self) -> u64 {
        self.kept.bytes()
    }

    /// Bytes of frames that were taken from other layers of this store, instead of being fetched, since the start.
    pub fn reused_bytes(&self) -> u64 {
        self.reused_bytes.load(Ordering::Relaxed)
    }

    pub fn paths(&self) -> TaskPaths {
        TaskPaths {
            index: self.directory.join("index"),
            device: self.directory.join("device"),
            device_bits: self.directory.join("device.bits"),
        }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The index as it was signed; never one that was damaged since.
    pub fn signed_index(&self) -> Result<Vec<u8>, StoreError> {
        if let Some(small) = &self.small {
            return Ok(small.signed.clone());
        }
        let path = self.directory.join("index");
        let signed = fs::read(&path).map_err(StoreError::io(path))?;
        self.check_index(&signed)?;
        Ok(signed)
    }

    /// The same for many who are sent it at once: one copy for all of them.
    pub fn shared_index(&self) -> Result<Arc<Vec<u8>>, StoreError> {
        let mut shared = self.shared_index.lock();
        if let Some(signed) = shared.upgrade() {
            return Ok(signed);
        }
        let signed = Arc::new(self.signed_index()?);
        *shared = Arc::downgrade(&signed);
        Ok(signed)
    }

    /// True when this is the very index that the task was opened with.
    pub fn has_index(&self, signed: &[u8]) -> bool {
        blake3::hash(signed) == self.signed_hash
    }

    /// True when this is an index of the same chunks, as somebody signed it.
    pub(crate) fn check_index(&self, signed: &[u8]) -> Result<(), StoreError> {
        // Every follower is served one: taking it apart each time would cost more than sending it.
        if self.has_index(signed) {
            return Ok(());
        }
        let index = open_unchanged(signed)?;
        if (PackId { layer: index.layer, table: table_hash(&index.chunks) }) != self.pack_id
            || (self.has_spans && !LayerIndex::has_spans(signed))
        {
            let path = self.directory.join("index");
            return Err(StoreError::Damaged { path, problem: "it describes different chunks" });
        }
        Ok(())
    }

    /// The place of a frame, if it is here.
    pub fn frame(&self, number: u32) -> Option<FrameLocation> {
        // In this order, because a buffered chunk gets its bit before it leaves the memory.
        let frames = self.frames();
        let place = match self.backlog.place(number) {
            _ if frames.bits.get(number) => Place::File,
            buffered @ Place::Memory(_) => buffered,
            Place::File | Place::Nowhere => return None,
        };
        let (in_pack, length) = self.table.frame(number)?;
        let offset = if self.pack.is_some() { in_pack } else { in_pack + self.table.zeros_before(number) };
        let (file, is_compressible) = (frames.file.clone(), self.is_uncompressed());
        self.with_padding(FrameLocation { file, place, offset, length, is_compressible })
    }

    /// True for a layer that is stored without compression, and so without a pack.
    pub fn is_uncompressed(&self) -> bool {
        self.pack.is_none() && !self.reference.is_verbatim()
    }

    /// The bytes of a frame that is here.
    pub fn read_frame(&self, number: u32) -> Result<Vec<u8>, StoreError> {
        let (chunk, frames) = (self.chunk(number)?, self.frames());
        let mut frame = vec![0; chunk.frame_bytes as usize];
        let read = match &self.pack {
            Some(pack) => pack.file.read_exact_at(&mut frame, chunk.pack_offset),
            None => self.read_device(&mut frame, chunk.device_range().offset),
        };
        read.map_err(StoreError::io(frames.path(&self.directory)))?;
        Ok(frame)
    }

    /// This very device, whatever has its path by now.
    pub fn device_file(&self) -> &Arc<File> {
        &self.device.file
    }

    /// A number above 0 that stays the same while no readable piece is withdrawn or rewritten. Read it before [`Self::readable`].
    pub fn device_version(&self) -> u64 {
        self.version.get()
    }

    /// True when frames lie in a file of their own.
    pub(crate) fn has_pack(&self) -> bool {
        self.pack.is_some()
    }

    pub(crate) fn files(&self) -> [&File; 2] {
        [&self.device.file, &self.frames().file]
    }

    /// True when a reader may find the chunk on this disk: the device may turn out to hold it, there is a frame, or another
    /// layer has it.
    pub fn may_be_here(&self, number: u32) -> bool {
        self.has_frame(number) || self.may_give(number, false) || self.counts_on(number)
    }

    /// True when a chunk need not be fetched, as far as is known: it is buffered, readable, claimed, or in another layer.
    pub fn counts_on(&self, number: u32) -> bool {
        self.awaits_disk(number) || self.device.may_have(number) || self.duplicates.has(number)
    }

    /// True when a reader can have the chunk at once, from memory or from the device.
    pub fn has_data(&self, number: u32) -> bool {
        self.awaits_disk(number) || self.device.bits.get(number)
    }

    /// True when this layer's own files may hold the chunk, as a frame or, where devices count, in any form.
    pub(crate) fn may_give(&self, number: u32, devices: bool) -> bool {
        self.frames().may_have(number) || (devices && self.device.may_have(number))
    }

    fn device_matches(&self, chunk: &Chunk) -> bool {
        let mut data = vec![0; chunk.bytes() as usize];
        self.read_device(&mut data, chunk.device_range().offset).is_ok() && self.is_chunk(chunk, &data)
    }

    fn pack_matches(&self, number: u32, chunk: &Chunk) -> bool {
        self.read_frame(number).is_ok_and(|frame| crate::decode_chunk(chunk, &frame).is_ok())
    }
}

/// Chunks of zeros are holes: readable and shareable from the start.
fn set_zero_chunks(task: &StoredTask, chunks: &[Chunk]) -> Result<(), StoreError> {
    let zeros = || (0u32..).zip(chunks).filter(|(_, c)| c.codec == Codec::Zero).map(|(n, _)| n);
    for form in task.forms() {
        if zeros().any(|n| !form.bits.get(n)) {
            form.bits.set_all(zeros()).map_err(StoreError::io(&task.directory))?;
        }
    }
    Ok(())
}

/// Refuses files that end before the data that they should hold.
fn check_lengths(task: &StoredTask, chunks: &[Chunk]) -> Result<(), StoreError> {
    let pack_bytes = |pack: &Form| {
        let is_stored = |n: &u32| pack.bits.get(*n) && chunks[*n as usize].codec != Codec::Zero;
        let last = (0..pack.bits.len()).rev().find(is_stored).map(|n| &chunks[n as usize]);
        last.map_or(0, |chunk| chunk.pack_offset + u64::from(chunk.frame_bytes))
    };
    let pack = task.pack.iter().map(|pack| (pack, pack_bytes(pack)));
    for (form, least) in std::iter::once((&task.device, task.device_bytes.min(task.device.end()))).chain(pack)
    {
        let path = form.path(&task.directory);
        if form.file.metadata().map_err(StoreError::io(&path))?.len() < least {
            return Err(StoreError::Damaged { path, problem: "it is shorter than expected" });
        }
    }
    Ok(())
}

fn count_kept(task: &StoredTask, chunks: &[Chunk]) -> u64 {
    let kept = |n: u32, chunk: &Chunk| {
        let is_data = task.device.may_have(n) && chunk.codec != Codec::Zero;
        let is_frame = task.pack.as_ref().is_some_and(|pack| pack.may_have(n));
        let frame = if is_frame { u64::from(chunk.frame_bytes) } else { 0 };
        frame + if is_data { chunk.bytes() } else { 0 }
    };
    (0u32..).zip(chunks).map(|(n, chunk)| kept(n, chunk)).sum()
}
