//! Nydus 3: a plain EROFS image whose devices are the blobs, and beside it a table for each blob, which `nydus-format` reads.
//!
//! A blob is a row of *groups*. A group holds one large chunk of a file or many small ones, and is compressed and hashed as a whole.
//! `nydus optimize` adds a blob with copies of the groups that a start has read. Only their order is used here, as the layer's trace.

use std::collections::{BTreeMap, HashMap};

use d7y_types::{BLOCK_BYTES, ByteRange, LayerRef, Sha256Digest, Span};
use nydus_format::blob::{BlobMetadata, BlobMetadataChunkGroupExtent as Group, BlobMetadataCompressor};

use super::layout::MAX_SLICES;
use super::rafs::{Slices, Tables, index_of_tables};
use super::rafs_blob::{MALFORMED, blob_named};
use crate::build::{BuildError, BuildOptions, Limit};
use crate::fields::Fields;
use crate::index::LayerIndex;
use crate::recipe::{Algorithm, Coding, Member, Slice};
use crate::tar::FoundFile;
use crate::trace::LayerTrace;

const SLOT_BYTES: u64 = 128;

const UNREADABLE: BuildError = BuildError::Metadata(
    "a table of its Nydus 3 blobs is damaged, or has features that d7y does not know; run the image that it was converted from",
);
const NO_DIGESTS: BuildError = BuildError::Metadata(
    "its Nydus 3 blobs have no BLAKE3 digests; convert it again without --digester none",
);

/// The index of an image from its bootstrap and its tables, which the caller has verified.
pub(super) fn index(
    spec: &LayerRef,
    image: &[u8],
    files: Vec<FoundFile>,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    let head = Fields::within(image, 1024, 128).filter(|head| head.0[12] == 12).ok_or(MALFORMED)?;
    let count = u8::try_from(head.u16(86)).map_err(|_| BuildError::Metadata("it has more than 255 blobs"))?;
    let slots = Fields::within(image, u64::from(head.u16(88)) * SLOT_BYTES, u64::from(count) * SLOT_BYTES);
    let slots = slots.ok_or(MALFORMED)?.0.chunks(SLOT_BYTES as usize);
    let blobs = slots.map(|slot| blob_named(Fields(slot))).collect::<Result<Vec<_>, _>>()?;
    // An image has a blob twice if its source has a layer twice.
    let mut parsed = HashMap::new();
    for (name, table) in files {
        parsed.insert(name, BlobMetadata::from_bytes(table).map_err(|_| UNREADABLE)?);
    }
    let table_of = |blob: &Sha256Digest| {
        let name = format!("image/{}{}", blob.to_hex(), BlobMetadata::SUFFIX);
        parsed
            .get(name.as_bytes())
            .ok_or(BuildError::Metadata("its Nydus bootstrap layer lacks the table of a blob"))
    };
    let tables = blobs.iter().map(table_of).collect::<Result<Vec<_>, _>>()?;
    let slices = slices_of(&tables)?;
    let layout = Tables { blobs, slices, zeros_bytes: 0, prefetch: &[] };
    let index = index_of_tables(spec, image, &layout, options)?;
    Ok(LayerIndex { trace: trace_of(&tables, &index.spans.places), ..index })
}

fn slices_of(tables: &[&BlobMetadata]) -> Result<Slices, BuildError> {
    let (mut slices, mut left) = (Slices::new(), MAX_SLICES);
    for (blob, table) in (0..u8::MAX).zip(tables).filter(|(_, table)| !table.is_ondemand()) {
        left = left
            .checked_sub(table.chunk_count())
            .ok_or(BuildError::Limit(Limit::Chunks(MAX_SLICES as u32)))?;
        for group in table.chunk_groups() {
            let digest = table.chunk_group_digest(group.index() as usize).ok_or(NO_DIGESTS)?.get();
            let (member, algorithm) = (member_of(blob.into(), table, &group), Algorithm::Blake3OfMember);
            let (mut offset, mut inner_offset) = (group.logical_offset(), 0);
            for bytes in group.chunk_range().filter_map(|chunk| table.chunk_length(chunk)) {
                slices.insert(
                    (blob + 1, offset),
                    Slice { member: member.clone(), inner_offset, bytes, algorithm, digest },
                );
                offset += u64::from(bytes).next_multiple_of(BLOCK_BYTES);
                inner_offset += bytes;
            }
        }
    }
    Ok(slices)
}

fn member_of(blob: u16, table: &BlobMetadata, group: &Group) -> Member {
    let coding = match table.compressor() {
        BlobMetadataCompressor::Zstd if !group.is_uncompressed(table) => Coding::Zstd,
        BlobMetadataCompressor::Lz4Block if !group.is_uncompressed(table) => Coding::Lz4Block,
        _ => Coding::Stored,
    };
    let span =
        Span { blob, range: ByteRange::new(group.compressed_offset(), group.compressed_size().into()) };
    Member { span, coding, decoded_bytes: group.uncompressed_size(), resume: None }
}

/// The chunks of the recorded groups, in the order in which those were read. `places` has the span of each chunk.
fn trace_of(tables: &[&BlobMetadata], places: &[Span]) -> LayerTrace {
    let copies = tables
        .iter()
        .flat_map(|table| table.chunk_groups())
        .filter_map(|group| group.redirect())
        .take(MAX_SLICES);
    let recorded = copies.filter_map(|copy| {
        let blob = copy.source_blob_index().checked_sub(1)?;
        let group = tables.get(usize::from(blob))?.chunk_group(copy.source_chunk_group_index() as usize)?;
        Some((blob, group.compressed_offset()))
    });
    let mut ranks = BTreeMap::new();
    for (group, rank) in recorded.zip(0_u32..) {
        ranks.entry(group).or_insert(rank);
    }
    let rank = |Span { blob, range }: &Span| {
        ranks.range((*blob, range.offset)..(*blob, range.end())).map(|(_, rank)| *rank).min()
    };
    let mut chunks =
        Vec::from_iter((0..).zip(places).filter_map(|(chunk, place)| Some((rank(place)?, chunk))));
    chunks.sort_unstable();
    LayerTrace { chunks: chunks.into_iter().map(|(_, chunk)| chunk).collect(), start_ms: 0 }
}
