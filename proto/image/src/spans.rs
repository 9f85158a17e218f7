//! The span table of a seekable layer: for each chunk its bytes in a blob of the registry, and its recipe.
//!
//! It stands in the index in a frame that zstd decoders skip, itself one zstd frame: the number of blobs (u32) and their digests, then
//! for each chunk: offset u64, length u32, blob u16, whether it is to be prefetched u16, bytes of the recipe u32, the recipe.
//!
//! An ordinary layer with a published index stores [`segments`] instead. All chunks of a segment have the same span,
//! except those in the [start pack](crate::start_pack).

use std::io;

use d7y_types::{ByteRange, Sha256Digest, Span};

use crate::chunk::{Chunk, Codec};
use crate::fields::Fields;
use crate::frames::{skippable, skippable_frame};
use crate::segments::{self, Segment};

const SKIPPABLE: u32 = 0x184d_2a5a;
pub(crate) const SPAN_RECORD_BYTES: usize = 20;
/// Of a decoded table: some three million files, or 8 GiB of gzip with a window for each MiB.
pub(crate) const MAX_TABLE_BYTES: usize = 256 << 20;

/// Empty for a layer that is read front to back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spans {
    /// In the layer's own repository; [`Span::blob`] counts them.
    pub blobs: Vec<Sha256Digest>,
    /// By chunk. A chunk of zeros has an empty one.
    pub places: Vec<Span>,
    /// Chunks that the image's author expects to be read at its start, ascending.
    pub prefetch: Vec<u32>,
    pub(crate) recipes: Vec<Box<[u8]>>,
    pub(crate) segments: Vec<Segment>,
}

impl Spans {
    /// Of a pack that lies in these blobs: its spans are frames, and need no recipes.
    pub fn of_frames(blobs: Vec<Sha256Digest>, places: Vec<Span>) -> Self {
        Self { blobs, recipes: vec![Box::default(); places.len()], places, ..Self::default() }
    }

    pub(crate) fn of_segments(blob: Sha256Digest, chunks: &[Chunk], segments: Vec<Segment>) -> Self {
        let places = segments::chunks_of(&segments, chunks.len() as u32).flat_map(|(segment, numbers)| {
            numbers.map(|number| match chunks[number as usize].codec {
                Codec::Zero => Span::default(),
                _ => Span { blob: 0, range: segment.range },
            })
        });
        Self { blobs: vec![blob], places: places.collect(), segments, ..Self::default() }
    }

    /// The first of the chunks that are decoded together with this one.
    pub fn unit_of(&self, chunk: u32) -> u32 {
        let first = self.segment_of(chunk).map_or(chunk, Segment::first_chunk);
        (first..chunk).find(|other| self.places[*other as usize].blob == 0).unwrap_or(chunk)
    }

    pub(crate) fn segment_of(&self, chunk: u32) -> Option<&Segment> {
        let before =
            &self.segments[..self.segments.partition_point(|segment| segment.first_chunk() <= chunk)];
        before.last().filter(|_| self.places.get(chunk as usize).is_some_and(|place| place.blob == 0))
    }

    pub(crate) fn are_behind(frames: &[u8]) -> bool {
        skippable(frames, SKIPPABLE).is_some()
    }

    /// The frame of a chunk, unverified, from the bytes of its blob that begin at `offset`. `None` where they do not cover it.
    pub fn frame(&self, chunk: u32, offset: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        let Span { blob, range } = *self.places.get(chunk as usize)?;
        let stored = Fields::within(bytes, range.offset.checked_sub(offset)?, range.length)?;
        if self.is_start_pack(blob) {
            return crate::start_pack::decode(stored.0);
        }
        let recipe = self.recipes.get(chunk as usize)?;
        let length = (recipe.len() as u32).to_le_bytes();
        Some([if recipe.is_empty() { &[] } else { &length[..] }, recipe, stored.0].concat())
    }

    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        if self.recipes.is_empty() {
            return Ok([segments::encode(&self.segments), self.encode_start_pack()].concat());
        }
        let mut plain = (self.blobs.len() as u32).to_le_bytes().to_vec();
        self.blobs.iter().for_each(|blob| plain.extend(blob.0));
        for (chunk, (Span { blob, range }, recipe)) in (0..).zip(self.places.iter().zip(&self.recipes)) {
            plain.extend(range.offset.to_le_bytes());
            plain.extend((range.length as u32).to_le_bytes());
            plain.extend(blob.to_le_bytes());
            plain.extend(u16::from(self.prefetch.binary_search(&chunk).is_ok()).to_le_bytes());
            plain.extend((recipe.len() as u32).to_le_bytes());
            plain.extend_from_slice(recipe);
        }
        Ok(skippable_frame(SKIPPABLE, &zstd::bulk::compress(&plain, 1)?))
    }

    /// The table of so many chunks behind a zstd frame; `None` where there is none, or a malformed one.
    pub(crate) fn behind(frames: &[u8], chunks: usize) -> Option<Self> {
        let frame = skippable(frames, SKIPPABLE)?;
        let bytes = zstd::zstd_safe::get_frame_content_size(frame).ok()??.min(MAX_TABLE_BYTES as u64);
        let plain = zstd::bulk::decompress(frame, bytes as usize).ok()?;
        let (rest, mut spans) = (&mut &*plain, Self::default());
        for _ in 0..Fields::take(rest, 4)?.u32(0) {
            spans.blobs.push(Sha256Digest(Fields::take(rest, 32)?.array(0)));
        }
        for chunk in 0..chunks as u32 {
            let record = Fields::take(rest, SPAN_RECORD_BYTES)?;
            let span =
                Span { blob: record.u16(12), range: ByteRange::new(record.u64(0), record.u32(8).into()) };
            spans.blobs.get(usize::from(span.blob))?;
            spans.places.push(span);
            spans.prefetch.extend((record.u16(14) == 1).then_some(chunk));
            spans.recipes.push(Fields::take(rest, record.u32(16) as usize)?.0.into());
        }
        rest.is_empty().then_some(spans)
    }
}
