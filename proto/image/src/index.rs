//! The index of a task and its encoding: of a layer, and of a file, which has no bootstrap and lies on its device as it is.
//!
//! All integers little-endian. Chunks cover the device without a gap, and frames the pack, so only lengths are
//! stored; offsets are their running sums.
//!
//! | Offset | Size | Field |
//! |---|---|---|
//! | 0 | 8 | magic `D7YINDEX` |
//! | 8 | 4 | version: 1, or 2 or 3 where a recipe needs it (`recipe`) |
//! | 12 | 4 | number of chunks |
//! | 16 | 32 | sha256 of the layer blob |
//! | 48 | 32 | sha256 of the uncompressed tar |
//! | 80 | 4 | number of implied directories |
//! | 84 | 4 | bootstrap bytes, uncompressed |
//! | 88 | 4 | bootstrap bytes as stored (one zstd frame) |
//! | 92 | 4 | bytes at the end of the device that are no content; 0 for a layer |
//! | 96 | 40 × chunks | blocks u32; codec in the two highest bits, frame bytes in the others, u32; BLAKE3 32 |
//! | | 8 × implied | EROFS nid of each directory that the tar only implied |
//! | | | bootstrap, zstd; behind it, in frames to be skipped, `samples`, `checkpoints`, `spans` or `segments`, `start_pack`, and `trace` |
//! | | 96 | Ed25519 public key and signature of all before; zero when unsigned (`trust`) |

use std::ops::DerefMut;

use d7y_types::{BLOCK_BYTES, ByteRange, Sha256Digest};

use crate::checkpoints::Checkpoints;
use crate::chunk::{CHUNK_RECORD_BYTES, Chunk};
use crate::fields::Fields;
use crate::recipe::{self, index_version};
use crate::samples::Samples;
use crate::segments;
use crate::spans::Spans;
use crate::trace::LayerTrace;
use crate::trust::TRAILER_BYTES;

const MAGIC: &[u8; 8] = b"D7YINDEX";
const VERSIONS: [u32; 3] = [1, 2, 3];
/// Size of what stands before the first chunk's record, in bytes.
pub const INDEX_HEADER_BYTES: usize = 96;

/// An index larger than this is refused: 64 MiB of chunks describe about 100 GiB of 64 KiB chunks.
pub const MAX_INDEX_BYTES: usize = 128 << 20;
/// A decoded bootstrap larger than this is refused: 256 MiB hold about two million files.
pub(crate) const MAX_BOOTSTRAP_BYTES: usize = 256 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerIndex {
    /// The task.
    pub layer: Sha256Digest,
    /// Of the uncompressed tar, or of the file; see `LayerRef::content_digest` for other formats.
    pub diff_id: Sha256Digest,
    /// Sorted by `device_block`; they cover the device without a gap.
    pub chunks: Vec<Chunk>,
    /// EROFS nids of directories that the tar only implied: attributes come from the layers below.
    pub implied: Vec<u64>,
    /// A standard EROFS image that holds only metadata; its data lies on external device 1. A file has none.
    pub bootstrap: Vec<u8>,
    /// Bytes at the end of the device that are no content: a file ends where it ends.
    pub padding: u32,
    /// Of the layer's blob.
    pub samples: Samples,
    pub checkpoints: Checkpoints,
    /// Empty in an index that was decoded: few need them ([`Self::spans_in`]).
    pub spans: Spans,
    pub trace: LayerTrace,
}

#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("the layer index is truncated or has trailing bytes: {0}")]
    Length(&'static str),
    #[error("the data is not a layer index of version 1, 2 or 3")]
    Magic,
    #[error("the layer index exceeds a limit: {0}")]
    Limit(&'static str),
    #[error("chunk {0} of the layer index is malformed")]
    Chunk(usize),
    #[error("cannot decompress the file system metadata in the layer index")]
    Bootstrap(#[source] std::io::Error),
}

impl LayerIndex {
    /// Of chunks and a bootstrap alone.
    pub fn new(layer: Sha256Digest, diff_id: Sha256Digest, chunks: Vec<Chunk>, bootstrap: Vec<u8>) -> Self {
        Self {
            layer,
            diff_id,
            chunks,
            implied: Vec::new(),
            bootstrap,
            padding: 0,
            samples: Samples::default(),
            checkpoints: Checkpoints::default(),
            spans: Spans::default(),
            trace: LayerTrace::default(),
        }
    }

    pub fn device_bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |c| c.device_range().end())
    }

    /// Whether it is the index of a file as it is, rather than of a layer.
    pub fn is_file(&self) -> bool {
        self.bootstrap.is_empty()
    }

    pub fn content_bytes(&self) -> u64 {
        self.device_bytes().saturating_sub(self.padding.into())
    }

    pub fn pack_bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |c| c.pack_offset + u64::from(c.frame_bytes))
    }

    /// The chunks that overlap a range of the device, as indices into `chunks`.
    pub fn chunks_in(&self, range: ByteRange) -> std::ops::Range<usize> {
        let first = self.chunks.partition_point(|c| c.device_range().end() <= range.offset);
        let last = self.chunks.partition_point(|c| c.device_range().offset < range.end());
        first..last.max(first)
    }

    /// The encoding without the signature trailer; `IndexSigner::sign_index` appends it.
    pub fn encode(&self) -> Result<Vec<u8>, IndexError> {
        if self.bootstrap.len() > MAX_BOOTSTRAP_BYTES {
            return Err(IndexError::Limit("bootstrap bytes"));
        }
        let mut stored = zstd::bulk::compress(&self.bootstrap, 9).map_err(IndexError::Bootstrap)?;
        stored.extend(self.samples.encode());
        stored.extend(self.checkpoints.encode().map_err(IndexError::Bootstrap)?);
        stored.extend(self.spans.encode().map_err(IndexError::Bootstrap)?);
        stored.extend(self.trace.encode());
        let size = |len: usize, what| u32::try_from(len).map_err(|_| IndexError::Limit(what));
        let mut out =
            Vec::with_capacity(INDEX_HEADER_BYTES + self.chunks.len() * CHUNK_RECORD_BYTES + stored.len());
        out.extend_from_slice(MAGIC);
        let version =
            self.spans.recipes.iter().map(|recipe| index_version(recipe)).fold(VERSIONS[0], u32::max);
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&size(self.chunks.len(), "chunks")?.to_le_bytes());
        out.extend_from_slice(&self.layer.0);
        out.extend_from_slice(&self.diff_id.0);
        out.extend_from_slice(&size(self.implied.len(), "implied directories")?.to_le_bytes());
        out.extend_from_slice(&size(self.bootstrap.len(), "bootstrap")?.to_le_bytes());
        out.extend_from_slice(&size(stored.len(), "bootstrap")?.to_le_bytes());
        out.extend_from_slice(&self.padding.to_le_bytes());
        for chunk in &self.chunks {
            out.extend_from_slice(&chunk.encode());
        }
        for nid in &self.implied {
            out.extend_from_slice(&nid.to_le_bytes());
        }
        out.extend_from_slice(&stored);
        if out.len() + TRAILER_BYTES > MAX_INDEX_BYTES {
            return Err(IndexError::Limit("index bytes"));
        }
        Ok(out)
    }

    /// About how many bytes an index takes in memory once it is decoded, as its header says: for who has to make room.
    pub fn decoded_bytes(header: &[u8; INDEX_HEADER_BYTES]) -> u64 {
        let [chunks, bootstrap] = [12, 84].map(|at| u64::from(Fields(header).u32(at)));
        chunks * size_of::<Chunk>() as u64 + bootstrap
    }

    /// The chunks of a sealed index, without the rest of it.
    pub fn chunks_of(mut signed: &[u8]) -> Result<Vec<Chunk>, IndexError> {
        let count = take_header(&mut signed)?.u32(12);
        take_chunks(&mut signed, count as usize)
    }

    /// The samples in a sealed index, without the rest of it; none where it is malformed.
    pub fn samples_in(signed: &[u8]) -> Samples {
        stored_in(signed).and_then(Samples::behind).unwrap_or_default()
    }

    /// The same for checkpoints.
    pub fn checkpoints_in(signed: &[u8]) -> Checkpoints {
        stored_in(signed).and_then(Checkpoints::behind).unwrap_or_default()
    }

    /// The same for the trace.
    pub fn trace_in(signed: &[u8]) -> LayerTrace {
        let behind = |stored| LayerTrace::behind(stored, Fields(signed).u32(12));
        stored_in(signed).map(behind).unwrap_or_default()
    }

    /// True if the index says where the registry has each chunk.
    pub fn has_spans(signed: &[u8]) -> bool {
        Self::has_spans_of_frames(signed) || stored_in(signed).is_some_and(segments::are_behind)
    }

    /// True if the registry has the chunks' frames, as in a foreign format or a published copy.
    pub fn has_spans_of_frames(signed: &[u8]) -> bool {
        stored_in(signed).is_some_and(Spans::are_behind)
    }

    /// The span table in a sealed index; `None` without one, and where it is not that of the chunks.
    pub fn spans_in(signed: &[u8]) -> Option<Spans> {
        let (chunks, stored) = (Self::chunks_of(signed).ok()?, stored_in(signed)?);
        if let Some(segments) = segments::behind(stored, chunks.len() as u32) {
            let blob = Sha256Digest(Fields(signed).array(16));
            return Spans::of_segments(blob, &chunks, segments).with_start_pack_behind(stored);
        }
        let spans = Spans::behind(stored, chunks.len())?;
        let fits = chunks
            .iter()
            .zip(&spans.places)
            .all(|(chunk, span)| span.range.length <= chunk.frame_bytes.into());
        fits.then_some(spans)
    }

    /// Parses a sealed index. Proves only that it is well formed: trust comes from `TrustedKeys::open`.
    pub fn decode(signed: &[u8]) -> Result<Self, IndexError> {
        if signed.len() > MAX_INDEX_BYTES {
            return Err(IndexError::Limit("index bytes"));
        }
        let body = signed.len().checked_sub(TRAILER_BYTES).ok_or(IndexError::Length("trailer"))?;
        let mut input = &signed[..body];
        let header = take_header(&mut input)?;
        let [layer, diff_id] = [16, 48].map(|at| Sha256Digest(header.array(at)));
        let [chunk_count, implied_count, bootstrap_bytes, stored_bytes] =
            [12, 80, 84, 88].map(|at| header.u32(at) as usize);
        let padding = header.u32(92);
        if u64::from(padding) >= BLOCK_BYTES {
            return Err(IndexError::Limit("padding"));
        }
        if bootstrap_bytes > MAX_BOOTSTRAP_BYTES {
            return Err(IndexError::Limit("bootstrap bytes"));
        }
        let chunks = take_chunks(&mut input, chunk_count)?;
        let implied = take(&mut input, implied_count.checked_mul(8).ok_or(IndexError::Limit("implied"))?)?;
        let implied = implied.as_chunks::<8>().0.iter().map(|raw| u64::from_le_bytes(*raw)).collect();
        let stored = take(&mut input, stored_bytes)?;
        if !input.is_empty() {
            return Err(IndexError::Length("bytes after the bootstrap"));
        }
        let bootstrap = zstd::bulk::decompress(stored, bootstrap_bytes).map_err(IndexError::Bootstrap)?;
        if bootstrap.len() != bootstrap_bytes {
            return Err(IndexError::Length("bootstrap"));
        }
        Ok(Self {
            implied,
            padding,
            samples: Samples::behind(stored).unwrap_or_default(),
            checkpoints: Checkpoints::behind(stored).unwrap_or_default(),
            trace: LayerTrace::behind(stored, chunk_count as u32),
            ..Self::new(layer, diff_id, chunks, bootstrap)
        })
    }
}

/// The bytes of a chunk of [`Codec::Span`](crate::Codec::Span), verified; `None` for a frame that is not the chunk's.
pub fn decode_span(chunk: &Chunk, frame: &[u8]) -> Option<Vec<u8>> {
    decode_span_in(chunk, frame, |bytes| vec![0; bytes])
}

/// The same in a buffer that `allocate` returns for a length. Its earlier content does not matter.
pub fn decode_span_in<B: DerefMut<Target = [u8]>>(
    chunk: &Chunk,
    frame: &[u8],
    allocate: impl FnOnce(usize) -> B,
) -> Option<B> {
    let mut data = allocate(chunk.bytes() as usize);
    recipe::decode(chunk.hash, frame, &mut data).map(|()| data)
}

/// The bootstrap as it is stored, with the frames behind it.
fn stored_in(signed: &[u8]) -> Option<&[u8]> {
    let header = Fields(signed.get(..INDEX_HEADER_BYTES)?);
    let [chunks, implied, stored] = [12, 80, 88].map(|at| header.u32(at) as usize);
    let at = INDEX_HEADER_BYTES + chunks.checked_mul(CHUNK_RECORD_BYTES)?.checked_add(implied * 8)?;
    signed.get(at..at.checked_add(stored)?)
}

fn take_header<'a>(input: &mut &'a [u8]) -> Result<Fields<'a>, IndexError> {
    let is_known = |start: Fields<'_>| start.0.starts_with(MAGIC) && VERSIONS.contains(&start.u32(8));
    if Fields::within(input, 0, 12).is_some_and(|start| !is_known(start)) {
        return Err(IndexError::Magic);
    }
    take(input, INDEX_HEADER_BYTES).map(Fields)
}

fn take_chunks(input: &mut &[u8], count: usize) -> Result<Vec<Chunk>, IndexError> {
    let bytes = count.checked_mul(CHUNK_RECORD_BYTES).ok_or(IndexError::Limit("chunks"))?;
    let (records, _) = take(input, bytes)?.as_chunks::<CHUNK_RECORD_BYTES>();
    let mut chunks: Vec<Chunk> = Vec::with_capacity(count);
    for (n, record) in records.iter().enumerate() {
        chunks.push(Chunk::decode(record, chunks.last()).ok_or(IndexError::Chunk(n))?);
    }
    Ok(chunks)
}

fn take<'a>(input: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], IndexError> {
    input.split_off(..bytes).ok_or(IndexError::Length("cut short"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Codec;
    use crate::samples::Sampler;
    use d7y_types::ChunkHash;

    fn samples() -> Samples {
        let mut sampler = Sampler::default();
        sampler.update(&[9; 5000]);
        sampler.finish()
    }

    fn index() -> LayerIndex {
        let chunk = |device_block, blocks, pack_offset, frame_bytes, codec| {
            let hash = ChunkHash([if codec == Codec::Zero { 0 } else { device_block as u8 }; 32]);
            Chunk { device_block, blocks, pack_offset, frame_bytes, codec, hash }
        };
        LayerIndex {
            layer: Sha256Digest([1; 32]),
            diff_id: Sha256Digest([2; 32]),
            chunks: vec![
                chunk(0, 16, 0, 700, Codec::Zstd),
                chunk(16, 1, 700, 4096, Codec::Raw),
                chunk(17, 1 << 20, 4796, 0, Codec::Zero),
                chunk(17 + (1 << 20), 1, 4796, 9, Codec::Zstd),
            ],
            implied: vec![128, 131],
            bootstrap: vec![7; 8192],
            padding: 5,
            samples: samples(),
            checkpoints: Checkpoints::default(),
            spans: Spans::default(),
            trace: LayerTrace { chunks: vec![3, 0], start_ms: 700 },
        }
    }

    fn signed(index: &LayerIndex) -> Vec<u8> {
        let mut out = index.encode().unwrap();
        out.extend([0; TRAILER_BYTES]);
        out
    }

    #[test]
    fn an_index_survives_its_encoding() {
        let empty = LayerIndex {
            chunks: vec![],
            implied: vec![],
            bootstrap: vec![],
            trace: LayerTrace::default(),
            ..index()
        };
        for index in [index(), empty] {
            let signed = signed(&index);
            assert_eq!(LayerIndex::decode(&signed).unwrap(), index);
            assert_eq!(LayerIndex::samples_in(&signed), index.samples);
            assert_eq!(LayerIndex::chunks_of(&signed).unwrap(), index.chunks);
        }
        let (index, blocks) = (index(), 4096);
        assert_eq!(index.device_bytes(), (18 + (1 << 20)) * blocks);
        assert_eq!(index.pack_bytes(), 4805);
        let cases = [
            (0, 1, 0..1),
            (16 * blocks - 1, 2, 0..2),
            (16 * blocks, 0, 1..1),
            (17 * blocks, 5 << 30, 2..4),
            (1 << 50, 9, 4..4),
            (u64::MAX, u64::MAX, 4..4),
        ];
        for (offset, length, expected) in cases {
            assert_eq!(index.chunks_in(ByteRange::new(offset, length)), expected, "{offset}+{length}");
        }
    }

    #[test]
    fn malformed_chunks_are_refused() {
        let cases: [(u32, u32, Codec, u8); 9] = [
            (0, 0, Codec::Zero, 0),
            (1, 1, Codec::Zero, 0),
            (1, 0, Codec::Zero, 1),
            (1, 4095, Codec::Raw, 1),
            (257, 257 * 4096, Codec::Raw, 1),
            (1, 0, Codec::Zstd, 1),
            (1, 4096, Codec::Zstd, 1),
            (257, 9, Codec::Zstd, 1),
            (u32::MAX, 0, Codec::Zero, 0),
        ];
        for (blocks, frame_bytes, codec, hash) in cases {
            let mut index = index();
            let hash = ChunkHash([hash; 32]);
            index.chunks[1] = Chunk { blocks, frame_bytes, codec, hash, ..index.chunks[1] };
            let found = LayerIndex::decode(&signed(&index));
            assert!(found.is_err(), "{blocks} blocks, {frame_bytes} bytes, {codec:?} were accepted");
        }
    }

    #[test]
    fn hostile_bytes_give_an_error_and_not_a_panic() {
        let good = signed(&index());
        for length in 0..good.len() {
            assert!(LayerIndex::decode(&good[..length]).is_err(), "cut to {length}");
        }
        assert!(LayerIndex::decode(&[good.as_slice(), &[0]].concat()).is_err());
        for at in 0..good.len() {
            for flip in [1, 0x80, 0xff] {
                let mut bad = good.clone();
                bad[at] ^= flip;
                // Some flips give another well-formed index; what counts is that none panics.
                let _ = (LayerIndex::decode(&bad), LayerIndex::samples_in(&bad), LayerIndex::chunks_of(&bad));
            }
        }
        for field in [12, 80, 84, 88, 92] {
            let mut bad = good.clone();
            bad[field..field + 4].fill(0xff);
            assert!(LayerIndex::decode(&bad).is_err(), "count at {field}");
        }
    }
}
