//! The start pack: a copy of a layer's traced chunks, each as one zstd frame (`docs/reference/formats/published.md`).
//!
//! A start needs a few chunks of many segments, and would otherwise wait while all of those are downloaded and decoded.
//! The index describes the pack in a frame that zstd decoders skip: the number of its blobs (u32) and their digests, then for each
//! chunk its number, its blob from 1, its offset and its length, all as u32.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use d7y_types::{ByteRange, Sha256Digest, Span};

use crate::chunk::{Chunk, MAX_CHUNK_BYTES};
use crate::fields::Fields;
use crate::frames::{skippable, skippable_frame};
use crate::spans::Spans;

const SKIPPABLE: u32 = 0x184d_2a5d;
const RECORD_BYTES: usize = 16;
/// A pack is made once and read by every cluster. Higher levels gain little on chunks this small.
const LEVEL: i32 = 6;

impl Spans {
    /// True if the chunks are in segments, so that a start pack pays.
    pub fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    pub fn has_start_pack(&self) -> bool {
        self.has_segments() && self.blobs.len() > 1
    }

    /// True if this is the number of a start pack's blob.
    pub fn is_start_pack(&self, blob: u16) -> bool {
        blob > 0 && self.has_segments()
    }

    /// The same table with all chunks in the layer's own blob.
    pub fn without_start_pack(&self, chunks: &[Chunk]) -> Self {
        Self::of_segments(self.blobs[0], chunks, self.segments.clone())
    }

    /// Passes the frame of each of these chunks to `take`, in ascending order. The table must have no pack yet, and `blob` is the layer's.
    pub fn compress_chunks(
        &self,
        chunks: &[u32],
        blob: &File,
        mut take: impl FnMut(u32, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let has_data = |chunk: &u32| !self.places[*chunk as usize].range.is_empty();
        let mut left = BTreeSet::from_iter(chunks.iter().copied().filter(has_data));
        let mut compressor = zstd::bulk::Compressor::new(LEVEL)?;
        while let Some(&first) = left.first() {
            let range = self.places[first as usize].range;
            let (mut bytes, mut taken) = (vec![0; range.length as usize], Ok(()));
            blob.read_exact_at(&mut bytes, range.offset)?;
            self.decode_unit(first, range.offset, &bytes, |number, data| {
                if left.remove(&number) && taken.is_ok() {
                    taken = compressor.compress(data).and_then(|frame| take(number, &frame));
                }
            });
            taken?;
            if left.contains(&first) {
                return Err(io::Error::other("the layer's blob does not match its index"));
            }
        }
        Ok(())
    }

    /// Moves chunks to their `places` in these blobs, which [`Span::blob`] counts from 0.
    pub fn add_start_pack(&mut self, blobs: &[Sha256Digest], places: impl IntoIterator<Item = (u32, Span)>) {
        self.blobs.extend(blobs);
        for (chunk, place) in places {
            self.places[chunk as usize] = Span { blob: place.blob + 1, ..place };
        }
    }

    pub(crate) fn encode_start_pack(&self) -> Vec<u8> {
        let Some(blobs @ [_, ..]) = self.blobs.get(1..) else { return Vec::new() };
        let mut out = (blobs.len() as u32).to_le_bytes().to_vec();
        out.extend(blobs.iter().flat_map(|blob| blob.0));
        for (chunk, Span { blob, range }) in (0..).zip(&self.places).filter(|(_, place)| place.blob > 0) {
            let record = [chunk, u32::from(*blob), range.offset as u32, range.length as u32];
            out.extend(record.map(u32::to_le_bytes).as_flattened());
        }
        skippable_frame(SKIPPABLE, &out)
    }

    /// The table with the pack that `frames` describe, if they describe one. `None` if that is malformed.
    pub(crate) fn with_start_pack_behind(mut self, frames: &[u8]) -> Option<Self> {
        let Some(mut rest) = skippable(frames, SKIPPABLE) else { return Some(self) };
        for _ in 0..Fields::take(&mut rest, 4)?.u32(0) {
            self.blobs.push(Sha256Digest(Fields::take(&mut rest, 32)?.array(0)));
        }
        while !rest.is_empty() {
            let record = Fields::take(&mut rest, RECORD_BYTES)?;
            let [chunk, blob, offset, length] = std::array::from_fn(|field| record.u32(4 * field));
            let blob = u16::try_from(blob)
                .ok()
                .filter(|blob| (1..self.blobs.len()).contains(&usize::from(*blob)))?;
            let length =
                Some(u64::from(length)).filter(|length| (1..2 * MAX_CHUNK_BYTES).contains(length))?;
            *self.places.get_mut(chunk as usize)? =
                Span { blob, range: ByteRange::new(offset.into(), length) };
        }
        Some(self)
    }
}

/// A chunk from its frame, unverified.
pub(crate) fn decode(frame: &[u8]) -> Option<Vec<u8>> {
    let bytes = zstd::zstd_safe::get_frame_content_size(frame).ok()??.min(MAX_CHUNK_BYTES);
    let mut data = vec![0; bytes as usize];
    crate::frames::decompress_into(frame, &mut data).ok().map(|_| data)
}
