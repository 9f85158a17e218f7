//! [`Chunk`], the unit of a layer's device, and its record in an index.

use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash};

use crate::fields::{Fields, record};

/// Size of a chunk's record, in bytes.
pub const CHUNK_RECORD_BYTES: usize = 40;
const FRAME_MASK: u32 = (1 << 30) - 1;
/// The largest chunk that carries data; a run of zeros may be longer. Bounds the memory of one fetch.
pub const MAX_CHUNK_BYTES: u64 = 1 << 20;
/// The same for a chunk of a seekable layer, and for its frame: Nydus has chunks of up to 16 MiB.
pub const MAX_SPAN_BYTES: u64 = 17 << 20;

/// How a frame in the pack encodes its chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// All zeros: no frame at all.
    Zero = 0,
    /// The bytes as they are: zstd did not make them smaller.
    Raw = 1,
    Zstd = 2,
    /// A recipe, which is what the hash is of, and a span of a foreign blob ([`decode_span`](crate::decode_span)).
    Span = 3,
}

/// A range of the device that is fetched, verified and cached as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    pub device_block: u32,
    pub blocks: u32,
    pub pack_offset: u64,
    pub frame_bytes: u32,
    pub codec: Codec,
    /// Of the uncompressed bytes, padding to the block included. Zero chunks carry all zeros here.
    pub hash: ChunkHash,
}

impl Chunk {
    pub fn device_range(&self) -> ByteRange {
        ByteRange::new(u64::from(self.device_block) * BLOCK_BYTES, u64::from(self.blocks) * BLOCK_BYTES)
    }

    /// The chunk's record in an index, which is also how it is announced while its layer is still being read.
    pub fn encode(&self) -> [u8; CHUNK_RECORD_BYTES] {
        let packed = (self.codec as u32) << 30 | self.frame_bytes;
        record(&[(0, &self.blocks.to_le_bytes()), (4, &packed.to_le_bytes()), (8, &self.hash.0)])
    }

    /// The chunk that follows `previous` in its layer. `None` when the record is malformed.
    pub fn decode(record: &[u8; CHUNK_RECORD_BYTES], previous: Option<&Chunk>) -> Option<Self> {
        let fields = Fields(record);
        let (blocks, packed, hash) = (fields.u32(0), fields.u32(4), ChunkHash(fields.array(8)));
        let codec = match packed >> 30 {
            0 => Codec::Zero,
            1 => Codec::Raw,
            2 => Codec::Zstd,
            _ => Codec::Span,
        };
        let device_block = previous.map_or(Some(0), |c| c.device_block.checked_add(c.blocks))?;
        device_block.checked_add(blocks)?;
        let pack_offset = previous.map_or(0, |c| c.pack_offset + u64::from(c.frame_bytes));
        let frame_bytes = packed & FRAME_MASK;
        let chunk = Self { device_block, blocks, pack_offset, frame_bytes, codec, hash };
        well_formed(&chunk).then_some(chunk)
    }

    /// Uncompressed length in bytes.
    pub fn bytes(&self) -> u64 {
        u64::from(self.blocks) * BLOCK_BYTES
    }
}

fn well_formed(chunk: &Chunk) -> bool {
    let frame = u64::from(chunk.frame_bytes);
    chunk.blocks > 0
        && match chunk.codec {
            Codec::Zero => frame == 0 && chunk.hash.0 == [0; 32],
            Codec::Span => frame > 0 && frame.max(chunk.bytes()) <= MAX_SPAN_BYTES,
            Codec::Raw => frame == chunk.bytes() && chunk.bytes() <= MAX_CHUNK_BYTES,
            Codec::Zstd => frame > 0 && frame < chunk.bytes() && chunk.bytes() <= MAX_CHUNK_BYTES,
        }
}
