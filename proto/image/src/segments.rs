//! Segments: the ranges of an ordinary layer's blob that can be decoded independently (`docs/reference/formats/published.md`).
//!
//! A [`Segment`] begins at a checkpoint and holds all chunks up to the next one. `build/segments.rs` makes and decodes them.
//! They are stored in the index in a frame that zstd decoders skip. Each has eight u64 (tar offset, first chunk, bytes left of the
//! current file, flags, the decoder's tar offset, blob offset, blob bytes, tar bytes), the window's length as a u32, and the window.

use std::ops::Range;

use d7y_types::ByteRange;

use crate::checkpoints::{Place, RestOfFile};
use crate::chunk::MAX_SPAN_BYTES;
use crate::fields::Fields;
use crate::frames::{skippable, skippable_frame};

/// The least bytes of a blob between two checkpoints. Shorter segments make a start decode less, but need more requests and a larger index.
pub const SEGMENT_BYTES: u64 = 512 << 10;
const SKIPPABLE: u32 = 0x184d_2a5b;
const RECORD_BYTES: usize = 8 * 8 + 4;
/// The bits of the flags. The lowest three count the bits of the first byte that belong to the previous deflate block.
const BIT_MASK: u64 = 7;
const IS_LARGE_FILE: u64 = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    pub place: Place,
    /// It overlaps the next segment's by the bytes between that one's gzip block and its first chunk.
    pub range: ByteRange,
    pub tar_bytes: u64,
    pub bit: u8,
    /// The offset in the tar at which the range begins.
    pub decoded_from: u64,
    /// The gzip window as a zstd frame. Empty for the first segment, and in an uncompressed blob.
    pub window: Box<[u8]>,
}

impl Segment {
    pub fn first_chunk(&self) -> u32 {
        self.place.chunk
    }
}

/// The chunks of each segment, in a layer with this many.
pub(crate) fn chunks_of(segments: &[Segment], chunks: u32) -> impl Iterator<Item = (&Segment, Range<u32>)> {
    let ends = segments.iter().skip(1).map(Segment::first_chunk).chain([chunks]);
    segments.iter().zip(ends).map(|(segment, end)| (segment, segment.first_chunk()..end))
}

pub(crate) fn encode(segments: &[Segment]) -> Vec<u8> {
    let mut out = Vec::new();
    for Segment { place, range, tar_bytes, bit, decoded_from, window } in segments {
        let RestOfFile { bytes, is_large } = place.file.unwrap_or(RestOfFile { bytes: 0, is_large: false });
        let flags = u64::from(*bit) | if is_large { IS_LARGE_FILE } else { 0 };
        let chunk = place.chunk.into();
        let numbers =
            [place.tar_offset, chunk, bytes, flags, *decoded_from, range.offset, range.length, *tar_bytes];
        out.extend(numbers.map(u64::to_le_bytes).as_flattened());
        out.extend((window.len() as u32).to_le_bytes());
        out.extend(window);
    }
    skippable_frame(SKIPPABLE, &out)
}

pub(crate) fn are_behind(frames: &[u8]) -> bool {
    skippable(frames, SKIPPABLE).is_some()
}

/// The segments of a layer with this many chunks. `None` if there are none, or they are malformed.
pub(crate) fn behind(frames: &[u8], chunks: u32) -> Option<Vec<Segment>> {
    let (rest, mut all) = (&mut skippable(frames, SKIPPABLE)?, Vec::<Segment>::new());
    while !rest.is_empty() {
        let record = Fields::take(rest, RECORD_BYTES)?;
        let [tar_offset, chunk, bytes, flags, decoded_from, offset, length, tar_bytes] =
            std::array::from_fn(|field| record.u64(8 * field));
        let file = (bytes > 0).then_some(RestOfFile { bytes, is_large: flags & IS_LARGE_FILE != 0 });
        let place = Place { tar_offset, chunk: u32::try_from(chunk).ok().filter(|it| *it < chunks)?, file };
        let follows = all.last().map_or(place.chunk == 0, |last| last.first_chunk() < place.chunk);
        tar_offset.checked_add(bytes).and(offset.checked_add(length))?;
        if !follows || decoded_from > tar_offset || !(1..=MAX_SPAN_BYTES).contains(&length) {
            return None;
        }
        let (range, bit) = (ByteRange::new(offset, length), (flags & BIT_MASK) as u8);
        let window = Fields::take(rest, record.u32(64) as usize)?.0.into();
        all.push(Segment { place, range, tar_bytes, bit, decoded_from, window });
    }
    (!all.is_empty()).then_some(all)
}
