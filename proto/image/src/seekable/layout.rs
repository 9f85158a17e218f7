//! Lays files out on the device, and cuts it into chunks that are one span of one blob each.

use std::io;

use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash, Sha256Digest, Span};

use crate::build::{BuildError, CHUNK_BYTES, Limit, Limits};
use crate::chunk::{Chunk, Codec, MAX_SPAN_BYTES};
use crate::recipe::{self, Slice};
use crate::spans::{MAX_TABLE_BYTES, SPAN_RECORD_BYTES, Spans};

/// Gives a range of a blob in the layer's repository, unverified.
pub type ReadRange<'a> = &'a mut dyn FnMut(Sha256Digest, ByteRange) -> io::Result<Vec<u8>>;

/// Of metadata that is read as one, before and after it is decoded: a table of contents of some 400,000 files.
pub(super) const MAX_METADATA_BYTES: u64 = 128 << 20;
/// Each takes some 100 bytes while the index is made.
pub(super) const MAX_SLICES: usize = 1 << 21;
/// Between two members of one span: headers of the tar.
const GAP_BYTES: u64 = 4 << 10;
/// The chunk size where slices end within blocks: the one at each cut travels with both chunks.
const UNALIGNED_BYTES: u64 = 1 << 20;
/// The chunk size where slices share a member, which each of its chunks has in full.
const SHARED_BYTES: u64 = 8 << 20;

/// Twice what a byte costs that is decoded and hashed for two chunks.
const WORK_PER_BYTE: u64 = 8;

pub(super) const TOO_LARGE: BuildError = BuildError::Metadata(
    "one of its chunks is larger than 16 MiB; convert the image with a smaller chunk size",
);

/// Metadata of exactly this length.
pub(super) fn read_metadata(
    read: ReadRange<'_>,
    blob: Sha256Digest,
    range: ByteRange,
) -> Result<Vec<u8>, BuildError> {
    if !(1..=MAX_METADATA_BYTES).contains(&range.length) {
        return Err(BuildError::Metadata("its metadata is empty or larger than 128 MiB"));
    }
    let bytes = read(blob, range).map_err(BuildError::Read)?;
    let (expected, found) = (range.length, bytes.len() as u64);
    if found == expected { Ok(bytes) } else { Err(BuildError::Truncated { expected, found }) }
}

/// The most bytes of a member that so many of its first decoded ones take: those, an eighth more, and a block, of which zstd decodes
/// only whole ones.
pub(super) fn most_stored(decoded_bytes: u32) -> u64 {
    u64::from(decoded_bytes) / 8 * 9 + (132 << 10)
}

/// The content of a regular file. What no slice covers is zeros.
pub(super) struct File<'a> {
    pub size: u64,
    /// Ascending and within its blocks, each with its offset in the file.
    pub slices: Vec<(u64, &'a Slice)>,
    pub is_prefetched: bool,
}

pub(super) struct Layout<'a> {
    limits: &'a Limits,
    chunks: Vec<Chunk>,
    spans: Spans,
    table_bytes: usize,
    /// Bytes that may still be decoded and hashed: chunks may name the same large member any number of times.
    work_bytes: u64,
    /// Of the chunk that is being made, each with its offset on the device.
    open: Vec<(u64, &'a Slice)>,
    is_prefetched: bool,
    device_bytes: u64,
    /// Of those, what is no zeros.
    data_bytes: u64,
}

impl<'a> Layout<'a> {
    pub fn new(blobs: Vec<Sha256Digest>, limits: &'a Limits) -> Self {
        let (table_bytes, spans) = (4 + 32 * blobs.len(), Spans { blobs, ..Spans::default() });
        Self {
            limits,
            chunks: Vec::new(),
            spans,
            table_bytes,
            open: Vec::new(),
            is_prefetched: false,
            device_bytes: 0,
            data_bytes: 0,
            work_bytes: limits.ratio_from_bytes,
        }
    }

    /// Gives the file's offset on the device.
    pub fn add(&mut self, file: &File<'a>) -> Result<u64, BuildError> {
        let (start, most) = (self.device_bytes, self.limits.device_bytes);
        let end = start.checked_add(file.size).filter(|end| *end <= most);
        self.device_bytes = end.ok_or(BuildError::Limit(Limit::Device(most)))?.next_multiple_of(BLOCK_BYTES);
        for (offset, slice) in &file.slices {
            let at = start + offset;
            if !self.has_room(at, slice) {
                self.cut(at - at % BLOCK_BYTES)?;
            }
            self.open.push((at, slice));
            self.is_prefetched |= file.is_prefetched;
        }
        Ok(start)
    }

    pub fn finish(mut self) -> Result<(Vec<Chunk>, Spans), BuildError> {
        self.cut(self.device_bytes)?;
        let has_data = self.chunks.iter().any(|chunk| chunk.codec == Codec::Span);
        Ok((self.chunks, if has_data { self.spans } else { Spans::default() }))
    }

    /// The end of the chunks that are made.
    fn done_bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |chunk| chunk.device_range().end())
    }

    fn has_room(&self, at: u64, slice: &Slice) -> bool {
        let Some((_, last)) = self.open.last() else { return false };
        let (before, span) = (last.member.span, slice.member.span);
        let follows = span.blob == before.blob
            && span.range.offset.checked_sub(before.range.end()).is_some_and(|gap| gap <= GAP_BYTES);
        // A small file is not to bring a batch with it of which the next chunk needs the rest.
        let bytes = if last.member == slice.member { slice.bytes } else { slice.member.decoded_bytes };
        let most = match follows {
            _ if last.member == slice.member => SHARED_BYTES,
            true if at.is_multiple_of(BLOCK_BYTES) => CHUNK_BYTES.into(),
            true => UNALIGNED_BYTES,
            false => 0,
        };
        at + u64::from(bytes) - self.done_bytes() <= most
    }

    /// Makes chunks of all before this block boundary.
    fn cut(&mut self, end: u64) -> Result<(), BuildError> {
        let start = self.done_bytes();
        if end == start {
            return Ok(());
        }
        let end_of = |(at, slice): &(u64, &Slice)| at + u64::from(slice.bytes);
        let slices = &self.open[..self.open.partition_point(|(at, _)| *at < end)];
        if let Some(last) = slices.last() {
            let data_end = end_of(last).next_multiple_of(BLOCK_BYTES).min(end);
            let mut spans = slices.iter().map(|(_, slice)| slice.member.span);
            let span = spans.try_fold(last.1.member.span, Span::join).ok_or(TOO_LARGE)?;
            let (recipe, work) = recipe::encode(slices, start, span.range.offset).ok_or(TOO_LARGE)?;
            let left = (self.work_bytes + (data_end - start) * WORK_PER_BYTE).checked_sub(work);
            self.work_bytes = left.ok_or(BuildError::Metadata(
                "its compressed data expands to far more than the size of its files",
            ))?;
            self.data_bytes += data_end - start;
            if span.range.length.saturating_add(4 + recipe.len() as u64).max(data_end - start)
                > MAX_SPAN_BYTES
            {
                return Err(TOO_LARGE);
            }
            self.spans
                .prefetch
                .extend(std::mem::take(&mut self.is_prefetched).then_some(self.chunks.len() as u32));
            self.push(data_end, span, recipe)?;
            self.open.retain(|slice| end_of(slice) > end);
        }
        if self.done_bytes() < end { self.push(end, Span::default(), Vec::new()) } else { Ok(()) }
    }

    /// Without a recipe it is zeros.
    fn push(&mut self, end: u64, span: Span, recipe: Vec<u8>) -> Result<(), BuildError> {
        let (codec, hash, frame_bytes) = match recipe.len() as u32 {
            0 => (Codec::Zero, ChunkHash([0; 32]), 0),
            bytes => (Codec::Span, recipe::hash(&recipe), 4 + bytes + span.range.length as u32),
        };
        let pack_offset = self.chunks.last().map_or(0, |last| last.pack_offset + u64::from(last.frame_bytes));
        let [device_block, end] = [self.done_bytes(), end].map(|offset| (offset / BLOCK_BYTES) as u32);
        self.chunks.push(Chunk {
            device_block,
            blocks: end - device_block,
            pack_offset,
            frame_bytes,
            codec,
            hash,
        });
        self.table_bytes += SPAN_RECORD_BYTES + recipe.len();
        self.spans.places.push(span);
        self.spans.recipes.push(recipe.into());
        let Limits { chunks, uncompressed_bytes, .. } = *self.limits;
        let limits = [
            (self.chunks.len() > chunks as usize, Limit::Chunks(chunks)),
            (self.table_bytes > MAX_TABLE_BYTES, Limit::Bootstrap(MAX_TABLE_BYTES)),
            (pack_offset.max(self.data_bytes) > uncompressed_bytes, Limit::Uncompressed(uncompressed_bytes)),
        ];
        limits
            .into_iter()
            .find(|(is_broken, _)| *is_broken)
            .map_or(Ok(()), |(_, limit)| Err(BuildError::Limit(limit)))
    }
}
