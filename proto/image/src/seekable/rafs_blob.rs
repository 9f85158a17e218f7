//! A blob of a Nydus image, and the members in which its chunks lie.

use std::sync::Arc;

use d7y_types::{ByteRange, Sha256Digest, Span};

use super::layout::{ReadRange, read_metadata};
use crate::build::BuildError;
use crate::fields::Fields;
use crate::recipe::{Algorithm, Coding, Member, Resume, Slice};

pub(crate) const BLOB_BYTES: usize = 256;
pub(crate) const CHUNK_INFO_BYTES: usize = 80;
pub(super) const MALFORMED: BuildError = BuildError::Metadata("its Nydus metadata is malformed");

/// Features of a blob. With the first, its data is a gzip layer; with the second, its table lies in another blob.
const ZRAN: u32 = 0x8;
const SEPARATE: u32 = 0x10;
const BATCH: u32 = 0x80;
const ENCRYPTED: u32 = 0x100;
/// tarfs, data outside the registry, and what has no meaning yet.
const UNKNOWN: u32 = 0x40 | 0xf800;

/// The compression information of a blob: entries of version 2, contexts, windows; behind it a header.
const ENTRY_BYTES: u64 = 24;
const CONTEXT_BYTES: u64 = 40;
pub(crate) const HEADER_BYTES: u64 = 4096;
pub(crate) const HEADER_MAGIC: u32 = 0xb10b_b10b;
/// Each stands for a MiB or so, and takes some 100 bytes of memory.
const MAX_CONTEXTS: u32 = 1 << 18;
const ENTRY_ZRAN: u8 = 0x2;
const ENTRY_BATCH: u8 = 0x4;

pub(super) struct Blob<'a> {
    pub digest: Sha256Digest,
    number: u16,
    coding: Coding,
    algorithm: Algorithm,
    record: Fields<'a>,
}

/// Members that several chunks share. It needs no trust: with a wrong one the digests of those chunks fail.
#[derive(Default)]
pub(super) struct Contexts {
    entries: Vec<u8>,
    members: Vec<Member>,
}

/// The digest that a record of a blob begins with, in hex digits.
pub(super) fn blob_named(record: Fields<'_>) -> Result<Sha256Digest, BuildError> {
    format!("sha256:{}", String::from_utf8_lossy(&record.0[..64])).parse().map_err(|_| MALFORMED)
}

impl<'a> Blob<'a> {
    pub fn parse(number: u16, record: Fields<'a>) -> Result<Self, BuildError> {
        if record.u32(84) & ENCRYPTED != 0 {
            return Err(BuildError::Metadata(
                "its Nydus blobs are encrypted; convert it again without encryption",
            ));
        }
        if record.u32(84) & UNKNOWN != 0 {
            return Err(BuildError::Metadata(
                "its Nydus blobs lie outside the registry, or have features that d7y does not know",
            ));
        }
        let digest = blob_named(record)?;
        let coding = Coding::numbered(record.u32(76)).ok_or(MALFORMED)?;
        let algorithm = Algorithm::numbered(record.u32(80)).ok_or(MALFORMED)?;
        Ok(Self { digest, number, coding, algorithm, record })
    }

    fn has(&self, features: u32) -> bool {
        self.record.u32(84) & features != 0
    }

    /// Reads them where the blob has any. `budget` is in bytes, for all blobs of an image.
    pub fn contexts(&self, read: ReadRange<'_>, budget: &mut u64) -> Result<Contexts, BuildError> {
        if !self.has(ZRAN | BATCH) {
            return Ok(Contexts::default());
        }
        let (record, stored, decoded) = (self.record, self.record.u64(120), self.record.u64(128));
        *budget = budget
            .checked_sub(stored.max(decoded))
            .ok_or(BuildError::Metadata("its blobs' chunk tables exceed the limit of 256 MiB"))?;
        let blob = if self.has(SEPARATE) { Sha256Digest(record.array(168)) } else { self.digest };
        let bytes = read_metadata(read, blob, ByteRange::new(record.u64(112), stored + HEADER_BYTES))?;
        let (stored, header) = bytes.split_at(stored as usize);
        let mut entries = vec![0; decoded as usize];
        let coding = Coding::numbered(record.u32(108)).ok_or(MALFORMED)?;
        coding.decode(stored, Resume::default(), &mut entries).map_err(BuildError::Decompress)?;
        let members = self.members(Fields(header), &entries).ok_or(MALFORMED)?;
        Ok(Contexts { entries, members })
    }

    fn members(&self, header: Fields<'_>, table: &[u8]) -> Option<Vec<Member>> {
        let area = Fields::within(table, header.u64(40), header.u64(48))
            .filter(|_| header.u32(0) == HEADER_MAGIC && header.u32(56) <= MAX_CONTEXTS)?;
        let (contexts, windows) =
            area.0.split_at_checked((u64::from(header.u32(56)) * CONTEXT_BYTES) as usize)?;
        let mut unclaimed = windows.len();
        let member = |context: Fields<'_>| {
            if !self.has(ZRAN) {
                return Some(self.member(0, context.u32(0), context.u32(4)));
            }
            let window = Fields::within(windows, context.u64(16), context.u32(32).into())?.0;
            unclaimed = unclaimed.checked_sub(window.len())?;
            // It counts the bits that are left of the byte.
            let resume =
                Resume { bit: (8 - context.0[37] % 8) % 8, byte: context.0[36], window: window.into() };
            let member = self.member(context.u64(0), context.u32(24), context.u32(28));
            Some(Member { coding: Coding::Deflate, resume: Some(Arc::new(resume)), ..member })
        };
        contexts.chunks(CONTEXT_BYTES as usize).map(Fields).map(member).collect()
    }

    /// What did not get smaller is stored as it is.
    fn member(&self, offset: u64, stored_bytes: u32, decoded_bytes: u32) -> Member {
        let span = Span { blob: self.number, range: ByteRange::new(offset, stored_bytes.into()) };
        let coding = if stored_bytes == decoded_bytes { Coding::Stored } else { self.coding };
        Member { span, coding, decoded_bytes, resume: None }
    }

    /// From an entry of the bootstrap's chunk table.
    pub fn slice(&self, info: Fields<'_>, contexts: &Contexts) -> Option<Slice> {
        let (algorithm, digest, bytes) = (self.algorithm, info.array(0), info.u32(44));
        let member = self.member(info.u64(48), info.u32(40), bytes);
        let mut slice = Slice { member, inner_offset: 0, bytes, algorithm, digest };
        if self.has(ZRAN | BATCH) {
            let entry =
                Fields::within(&contexts.entries, u64::from(info.u32(72)) * ENTRY_BYTES, ENTRY_BYTES)?;
            if entry.0[7] & (ENTRY_ZRAN | ENTRY_BATCH) != 0 {
                (slice.member, slice.inner_offset) =
                    (contexts.members.get(entry.u32(20) as usize)?.clone(), entry.u32(16));
            }
            if entry.0[7] & ENTRY_BATCH != 0 {
                slice.member.span.range.offset = entry.u64(8) & ((1 << 40) - 1);
            }
        }
        let Member { span, decoded_bytes, .. } = slice.member;
        (span.range.end() > span.range.offset && slice.inner_offset.checked_add(bytes)? <= decoded_bytes)
            .then_some(slice)
    }
}
