//! The ztoc of SOCI (soci-snapshotter, `ztoc/fbs/ztoc.fbs`): the entries of a tar with their offsets in it, and *checkpoints*, from each
//! of which its gzip can be decoded up to the next. The sha256 of those compressed bytes is all the digest there is.
//!
//! A block of a file that begins before a checkpoint and ends behind it takes its first bytes from that checkpoint's window: so no chunk
//! needs the bytes of two.

use std::collections::BTreeMap;
use std::sync::Arc;

use d7y_types::{BLOCK_BYTES, ByteRange, LayerRef, Sha256Digest, Span};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

use super::flatbuffer::FlatTable;
use super::layout::{File, Layout};
use super::listed::{Kind, Listed};
use super::toc::{MALFORMED, MAX_XATTRS};
use crate::build::{BuildError, BuildOptions, assemble};
use crate::fields::Fields;
use crate::index::LayerIndex;
use crate::layer::LayerBuilder;
use crate::recipe::{Algorithm, Coding, Member, Resume, Slice};
use crate::tar::{Entry, EntryKind};

const VERSION: &[u8] = b"0.9";
/// Gzip is the default, and so is not written.
const GZIP: [u64; 2] = [0, 1];
const WINDOW_BYTES: u64 = 32 << 10;
/// Their number and their distance.
const CHECKPOINTS_HEADER_BYTES: usize = 12;
/// Offsets in the blob and in the tar, the bits that are left of the byte before, the window.
const CHECKPOINT_BYTES: usize = 17 + WINDOW_BYTES as usize;

/// The tar from one checkpoint to the next.
struct Stretch {
    range: ByteRange,
    member: Member,
    digest: Sha256Digest,
}

/// The index of a layer from its ztoc, which the caller has verified.
pub fn index_of_ztoc(spec: &LayerRef, ztoc: &[u8], options: &BuildOptions) -> Result<LayerIndex, BuildError> {
    let root = FlatTable::root(ztoc).filter(|root| root.bytes(0) == Some(VERSION)).ok_or(MALFORMED)?;
    let stretches = stretches(spec, root).ok_or(MALFORMED)?;
    let files = root.table(4).and_then(|toc| toc.tables(0));
    let files = files.filter(|files| files.len() <= options.limits.entries as usize).ok_or(MALFORMED)?;
    // Entries may share their strings, which a writer's do not; and they follow one another in the tar.
    let (mut budget, mut end, mut entries) = (ztoc.len(), 0, Vec::new());
    for file in files {
        let file = file.ok_or(MALFORMED)?;
        let entry = entry(file, &mut budget)?;
        let size = if let EntryKind::Regular { size } = entry.kind { size } else { 0 };
        let offset = file.number(2, 8).filter(|offset| *offset >= end).ok_or(MALFORMED)?;
        end = offset.checked_add(size).ok_or(MALFORMED)?;
        entries.push((entry, size, slices(&stretches, offset, size).ok_or(MALFORMED)?));
    }
    let mut layout = Layout::new(vec![spec.digest], &options.limits);
    let mut layer = LayerBuilder::new(options.limits.of_tree());
    for (entry, size, slices) in &entries {
        let slices = slices.iter().map(|(at, slice)| (*at, slice)).collect();
        let offset = match LayerBuilder::wants_content(entry).map_err(BuildError::Layer)? {
            true => layout.add(&File { size: *size, slices, is_prefetched: false })?,
            false => 0,
        };
        layer.apply(entry.clone(), offset).map_err(BuildError::Layer)?;
    }
    let (chunks, spans) = layout.finish()?;
    Ok(LayerIndex { spans, ..assemble(spec, &layer.finish(), chunks)? })
}

fn stretches(spec: &LayerRef, root: FlatTable<'_>) -> Option<Vec<Stretch>> {
    let (info, tar_bytes) = (root.table(5)?, root.number(3, 8)?);
    let (checkpoints, rest) = info.bytes(3)?.get(CHECKPOINTS_HEADER_BYTES..)?.as_chunks::<CHECKPOINT_BYTES>();
    let digests = info.strings(2).filter(|digests| digests.len() == checkpoints.len() && rest.is_empty())?;
    if root.number(2, 8)? != spec.size || !GZIP.contains(&info.number(0, 1)?) {
        return None;
    }
    let ends = checkpoints.iter().skip(1).map(|next| (Fields(next).u64(0), Fields(next).u64(8)));
    // Zeros behind the end of the tar may have checkpoints, and are not counted in its size.
    let last = (spec.size, tar_bytes.max(Fields(checkpoints.last()?).u64(8)));
    let mut stretches = Vec::new();
    for ((checkpoint, digest), (blob_end, tar_end)) in checkpoints.iter().zip(digests).zip(ends.chain([last]))
    {
        let (fields, bit) = (Fields(checkpoint), (8 - checkpoint[16] % 8) % 8);
        let start = fields.u64(0).checked_sub((bit > 0).into()).filter(|start| *start < blob_end)?;
        let range = ByteRange::new(fields.u64(8), tar_end.checked_sub(fields.u64(8))?);
        let member = Member {
            span: Span { blob: 0, range: ByteRange::new(start, blob_end - start) },
            coding: Coding::Checkpoint,
            decoded_bytes: range.length.checked_add(WINDOW_BYTES)?.try_into().ok()?,
            resume: Some(Arc::new(Resume { bit, byte: 0, window: checkpoint[17..].into() })),
        };
        stretches.push(Stretch { range, member, digest: str::from_utf8(digest?).ok()?.parse().ok()? });
    }
    Some(stretches)
}

/// Of a file at this offset of the tar, each with its offset in the file. A block is of the stretch in which it ends.
fn slices(stretches: &[Stretch], offset: u64, size: u64) -> Option<Vec<(u64, Slice)>> {
    let (mut slices, mut done) = (Vec::new(), 0);
    while done < size {
        let block_end = offset + done + BLOCK_BYTES.min(size - done);
        let stretch = stretches.get(stretches.partition_point(|stretch| stretch.range.end() < block_end))?;
        let reach = stretch.range.end() - offset;
        let end = if reach >= size { size } else { reach - reach % BLOCK_BYTES };
        let inner_offset = (offset + done).checked_add(WINDOW_BYTES)?.checked_sub(stretch.range.offset)?;
        let slice = Slice {
            member: stretch.member.clone(),
            inner_offset: inner_offset.try_into().ok()?,
            bytes: (end - done).try_into().ok()?,
            algorithm: Algorithm::Sha256,
            digest: stretch.digest.0,
        };
        slices.push((std::mem::replace(&mut done, end), slice));
    }
    Some(slices)
}

/// `budget` is in bytes, for the strings of all entries.
fn entry(file: FlatTable<'_>, budget: &mut usize) -> Result<Entry, BuildError> {
    let mut spend = |bytes: usize| budget.checked_sub(bytes).map(|left| *budget = left).ok_or(MALFORMED);
    let mut xattrs = BTreeMap::new();
    // All records of the entry's pax header.
    for record in file.tables(13).filter(|records| records.len() <= MAX_XATTRS).ok_or(MALFORMED)? {
        let (key, value) = record.and_then(|record| record.bytes(0).zip(record.bytes(1))).ok_or(MALFORMED)?;
        spend(16 + key.len() + value.len())?;
        if key.starts_with(b"GNU.sparse.") {
            return Err(BuildError::Metadata(
                "its SOCI index lists a sparse file without the positions of its holes",
            ));
        }
        let name = key.strip_prefix(b"SCHILY.xattr.").filter(|name| !name.is_empty());
        xattrs.extend(name.map(|name| (name.to_vec(), value.to_vec())));
    }
    let listed = listed(file, xattrs.into_iter().collect()).ok_or(MALFORMED)?;
    spend(32 + listed.name.len() + listed.link_name.len() + listed.time.map_or(0, str::len))?;
    listed.entry().ok_or(MALFORMED)
}

fn listed(file: FlatTable<'_>, xattrs: Vec<(Vec<u8>, Vec<u8>)>) -> Option<Listed<'_>> {
    let small = |field, bytes| u32::try_from(file.number(field, bytes)?).ok();
    Some(Listed {
        name: file.bytes(0)?,
        kind: Kind::deserialize(StrDeserializer::<Error>::new(str::from_utf8(file.bytes(1)?).ok()?)).ok()?,
        size: file.number(3, 8)?,
        link_name: file.bytes(4)?,
        mode: small(5, 8)?,
        owner: [small(6, 4)?, small(7, 4)?],
        device: [small(11, 8)?, small(12, 8)?],
        time: Some(str::from_utf8(file.bytes(10)?).ok()?),
        xattrs,
    })
}
