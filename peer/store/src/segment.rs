//! One segment file: many small tasks, one behind the other (`docs/adr/0020`).
//!
//! ```text
//! table    1024 slots of 64 bytes; all zeros where there is no record
//!     task 32, offset 4, length 4, name 4, pinned 4, checksum of the record 8, checksum of the slot 8
//! records  back to back
//!     length of the reference 4, length of the index 4, reference (JSON), sealed index, the piece without its last zeros
//! ```
//!
//! Numbers are little-endian; a checksum is the beginning of a BLAKE3 hash. Records are found by their slots alone: nothing is ever
//! searched for among bytes that a stranger has chosen.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use d7y_image::{Codec, LayerIndex};
use d7y_types::{Content, Sha256Digest, TaskId};

use crate::verify::hash;

pub(crate) const SLOTS: u16 = 1024;
pub(crate) const SLOT_BYTES: usize = 64;
pub(crate) const TABLE_BYTES: u32 = SLOTS as u32 * SLOT_BYTES as u32;
/// The longest file that lies in a segment: the shortest piece that files are cut into.
pub const MAX_SEGMENT_FILE_BYTES: u64 = 64 << 10;
/// Reference and index together. A task with more has a directory.
const MOST_DESCRIPTION_BYTES: usize = 32 << 10;
/// Nothing longer is read, whatever a slot says.
const MOST_RECORD_BYTES: u32 = 1 << 20;

type Checksum = [u8; 8];

#[derive(Debug)]
pub(crate) struct SegmentFile(File);

/// The description of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    pub task: TaskId,
    pub offset: u32,
    pub bytes: u32,
    /// See [`name_of`].
    pub name: u32,
    pub is_pinned: bool,
    checksum: Checksum,
}

/// The state of a place in the table.
#[derive(Debug)]
pub(crate) enum Found {
    Empty,
    Damaged,
    Slot(Slot),
}

/// A whole small task whose piece is what its index says.
#[derive(Debug)]
pub(crate) struct Record {
    pub reference: Content,
    pub index: LayerIndex,
    pub signed: Vec<u8>,
    /// As long as the device.
    pub data: Vec<u8>,
}

impl SegmentFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        File::options().read(true).write(true).create_new(true).mode(0o600).open(path).map(Self)
    }

    /// Also for writing.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::options().read(true).write(true).open(path).map(Self)
    }

    /// For reading only, which a file system still allows after a fault.
    pub fn look(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    pub fn end(&self) -> io::Result<u32> {
        Ok(u32::try_from(self.0.metadata()?.len()).unwrap_or(u32::MAX))
    }

    /// All slots. One whose record is cut off is damaged.
    pub fn table(&self) -> io::Result<Vec<Found>> {
        let end = self.end()?;
        let mut table = vec![0; TABLE_BYTES.min(end) as usize];
        self.0.read_exact_at(&mut table, 0)?;
        let found = |raw| match Slot::decode(raw) {
            Found::Slot(slot) if slot.offset.saturating_add(slot.bytes) > end => Found::Damaged,
            found => found,
        };
        Ok(table.as_chunks::<SLOT_BYTES>().0.iter().map(found).collect())
    }

    pub fn slot(&self, number: u16) -> io::Result<Slot> {
        let mut raw = [0; SLOT_BYTES];
        self.0.read_exact_at(&mut raw, place_of(number))?;
        match Slot::decode(&raw) {
            Found::Slot(slot) => Ok(slot),
            Found::Empty | Found::Damaged => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// The bytes of a record, as they were written.
    pub fn read(&self, slot: &Slot) -> io::Result<Vec<u8>> {
        let mut record = vec![0; slot.bytes as usize];
        self.0.read_exact_at(&mut record, slot.offset.into())?;
        if checksum(&record) == slot.checksum { Ok(record) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    /// The record first: killed in between, nothing points to it.
    pub fn write(&self, number: u16, slot: &Slot, record: &[u8]) -> io::Result<()> {
        self.0.write_all_at(record, slot.offset.into())?;
        self.write_slot(number, slot)
    }

    pub fn write_slot(&self, number: u16, slot: &Slot) -> io::Result<()> {
        self.0.write_all_at(&slot.encode(), place_of(number))
    }

    /// Overwrites a slot with zeros, and its record where the slot still says where that is.
    pub fn erase(&self, number: u16) -> io::Result<()> {
        let slot = self.slot(number);
        self.erase_slot(number)?;
        slot.map_or(Ok(()), |slot| self.0.write_all_at(&vec![0; slot.bytes as usize], slot.offset.into()))
    }

    pub fn erase_slot(&self, number: u16) -> io::Result<()> {
        self.0.write_all_at(&[0; SLOT_BYTES], place_of(number))
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

impl Slot {
    /// Of an encoded record that has no place yet.
    pub fn new(reference: &Content, record: &[u8]) -> Self {
        let (task, name, bytes) = (reference.task(), name_of(reference), record.len() as u32);
        Self { task, offset: 0, bytes, name, is_pinned: false, checksum: checksum(record) }
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.offset, self.bytes, self.name, self.is_pinned.into()].map(u32::to_le_bytes);
        let mut raw = [&self.task.0, numbers.as_flattened(), &self.checksum].concat();
        raw.extend(checksum(&raw));
        raw
    }

    fn decode(raw: &[u8; SLOT_BYTES]) -> Found {
        if *raw == [0; SLOT_BYTES] {
            return Found::Empty;
        }
        let fields = || {
            let (fields, own) = raw.split_last_chunk()?;
            let (task, rest) = fields.split_first_chunk()?;
            let (numbers, of_record) = rest.split_last_chunk()?;
            let numbers: [[u8; 4]; 4] = numbers.as_chunks().0.try_into().ok()?;
            let [offset, bytes, name, pinned] = numbers.map(u32::from_le_bytes);
            let (task, is_pinned) = (Sha256Digest(*task), pinned != 0);
            (checksum(fields) == *own && offset >= TABLE_BYTES && bytes <= MOST_RECORD_BYTES)
                .then_some(Self { task, offset, bytes, name, is_pinned, checksum: *of_record })
        };
        fields().map_or(Found::Damaged, Found::Slot)
    }
}

impl Record {
    /// True of a task that belongs into a segment.
    pub fn fits(reference: &Content, index: &LayerIndex, signed: &[u8]) -> bool {
        Self::may_hold(reference)
            && index.is_file()
            && index.layer == reference.task()
            && index.device_bytes() <= MAX_SEGMENT_FILE_BYTES
            && index.chunks.len() <= 1
            && index.chunks.iter().all(|piece| matches!(piece.codec, Codec::Raw | Codec::Zero))
            && json(reference).len() + signed.len() <= MOST_DESCRIPTION_BYTES
    }

    /// Files at rest in segments are not announced, and nobody would find an imported one.
    pub fn may_hold(reference: &Content) -> bool {
        reference.is_verbatim() && reference.has_origin()
    }

    pub fn encode(reference: &Content, signed: &[u8], data: &[u8]) -> Vec<u8> {
        let reference = json(reference);
        let lengths = [reference.len(), signed.len()].map(|bytes| (bytes as u32).to_le_bytes());
        let end = data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        [lengths.as_flattened(), &reference, signed, &data[..end]].concat()
    }

    /// Nothing unless it is this task, and its piece has the hash that its index names.
    pub fn decode(task: TaskId, record: &[u8]) -> Option<Self> {
        let (reference_bytes, rest) = record.split_first_chunk()?;
        let (signed_bytes, rest) = rest.split_first_chunk()?;
        let (reference, rest) = rest.split_at_checked(u32::from_le_bytes(*reference_bytes) as usize)?;
        let (signed, piece) = rest.split_at_checked(u32::from_le_bytes(*signed_bytes) as usize)?;
        let (reference, index) = (serde_json::from_slice(reference).ok()?, LayerIndex::decode(signed).ok()?);
        if index.layer != task || !Self::fits(&reference, &index, signed) {
            return None;
        }
        let mut data = vec![0; index.device_bytes() as usize];
        data.get_mut(..piece.len())?.copy_from_slice(piece);
        let is_right = match index.chunks.first() {
            Some(chunk) if chunk.codec == Codec::Raw => hash(&data) == chunk.hash,
            _ => piece.is_empty(),
        };
        is_right.then(|| Self { reference, index, signed: signed.to_vec(), data })
    }
}

/// A short hash of a file's URL, by which its versions are found without a look at the disk.
pub(crate) fn name_of(reference: &Content) -> u32 {
    let Some(url) = reference.url() else { return 0 };
    let [a, b, c, d, ..] = checksum(url.as_bytes());
    u32::from_le_bytes([a, b, c, d])
}

fn json(reference: &Content) -> Vec<u8> {
    serde_json::to_vec(reference).expect("a reference is plain data")
}

fn place_of(slot: u16) -> u64 {
    u64::from(slot) * SLOT_BYTES as u64
}

fn checksum(bytes: &[u8]) -> Checksum {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("32 bytes are more than 8")
}
