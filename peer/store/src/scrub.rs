//! Looking for what the disk has changed since it was written (`docs/adr/0008`).
//!
//! A set bit is believed as long as the machine is up; frames are hashed whenever they are decoded, devices are mounted
//! and hashed by nobody. So one layer after the other is read from its disk and compared: its small files with what this
//! process knows, its chunks and frames with the index. Corrupt data is repaired in place, from the chunk's own frame,
//! with its bit still set: the device may be mounted, and reads of a mounted file cannot be paused. A chunk that
//! cannot be repaired here loses its bit, and the caller downloads it again.

use std::borrow::Cow;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_image::{Chunk, Codec, MAX_CHUNK_BYTES};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::disk::BOOT;
use crate::error::StoreError;
use crate::form::{DEVICE, PACK, bits_of};
use crate::reference::KeptReference;
use crate::store::Store;
use crate::task::StoredTask;
use crate::uncached::Uncached;
use crate::unverified::replace;

/// One layer being scrubbed.
#[derive(Debug)]
pub struct Scrub {
    store: Arc<Store>,
    task: Arc<StoredTask>,
    device: Uncached,
    /// A file has none.
    pack: Option<Uncached>,
}

/// The result of looking at a chunk.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Scrubbed {
    pub read_bytes: u64,
    /// The forms that were damaged and could not be mended from what is here: they are to be fetched.
    pub data_lost: bool,
    pub frame_lost: bool,
}

impl Scrub {
    pub fn begin(store: &Arc<Store>, task: &Arc<StoredTask>) -> Result<Self, StoreError> {
        let open = |name: &str| {
            let opened = match task.is_small() {
                // Its record was hashed when it was loaded.
                true => task.device_file().try_clone().map(Uncached::in_memory),
                false => Uncached::open(&task.file(name)),
            };
            opened.map_err(StoreError::io(task.file(name)))
        };
        let (device, pack) = (open(DEVICE)?, task.has_pack().then(|| open(PACK)).transpose()?);
        Ok(Self { store: store.clone(), task: task.clone(), device, pack })
    }

    /// Compares the layer's small files with what this process knows, and writes anew what differs. False when the index
    /// is damaged: of that nothing else is here.
    pub fn check_files(&self) -> Result<bool, StoreError> {
        let (task, store) = (&self.task, &self.store);
        if task.is_small() {
            return Ok(true);
        }
        let forms = [(DEVICE, task.readable()), (PACK, task.shareable())];
        for (form, bits) in forms.into_iter().filter(|(form, _)| *form == DEVICE || task.has_pack()) {
            let name = &bits_of(form);
            if bits.repair().map_err(StoreError::io(task.file(name)))? {
                store.found_damaged_file(task, name);
            }
        }
        let reference = KeptReference::write(task.reference());
        let unchecked = KeptReference::write_unchecked(task.reference());
        for (name, wanted) in [("reference.json", reference.as_slice()), ("boot", BOOT.as_bytes())] {
            let path = task.file(name);
            let found = read(&path).map_err(StoreError::io(&path))?;
            if found != wanted {
                if found != unchecked {
                    store.found_damaged_file(task, name);
                }
                replace(&path, wanted).map_err(StoreError::io(&path))?;
            }
        }
        let path = task.file("index");
        let whole = match read(&path).map_err(StoreError::io(&path)) {
            Ok(signed) => task.check_index(&signed).is_ok(),
            Err(error) if error.is_unreadable() => false,
            Err(error) => return Err(error),
        };
        if !whole {
            store.found_damaged_file(task, "index");
        }
        Ok(whole)
    }

    /// Reads what is here of a chunk and mends what can be mended.
    pub fn check(&mut self, number: u32) -> Result<Scrubbed, StoreError> {
        let task = self.task.clone();
        let chunk = &task.chunk(number)?;
        if chunk.codec == Codec::Zero {
            return self.check_zeros(number, chunk);
        }
        let mut scrubbed = Scrubbed::default();
        let frame = self.decoded_frame(number, chunk, &mut scrubbed);
        if task.readable().get(number) {
            scrubbed.read_bytes += chunk.bytes();
            if !self.data_is(chunk) {
                self.store.found_damage(&task, number);
                scrubbed.data_lost =
                    !self.repair(number, chunk, frame.as_ref().and_then(|f| f.as_deref()))?;
            }
        }
        if let Some(None) = frame {
            self.store.found_damage(&task, number);
            task.writer().withdraw_frame(number)?;
            scrubbed.frame_lost = true;
        }
        Ok(scrubbed)
    }

    /// The decoded frame, where there is one: nothing when it is damaged.
    fn decoded_frame(
        &mut self,
        number: u32,
        chunk: &Chunk,
        scrubbed: &mut Scrubbed,
    ) -> Option<Option<Vec<u8>>> {
        let pack = self.pack.as_mut().filter(|_| self.task.shareable().get(number))?;
        scrubbed.read_bytes += u64::from(chunk.frame_bytes);
        let frame = pack.read(chunk.pack_offset, chunk.frame_bytes as usize).ok();
        Some(frame.and_then(|frame| crate::decode_chunk(chunk, frame).ok()))
    }

    /// A disk that cannot read its sector is no better than one that reads it wrong.
    fn data_is(&mut self, chunk: &Chunk) -> bool {
        let (task, range) = (self.task.clone(), chunk.device_range());
        self.read_device(range.offset, range.length as usize).is_ok_and(|data| task.is_chunk(chunk, &data))
    }

    /// A file's padding may be removed at any time, so it is not read.
    fn read_device(&mut self, offset: u64, bytes: usize) -> io::Result<Cow<'_, [u8]>> {
        let content_bytes = self.task.content_bytes().saturating_sub(offset).min(bytes as u64) as usize;
        let mut data = Cow::Borrowed(self.device.read(offset, content_bytes)?);
        if content_bytes < bytes {
            data.to_mut().resize(bytes, 0);
        }
        Ok(data)
    }

    /// Writes the chunk's place anew, and gives it up when that was of no use.
    fn repair(&mut self, number: u32, chunk: &Chunk, data: Option<&[u8]>) -> Result<bool, StoreError> {
        let written = data.is_some_and(|data| {
            self.task.writer().repair_data(number, chunk.device_range().offset, data).is_ok()
        });
        if written && self.data_is(chunk) {
            return Ok(true);
        }
        self.task.writer().withdraw_data(number)?;
        Ok(false)
    }

    /// Zeros are holes; where there are none, or something has got into one, what is there is read.
    fn check_zeros(&mut self, number: u32, chunk: &Chunk) -> Result<Scrubbed, StoreError> {
        let (mut at, end) = (chunk.device_range().offset, chunk.device_range().end());
        let (mut scrubbed, mut damaged) = (Scrubbed::default(), false);
        while let Some(found) = self.next_data(at, end)? {
            let bytes = (end - found).min(MAX_CHUNK_BYTES) as usize;
            scrubbed.read_bytes += bytes as u64;
            let zeros = self.read_device(found, bytes).is_ok_and(|data| data.iter().all(|byte| *byte == 0));
            if !zeros {
                damaged = true;
                let path = StoreError::io(self.task.file("device"));
                self.task.writer().repair_data(number, found, &vec![0; bytes]).map_err(path)?;
            }
            at = found + bytes as u64;
        }
        if damaged {
            self.store.found_damage(&self.task, number);
        }
        Ok(scrubbed)
    }

    fn next_data(&self, at: u64, end: u64) -> Result<Option<u64>, StoreError> {
        if at >= end {
            return Ok(None);
        }
        match seek(self.device.file(), SeekFrom::Data(at)) {
            Ok(found) if found < end => Ok(Some(found)),
            Ok(_) | Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(StoreError::io(self.task.file("device"))(error.into())),
        }
    }
}

impl Store {
    /// Replaces a damaged index by the same one of another peer. The caller has verified its signature.
    pub fn repair_index(&self, task: &StoredTask, signed: &[u8]) -> Result<(), StoreError> {
        task.check_index(signed)?;
        if task.is_small() {
            return Ok(());
        }
        let path = task.file("index");
        replace(&path, signed).map_err(StoreError::io(path))
    }

    pub(crate) fn found_damaged_file(&self, task: &StoredTask, name: &str) {
        self.damaged_chunks.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(layer = %task.digest(), name, "a layer's file on disk is corrupt");
    }
}

/// From the disk; what was written meanwhile is there by then.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    crate::uncached::forget_cached(&fs::File::open(path)?)?;
    fs::read(path)
}
