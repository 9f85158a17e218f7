//! Nydus v3 (`docs/nydus.md` on its branch): a plain EROFS image whose devices are the blobs, and beside it a table for each blob.
//!
//! A blob's blocks are cut twice: into *chunks*, which have a BLAKE3 and belong to files, and into *groups*, which are compressed as one.
//! A chunk may end in the group after the one that it begins in.

use d7y_types::{BLOCK_BYTES, ByteRange, LayerRef, Span};

use super::layout::{MAX_SLICES, most_stored};
use super::rafs::{Slices, Tables, index_of_tables};
use super::rafs_blob::{MALFORMED, blob_named};
use crate::build::{BuildError, BuildOptions, Limit};
use crate::fields::Fields;
use crate::index::LayerIndex;
use crate::recipe::{Algorithm, Coding, Member, Slice};
use crate::tar::FoundFile;

pub(super) const TABLE_SUFFIX: &str = ".blob.meta";
pub(super) const TABLE_MAGIC: &[u8] = b"LPBLMETA";
/// Of the root: the order in which Nydus fetches whole blobs. The image's source has no such attribute.
pub(super) const PREFETCH_XATTR: &[u8] = b"trusted.nydus.prefetch.blobs";

/// The revision of the tables that was current at commit 3f9e12ed. The format has no release, so a later one may mean anything.
const REVISION: u32 = 1;
const SLOT_BYTES: u64 = 128;
const HEADER_BYTES: u64 = 56;
const CHUNK_RECORD_BYTES: usize = 48;
const GROUP_RECORD_BYTES: usize = 40;
/// The flags of a table that a reader must know.
const INCOMPAT: u32 = 0xffff;
const ZSTD: u32 = 0x1;
const BLAKE3: u32 = 0x2;

/// The index of an image from its bootstrap and its tables, which the caller has verified.
pub(super) fn index(
    spec: &LayerRef,
    image: &[u8],
    files: &[FoundFile],
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    let head = Fields::within(image, 1024, 128).filter(|head| head.0[12] == 12).ok_or(MALFORMED)?;
    let count = u8::try_from(head.u16(86)).map_err(|_| BuildError::Metadata("it has more than 255 blobs"))?;
    let slots = Fields::within(image, u64::from(head.u16(88)) * SLOT_BYTES, u64::from(count) * SLOT_BYTES);
    let slots = slots.ok_or(MALFORMED)?.0.chunks(SLOT_BYTES as usize);
    let blobs = slots.map(|slot| blob_named(Fields(slot))).collect::<Result<Vec<_>, _>>()?;
    let (mut slices, mut left) = (Slices::new(), MAX_SLICES);
    for (number, blob) in (0..count).zip(&blobs) {
        let name = format!("image/{}{TABLE_SUFFIX}", blob.to_hex());
        let (_, table) = files
            .iter()
            .find(|(found, _)| found == name.as_bytes())
            .ok_or(BuildError::Metadata("its Nydus bootstrap layer lacks the chunk digests of a blob"))?;
        let table = BlobTable::parse(number, table)?;
        left = left
            .checked_sub(table.chunks.len())
            .ok_or(BuildError::Limit(Limit::Chunks(MAX_SLICES as u32)))?;
        for chunk in table.chunks {
            let (offset, slice) = table.slice(Fields(chunk)).ok_or(MALFORMED)?;
            slices.insert((number + 1, offset), slice);
        }
    }
    let tables = Tables { blobs, slices, padding_bytes: BLOCK_BYTES, zeros_bytes: 0, prefetch: &[] };
    index_of_tables(spec, image, &tables, options)
}

struct BlobTable<'a> {
    blob: u16,
    coding: Coding,
    chunks: &'a [[u8; CHUNK_RECORD_BYTES]],
    /// Ascending; where they are not, chunks are not found or fail their digests.
    groups: &'a [[u8; GROUP_RECORD_BYTES]],
}

impl<'a> BlobTable<'a> {
    fn parse(blob: u8, table: &'a [u8]) -> Result<Self, BuildError> {
        let head = Fields::within(table, 0, HEADER_BYTES).ok_or(MALFORMED)?;
        if head.u32(8) != REVISION {
            return Err(BuildError::Metadata(
                "it has another revision of Nydus v3 than revision 1, which d7y reads; run the image that it was converted from",
            ));
        }
        if head.u32(12) & INCOMPAT & !ZSTD != BLAKE3 {
            return Err(BuildError::Metadata(
                "its Nydus v3 blobs have no BLAKE3 digests, or features that d7y does not know; run the image that it was converted from",
            ));
        }
        let records = |at, count, bytes: usize| {
            Fields::within(table, head.u64(at), u64::from(head.u32(count)) * bytes as u64).ok_or(MALFORMED)
        };
        Ok(Self {
            blob: blob.into(),
            coding: if head.u32(12) & ZSTD == 0 { Coding::Stored } else { Coding::Zstd },
            chunks: records(24, 40, CHUNK_RECORD_BYTES)?.0.as_chunks().0,
            groups: records(32, 44, GROUP_RECORD_BYTES)?.0.as_chunks().0,
        })
    }

    /// With its offset among the decoded bytes of the blob.
    fn slice(&self, chunk: Fields<'_>) -> Option<(u64, Slice)> {
        let (block, bytes) = (chunk.u64(32), bytes_of(chunk.u32(40).into())?);
        let at = self.groups.partition_point(|group| Fields(group).u64(0) <= block).checked_sub(1)?;
        let (group, offset) =
            (self.group(at)?, bytes_of(block.checked_sub(Fields(&self.groups[at]).u64(0))?)?);
        let here = bytes.min(group.decoded_bytes.checked_sub(offset).filter(|room| *room > 0)?);
        let next = match bytes - here {
            0 => None,
            rest => Some(Box::new(part(self.group(at + 1)?, 0, rest)?)),
        };
        // A compressed group is one member for all its chunks; of a stored one each takes its own bytes.
        let (member, inner_offset) = match group.coding {
            Coding::Stored => (part(group, offset, here)?, 0),
            _ => (group, offset),
        };
        let slice =
            Slice { member, next, inner_offset, bytes, algorithm: Algorithm::Blake3, digest: chunk.array(0) };
        Some((block.checked_mul(BLOCK_BYTES)?, slice))
    }

    /// One that did not get smaller is stored as it is.
    fn group(&self, at: usize) -> Option<Member> {
        let record = Fields(self.groups.get(at)?);
        let (offset, decoded_bytes, stored) =
            (record.u64(8), bytes_of(record.u32(16).into())?, record.u32(20));
        offset.checked_add(stored.max(decoded_bytes).into()).filter(|_| stored > 0)?;
        let coding = if stored == decoded_bytes { Coding::Stored } else { self.coding };
        let span = Span { blob: self.blob, range: ByteRange::new(offset, stored.into()) };
        Some(Member { span, coding, decoded_bytes, resume: None })
    }
}

/// So many bytes of a group from an offset on, which is 0 unless the group is stored.
fn part(group: Member, offset: u32, bytes: u32) -> Option<Member> {
    let whole = group.span.range;
    let range = match group.coding {
        Coding::Stored => ByteRange::new(whole.offset + u64::from(offset), bytes.into()),
        _ => ByteRange::new(whole.offset, whole.length.min(most_stored(bytes))),
    };
    let span = Span { range, ..group.span };
    (bytes <= group.decoded_bytes - offset).then_some(Member { span, decoded_bytes: bytes, ..group })
}

fn bytes_of(blocks: u64) -> Option<u32> {
    blocks.checked_mul(BLOCK_BYTES)?.try_into().ok()
}
