//! Cuts an ordinary layer's blob into segments, and decodes their chunks.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::os::unix::fs::FileExt;

use d7y_types::{ByteRange, ChunkHash};

use super::BuildOptions;
use super::gzip::{Inlet, WINDOW_BYTES};
use super::resume::cut_chunks;
use crate::checkpoints::Checkpoint;
use crate::chunk::{Chunk, Codec, MAX_SPAN_BYTES};
use crate::fields::Fields;
use crate::index::LayerIndex;
use crate::segments::{SEGMENT_BYTES, Segment};
use crate::spans::Spans;

impl Spans {
    /// Of an ordinary layer's own blob, from an index with raw chunks and a checkpoint every [`SEGMENT_BYTES`](crate::SEGMENT_BYTES).
    ///
    /// Returns `None` for a blob that cannot be read in ranges of at most 17 MiB, such as a larger one with zstd.
    pub fn of_blob(index: &LayerIndex, blob: &File, threads: usize) -> io::Result<Option<Self>> {
        let segments = find_segments(index, blob, threads)?;
        Ok(segments.map(|segments| Self::of_segments(index.layer, &index.chunks, segments)))
    }

    /// Passes the frames of this chunk's [unit](Self::unit_of) to `take`, unverified. `bytes` begin at `offset` of its blob.
    /// A frame that they do not hold is left out.
    pub fn decode_unit(&self, chunk: u32, offset: u64, bytes: &[u8], mut take: impl FnMut(u32, &[u8])) {
        let Some(segment @ Segment { range, .. }) = self.segment_of(chunk) else {
            return self.frame(chunk, offset, bytes).into_iter().for_each(|frame| take(chunk, &frame));
        };
        let stored = range.offset.checked_sub(offset).and_then(|at| Fields::within(bytes, at, range.length));
        segment.decode(stored.map_or(&[], |stored| stored.0), take);
    }
}

/// Cuts a blob at the checkpoints of its index, and verifies that each segment decodes to its chunks.
///
/// Returns `None` if that fails, or a segment exceeds [`MAX_SPAN_BYTES`], as in a large zstd layer.
fn find_segments(index: &LayerIndex, blob: &File, threads: usize) -> io::Result<Option<Vec<Segment>>> {
    let mut starts = vec![Checkpoint::BEGINNING];
    for next in index.checkpoints.iter() {
        let last = &starts[starts.len() - 1];
        if next.blob_offset() >= last.blob_offset() + SEGMENT_BYTES && next.chunk() > last.chunk() {
            starts.push(next.clone());
        }
    }
    let (blob_bytes, starts) = (blob.metadata()?.len(), &starts);
    let measure = |number: usize| {
        let (start, next) = (&starts[number], starts.get(number + 1));
        let end = starts.get(number + 2).map_or(blob_bytes, Checkpoint::blob_offset);
        let mut bytes = vec![0; (end - start.blob_offset()).min(MAX_SPAN_BYTES) as usize];
        blob.read_exact_at(&mut bytes, start.blob_offset())?;
        Segment::measure(start, next, &index.chunks, &bytes)
    };
    let numbers = Vec::from_iter(0..starts.len());
    std::thread::scope(|scope| {
        let shares = numbers.chunks(numbers.len().div_ceil(threads.max(1)));
        let spawn = |share: &[usize]| {
            let share = share.to_vec();
            scope.spawn(move || share.into_iter().map(measure).collect::<Vec<_>>())
        };
        let running: Vec<_> = shares.map(spawn).collect();
        running.into_iter().flat_map(|thread| thread.join().expect("decoding does not panic")).collect()
    })
}

impl Segment {
    /// Passes the chunks in `bytes`, which begin where the segment does, to `take` unverified. It stops at bytes that do not decode.
    fn decode(&self, bytes: &[u8], take: impl FnMut(u32, &[u8])) {
        let Ok(window) = zstd::bulk::decompress(&self.window, WINDOW_BYTES) else { return };
        let inlet = (!window.is_empty()).then_some(Inlet {
            blob_offset: self.range.offset,
            bit: self.bit,
            offset: self.decoded_from,
            window,
        });
        decode_from(&Checkpoint { inlet, place: self.place }, bytes, self.tar_bytes, take);
    }

    /// The segment from `start` to `next`, if `bytes` hold all of it.
    fn measure(
        start: &Checkpoint,
        next: Option<&Checkpoint>,
        chunks: &[Chunk],
        bytes: &[u8],
    ) -> io::Result<Option<Self>> {
        let inlet = start.inlet.as_ref().map(|inlet| inlet.without_unused_bytes(bytes));
        let start = Checkpoint { inlet, place: start.place };
        let numbers = start.chunk() as usize..next.map_or(chunks.len(), |next| next.chunk() as usize);
        let has_data = |number: &usize| chunks[*number].codec != Codec::Zero;
        let mut lacking = numbers.filter(has_data).peekable();
        let verify = |number: u32, data: &[u8]| {
            let hash = ChunkHash(blake3::hash(data).into());
            lacking.next_if(|next| *next == number as usize && chunks[*next].hash == hash);
        };
        let most_bytes = next.map_or(u64::MAX, |next| next.place.tar_offset - start.place.tar_offset);
        let mut unread = bytes;
        let tar_bytes = decode_from(&start, &mut unread, most_bytes, verify);
        // zstd has already used the last byte that it leaves unread.
        let length = bytes.len() - if next.is_some() { unread.len() } else { 0 };
        let window = start.inlet.as_ref().map(|inlet| zstd::bulk::compress(&inlet.window, 9)).transpose()?;
        Ok(lacking.peek().is_none().then(|| Self {
            place: start.place,
            range: ByteRange::new(start.blob_offset(), length as u64),
            tar_bytes,
            bit: start.inlet.as_ref().map_or(0, |inlet| inlet.bit),
            decoded_from: start.inlet.as_ref().map_or(start.place.tar_offset, |inlet| inlet.offset),
            window: window.unwrap_or_default().into(),
        }))
    }
}

/// Returns the bytes of the tar that were read.
fn decode_from(start: &Checkpoint, blob: impl BufRead, tar_bytes: u64, take: impl FnMut(u32, &[u8])) -> u64 {
    let Ok(tar) = start.open(blob) else { return 0 };
    let mut tar = tar.take(tar_bytes);
    cut_chunks(start.place, &mut tar, &BuildOptions::default(), take);
    tar_bytes - tar.limit()
}
