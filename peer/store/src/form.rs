//! One form of a task's pieces on disk: a sparse file, which pieces in it are valid, and which an earlier boot claims.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d7y_image::{Chunk, Codec, LayerIndex};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, copy_file_range, memfd_create};

use crate::bitmap::Bitmap;
use crate::error::StoreError;
use crate::unverified;

#[derive(Debug)]
pub(crate) struct Form {
    pub name: &'static str,
    pub file: Arc<File>,
    pub bits: Bitmap,
    /// Counts for nothing until it is hashed.
    pub unverified: Bitmap,
    /// The kernel lets one thread write to a file at a time, and the others would spin there.
    writing: Mutex<()>,
    /// No byte is written from this offset on.
    end: AtomicU64,
}

/// The forms of a verified chunk that are to be kept.
#[derive(Clone, Copy)]
pub(crate) struct Forms<'a> {
    pub frame: Option<&'a [u8]>,
    pub data: Option<&'a [u8]>,
    /// Another peer can send the chunk again.
    pub may_discard: bool,
}

impl<'a> Forms<'a> {
    pub fn both(frame: &'a [u8], data: &'a [u8]) -> Self {
        Self { frame: Some(frame), data: Some(data), may_discard: false }
    }
}

/// The uncompressed pieces, each where the index says: what the kernel and readers read.
pub(crate) const DEVICE: &str = "device";
/// Frames as they travel.
pub(crate) const PACK: &str = "pack";

impl Form {
    /// Makes no file: bits that outlived their data would vouch for zeros.
    pub fn open(directory: &Path, name: &'static str, chunks: &[Chunk]) -> Result<Self, StoreError> {
        let open = |name: &str| {
            let path = directory.join(name);
            let file = OpenOptions::new().read(true).write(true).open(&path);
            file.map(without_atime).map_err(StoreError::io(path))
        };
        let bits_name = bits_of(name);
        let bits = Bitmap::load(open(&bits_name)?, chunks.len() as u32);
        let bits = bits.map_err(StoreError::io(directory.join(&bits_name)))?;
        let unverified =
            unverified::load(directory, name, chunks, &bits).map_err(StoreError::io(directory))?;
        Ok(Self::new(name, open(name)?, bits, unverified))
    }

    fn new(name: &'static str, file: File, bits: Bitmap, unverified: Bitmap) -> Self {
        Self { name, file: Arc::new(file), bits, unverified, writing: Mutex::default(), end: u64::MAX.into() }
    }

    /// An empty device of which nothing lasts.
    pub fn in_memory(index: &LayerIndex) -> io::Result<Self> {
        let file = memory_file()?;
        file.set_len(index.device_bytes())?;
        let none = || Bitmap::in_memory(Vec::new(), index.chunks.len() as u32);
        Ok(Self::new(DEVICE, file, none(), none()))
    }

    pub fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let _writing = self.writing.lock();
        let length = self.end().saturating_sub(offset).min(bytes.len() as u64);
        self.file.write_all_at(&bytes[..length as usize], offset)
    }

    /// Shortens the file to this length, and keeps later writes from extending it.
    pub fn end_at(&self, bytes: u64) -> io::Result<()> {
        let _writing = self.writing.lock();
        self.end.store(bytes, Ordering::SeqCst);
        if self.file.metadata()?.len() > bytes { self.file.set_len(bytes) } else { Ok(()) }
    }

    /// `u64::MAX` unless the file was shortened.
    pub fn end(&self) -> u64 {
        self.end.load(Ordering::SeqCst)
    }

    /// True when the piece is here, or said to be.
    pub fn may_have(&self, number: u32) -> bool {
        self.bits.get(number) || self.unverified.get(number)
    }

    /// Sets the bit of what was just written; true when its bytes are to be counted: neither bit nor claim stood for them.
    pub fn vouch(&self, number: u32) -> io::Result<bool> {
        let counted = self.unverified.clear(number)?;
        Ok(self.bits.set(number)? && !counted)
    }

    /// Settles what is claimed of a piece; true when its bytes are to be counted no more.
    pub fn decide(&self, number: u32, is_valid: bool) -> io::Result<bool> {
        if is_valid {
            self.bits.set(number)?;
        }
        // Whoever wrote the piece meanwhile has taken the claim.
        Ok(self.unverified.clear(number)? && !is_valid)
    }

    pub fn path(&self, directory: &Path) -> PathBuf {
        directory.join(self.name)
    }
}

/// True when a task's frames are all on its device, so that it needs no pack.
pub(crate) fn needs_no_pack(index: &LayerIndex, signed: &[u8]) -> bool {
    index.chunks.iter().all(|chunk| matches!(chunk.codec, Codec::Raw | Codec::Zero))
        && !LayerIndex::has_spans_of_frames(signed)
}

pub(crate) fn memory_file() -> io::Result<File> {
    Ok(memfd_create("d7y-small-file", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?.into())
}

/// The name of the file that holds a form's bits.
pub(crate) fn bits_of(name: &str) -> String {
    format!("{name}.bits")
}

/// On XFS and btrfs the kernel shares whole blocks rather than copying them.
pub(crate) fn clone_range(from: (&File, u64), to: (&File, u64), bytes: u64) -> io::Result<()> {
    let ((source, mut read_at), (target, mut write_at)) = (from, to);
    let end = read_at + bytes;
    while read_at < end {
        let left = (end - read_at) as usize;
        if copy_file_range(source, Some(&mut read_at), target, Some(&mut write_at), left)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// Each read after a write would update the access time, which waits for the journal of a busy disk. Only the file's owner may turn that off.
pub(crate) fn without_atime(file: File) -> File {
    let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NOATIME);
    file
}
