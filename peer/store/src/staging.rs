//! [`Staging`] holds the pieces of a task that has no index yet. All staged tasks share the store's `StagingArea`.
//!
//! `write` stores a piece, directly or through the write buffer. `settle` turns the staged files into those of a stored task.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use d7y_image::{CHUNK_RECORD_BYTES, Chunk, Codec, LayerIndex, MAX_CHUNK_BYTES};
use d7y_types::Content;
use parking_lot::Mutex;

use crate::buffer::{Backlog, Place, WriteBuffer};
use crate::error::StoreError;
use crate::form::{DEVICE, memory_file, without_atime};
use crate::reference::{FrameLocation, KeptReference};
use crate::room::{Kept, Shortage};
use crate::segment::MAX_SEGMENT_FILE_BYTES;
use crate::version::Version;

mod settle;
mod write;

/// The records of the proven pieces of a file.
const PROVEN: &str = "proven";
pub(crate) const REFERENCE: &str = "reference.json";

/// A task whose index is not known yet: uncompressed pieces arrive in device order while a peer downloads it from the origin.
///
/// Nothing of it is readable. When the index comes, the pieces that it confirms are taken over. Of a layer the files go away
/// with this. A file may take hours, and be had from one place after the other: what is proven of it stays, also over a restart,
/// until the file is whole, [`Self::discard`]ed, or its room is needed. A file that is said to be small is staged in memory, and has no
/// directory.
#[derive(Debug)]
pub struct Staging {
    reference: Content,
    pub(crate) directory: PathBuf,
    pub(crate) keep: Keep,
    device: Arc<File>,
    pieces: Mutex<Pieces>,
    /// Held while a piece is appended or pieces are cut off. A write for a parent that was abandoned may still be running.
    appending: Mutex<()>,
    /// Of a file.
    proven: Option<File>,
    /// The number of records in that file. It is locked before `pieces`, and held during a write.
    recorded: Mutex<usize>,
    /// False of what an earlier process has left, until it has been looked at.
    is_sound: Mutex<bool>,
    /// A part of the bytes of all that is being staged, which the store's limit counts.
    pub(crate) kept: Kept,
    pub(crate) last_use: Mutex<Instant>,
    pub(crate) version: Version,
    pub(crate) backlog: Arc<Backlog>,
    /// Whether the pieces that come from now on can be fetched again.
    may_discard: AtomicBool,
    /// Proven pieces were cut off, so the origin is already sending some for the second time.
    has_lost_pieces: AtomicBool,
}

/// The parts of a store that all its staged tasks share.
#[derive(Debug, Clone, Default)]
pub(crate) struct StagingArea {
    pub total_bytes: Arc<AtomicU64>,
    pub buffer: Arc<WriteBuffer>,
}

#[derive(Debug, Default)]
struct Pieces {
    chunks: Vec<Chunk>,
    /// So many of them are what the origin has: this peer read them there, or whoever did has signed them.
    proven: usize,
    /// Over the records of the first ones.
    hashed: blake3::Hasher,
}

/// The kind of task that is staged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Nodes mount layers, and seeds only pass their chunks on.
    Layer { is_mounted: bool },
    /// A file.
    Device,
    /// A small file.
    Memory,
}

impl Staging {
    /// Nothing stays of one that fails: the next has the same name. For a small file, `directory` is only for messages.
    pub(crate) fn create(
        directory: PathBuf,
        reference: Content,
        keep: Keep,
        area: StagingArea,
    ) -> Result<Self, StoreError> {
        if keep == Keep::Memory {
            let device = memory_file().map_err(StoreError::io(&directory))?;
            return Ok(Self::new(directory, reference, keep, area, device));
        }
        fs::create_dir_all(&directory).map_err(StoreError::io(&directory))?;
        let device =
            create_new(directory.join(DEVICE)).inspect_err(|_| _ = fs::remove_dir_all(&directory))?;
        let mut staging = Self::new(directory, reference, keep, area, device);
        if keep == Keep::Device {
            let path = staging.directory.join(REFERENCE);
            fs::write(&path, KeptReference::write(&staging.reference)).map_err(StoreError::io(path))?;
            staging.proven = Some(create_new(staging.directory.join(PROVEN))?);
        }
        Ok(staging)
    }

    fn new(directory: PathBuf, reference: Content, keep: Keep, area: StagingArea, device: File) -> Self {
        Self {
            reference,
            directory,
            keep,
            device: Arc::new(device),
            pieces: Mutex::default(),
            proven: None,
            recorded: Mutex::default(),
            is_sound: Mutex::new(true),
            kept: Kept::within(&area.total_bytes),
            last_use: Mutex::new(Instant::now()),
            appending: Mutex::default(),
            version: Version::default(),
            backlog: Backlog::new(&area.buffer),
            may_discard: AtomicBool::new(false),
            has_lost_pieces: AtomicBool::new(false),
        }
    }

    /// The part that an earlier process has left of a file; nothing where it is no file, or cannot be gone on with.
    pub(crate) fn reopen(directory: &Path, area: StagingArea) -> io::Result<Option<Self>> {
        let open = |name: &str| OpenOptions::new().read(true).write(true).open(directory.join(name));
        let records = match fs::read(directory.join(PROVEN)) {
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => return Ok(None),
            records => records?,
        };
        let Some(reference) = KeptReference::read(&fs::read(directory.join(REFERENCE))?) else {
            return Ok(None);
        };
        let mut chunks: Vec<Chunk> = Vec::new();
        for record in records.as_chunks::<CHUNK_RECORD_BYTES>().0 {
            // Cut off, or damaged: from there it is read again.
            let chunk = Chunk::decode(record, chunks.last()).filter(|chunk| chunk.bytes() <= MAX_CHUNK_BYTES);
            let Some(chunk) = chunk else { break };
            chunks.push(chunk);
        }
        let device = without_atime(open(DEVICE)?);
        let there = device.metadata()?.len();
        chunks.truncate(chunks.partition_point(|chunk| chunk.device_range().end() <= there));
        // Nothing is written for a piece of zeros: bytes left behind these could lie where one belongs, and records could vouch for them.
        let proven = open(PROVEN)?;
        proven.set_len((chunks.len() * CHUNK_RECORD_BYTES) as u64)?;
        device.set_len(chunks.last().map_or(0, |last| last.device_range().end()))?;
        let bytes = chunks.iter().map(|chunk| u64::from(chunk.frame_bytes)).sum();
        let pieces = Mutex::new(Pieces { proven: chunks.len(), chunks, ..Pieces::default() });
        let mut staging = Self::new(directory.to_owned(), reference, Keep::Device, area, device);
        staging.proven = Some(proven);
        staging.recorded = Mutex::new(pieces.lock().proven);
        (staging.pieces, staging.is_sound) = (pieces, Mutex::new(false));
        staging.kept.add(bytes);
        Ok(Some(staging))
    }

    pub fn reference(&self) -> &Content {
        &self.reference
    }

    /// Nothing is there of a small file.
    pub fn device_path(&self) -> PathBuf {
        self.directory.join(DEVICE)
    }

    /// See [`crate::StoredTask::device_version`], which continues this one after a commit.
    pub fn device_version(&self) -> u64 {
        self.version.get()
    }

    /// A file's staged piece and its bytes, if they still match its hash.
    pub fn read_verified(&self, number: u32) -> Option<(Chunk, Vec<u8>)> {
        let (chunk, place) = self.chunk(number)?;
        let mut data = vec![0; chunk.bytes() as usize];
        // A piece of zeros has no bytes on disk.
        let is_right = chunk.codec == Codec::Zero
            || (place.read_exact_at(&mut data, place.offset).is_ok()
                && crate::verify::hash(&data) == chunk.hash);
        is_right.then_some((chunk, data))
    }

    /// The bytes of the one piece that the index has, where those are staged.
    pub(crate) fn only_piece(&self, index: &LayerIndex) -> Option<Vec<u8>> {
        self.read_verified(0)
            .filter(|(chunk, _)| index.chunks == [*chunk] && chunk.codec != Codec::Zero)
            .map(|(_, data)| data)
    }

    pub fn last(&self) -> Option<Chunk> {
        self.pieces.lock().chunks.last().copied()
    }

    /// The offset at which the next piece begins.
    pub fn end(&self) -> u64 {
        self.last().map_or(0, |last| last.device_range().end())
    }

    fn append(&self, chunk: Chunk, write: impl FnOnce(u32) -> io::Result<()>) -> Result<u32, StoreError> {
        // Whoever has said that it is small gets no more memory than that.
        if self.keep == Keep::Memory && chunk.device_range().end() > MAX_SEGMENT_FILE_BYTES {
            return Err(StoreError::Full(Shortage::Limit));
        }
        if !matches!(chunk.codec, Codec::Raw | Codec::Zero) {
            let problem = "a compressed chunk cannot be stored before its index";
            return Err(StoreError::Damaged { path: self.directory.clone(), problem });
        }
        let _appending = self.appending.lock();
        if chunk.device_range().offset != self.end() {
            let problem = "a piece does not continue the pieces that were downloaded before it";
            return Err(StoreError::Damaged { path: self.directory.clone(), problem });
        }
        let number = self.len();
        write(number).map_err(StoreError::io(&self.directory))?;
        self.kept.add(u64::from(chunk.frame_bytes));
        self.pieces.lock().chunks.push(chunk);
        Ok(number)
    }

    /// The first so many pieces are what the origin has.
    pub fn prove(&self, count: u32) -> Result<(), StoreError> {
        if self.proven.is_some() {
            let mut pieces = self.pieces.lock();
            pieces.proven = pieces.proven.max(pieces.chunks.len().min(count as usize));
        }
        // Even a short write can wait for a busy disk's journal. The write buffer records these pieces when it writes the next one.
        if self.backlog.look(|task| Some(task.is_empty())) != Some(false) {
            self.record_proven()
        } else {
            Ok(())
        }
    }

    /// Writes the records of the proven pieces, from which a restarted peer resumes.
    fn record_proven(&self) -> Result<(), StoreError> {
        let Some(proven) = &self.proven else { return Ok(()) };
        let mut recorded = self.recorded.lock();
        let records: Vec<u8> = {
            let pieces = self.pieces.lock();
            pieces.chunks.iter().take(pieces.proven).skip(*recorded).flat_map(Chunk::encode).collect()
        };
        let written = proven.write_all_at(&records, (*recorded * CHUNK_RECORD_BYTES) as u64);
        written.map_err(StoreError::io(self.directory.join(PROVEN)))?;
        *recorded += records.len() / CHUNK_RECORD_BYTES;
        Ok(())
    }

    /// Forgets what is not proven: another source goes on from there.
    pub fn keep_proven(&self) -> Result<(), StoreError> {
        let proven = self.pieces.lock().proven;
        self.truncate(proven as u32)
    }

    /// Forgets what is not any more as an earlier process wrote it, and what follows: a power cut leaves holes in files whose length is
    /// right.
    pub fn keep_sound(&self) -> Result<(), StoreError> {
        // Held over the whole look: who comes meanwhile waits for it.
        let mut is_sound = self.is_sound.lock();
        if *is_sound {
            return Ok(());
        }
        if let Some(damaged) = (0..self.len()).find(|number| self.read_verified(*number).is_none()) {
            self.truncate(damaged)?;
        }
        *is_sound = true;
        Ok(())
    }

    /// Forgets all pieces from this one on.
    pub fn truncate(&self, count: u32) -> Result<(), StoreError> {
        let (count, _paused, _appending) = (count as usize, self.backlog.pause(), self.appending.lock());
        let (mut recorded, mut pieces) = (self.recorded.lock(), self.pieces.lock());
        let Some(gone) = pieces.chunks.get(count..).filter(|gone| !gone.is_empty()) else { return Ok(()) };
        self.kept.subtract(gone.iter().map(|chunk| u64::from(chunk.frame_bytes)).sum());
        self.has_lost_pieces.fetch_or(pieces.proven > count + 1, Ordering::Relaxed);
        self.backlog.cut(count as u32);
        let end = gone[0].device_range().offset;
        self.version.change(|| self.device.set_len(end)).map_err(StoreError::io(&self.directory))?;
        pieces.chunks.truncate(count);
        pieces.hashed.reset();
        pieces.proven = pieces.proven.min(count);
        if let Some(proven) = self.proven.as_ref().filter(|_| *recorded > count) {
            let kept = proven.set_len((count * CHUNK_RECORD_BYTES) as u64);
            kept.map_err(StoreError::io(self.directory.join(PROVEN)))?;
            *recorded = count;
        }
        Ok(())
    }

    /// The bytes that were counted here are counted elsewhere from now on.
    pub(crate) fn hand_over(&self) {
        self.kept.subtract(self.kept.bytes());
    }

    /// Gives pieces up, the last first, until so many bytes are free.
    pub(crate) fn shrink(&self, bytes: u64) -> Result<(), StoreError> {
        let kept = {
            let (pieces, mut freed) = (self.pieces.lock(), 0);
            let enough = |chunk: &Chunk| {
                freed += u64::from(chunk.frame_bytes);
                freed >= bytes
            };
            pieces.chunks.iter().rposition(enough).unwrap_or(0)
        };
        self.truncate(kept as u32)
    }

    pub fn len(&self) -> u32 {
        self.pieces.lock().chunks.len() as u32
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A staged piece and its frame, for peers that follow along. The frame of a discarded chunk is empty.
    pub fn chunk(&self, number: u32) -> Option<(Chunk, FrameLocation)> {
        let chunk = *self.pieces.lock().chunks.get(number as usize)?;
        let (file, offset) = (self.device.clone(), chunk.device_range().offset);
        let place = self.backlog.place(number);
        let length = if matches!(place, Place::Nowhere) { 0 } else { chunk.frame_bytes };
        Some((chunk, FrameLocation { file, place, offset, length, is_compressible: false }))
    }

    /// The piece that holds this byte of a file, and its number, if it is proven.
    pub fn proven_at(&self, byte: u64) -> Option<(u32, Chunk, FrameLocation)> {
        let pieces = self.pieces.lock();
        let proven = pieces.chunks.get(..pieces.proven)?;
        let number = proven.partition_point(|chunk| chunk.device_range().end() <= byte);
        let (chunk, number) = (*proven.get(number)?, number as u32);
        let in_file =
            FrameLocation::in_file(self.device.clone(), chunk.device_range().offset, chunk.frame_bytes);
        Some((number, chunk, FrameLocation { place: self.backlog.place(number), ..in_file }))
    }

    /// The hash over the records of the first so many pieces. Goes on from the last one: a large file has thousands of seals.
    pub fn hash_of_records(&self, count: u32) -> blake3::Hasher {
        let Pieces { chunks, hashed, .. } = &mut *self.pieces.lock();
        let done = |hashed: &blake3::Hasher| hashed.count() as usize / CHUNK_RECORD_BYTES;
        if done(hashed) > count as usize {
            hashed.reset();
        }
        for chunk in chunks.iter().take(count as usize).skip(done(hashed)) {
            hashed.update(&chunk.encode());
        }
        hashed.clone()
    }

    /// Deletes it: nobody goes on with it.
    pub fn discard(&self) {
        if self.keep != Keep::Memory {
            // After a commit the directory has another name and this finds nothing.
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

fn create_new(path: PathBuf) -> Result<File, StoreError> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path);
    file.map(without_atime).map_err(StoreError::io(path))
}

impl Drop for Staging {
    fn drop(&mut self) {
        self.hand_over();
        if self.proven.is_none() {
            self.discard();
        }
    }
}
