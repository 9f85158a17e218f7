use std::io;
use std::ops::Deref;

use d7y_chassis::buffers::Buffer;
use d7y_image::{Chunk, Codec, MAX_CHUNK_BYTES, decode_span_in, decompress_into};
use d7y_types::ChunkHash;

#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("the compressed chunk does not decompress to the expected {0} bytes")]
    Decode(u64),
    #[error("the chunk's digest does not match the index")]
    Hash,
}

/// A chunk's bytes, which match its hash.
#[derive(Debug)]
pub enum Verified<'a> {
    /// The frame is not compressed, as those of files are.
    Frame(&'a [u8]),
    Decoded(Buffer),
}

impl Deref for Verified<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Frame(data) => data,
            Self::Decoded(data) => data,
        }
    }
}

/// Decodes a frame and checks it against the chunk's hash: nothing is readable or forwarded before this. A chunk of zeros,
/// which may be as long as the device, yields nothing.
pub fn decode_chunk(chunk: &Chunk, frame: &[u8]) -> Result<Vec<u8>, VerifyError> {
    verified(chunk, frame).map(|data| data.to_vec())
}

/// The same without a copy, and in a pooled buffer.
pub fn verified<'a>(chunk: &Chunk, frame: &'a [u8]) -> Result<Verified<'a>, VerifyError> {
    let bytes = chunk.bytes() as usize;
    let is_too_long = matches!(chunk.codec, Codec::Raw | Codec::Zstd) && chunk.bytes() > MAX_CHUNK_BYTES;
    if is_too_long || frame.len() != chunk.frame_bytes as usize {
        return Err(VerifyError::Decode(chunk.bytes()));
    }
    let data = match chunk.codec {
        Codec::Zero => return Ok(Verified::Frame(&[])),
        Codec::Span => {
            return decode_span_in(chunk, frame, Buffer::new).map(Verified::Decoded).ok_or(VerifyError::Hash);
        }
        Codec::Raw => Verified::Frame(frame),
        Codec::Zstd => {
            Verified::Decoded(decompress(frame, bytes).map_err(|_| VerifyError::Decode(chunk.bytes()))?)
        }
    };
    if data.len() != bytes {
        return Err(VerifyError::Decode(chunk.bytes()));
    }
    if hash(&data) != chunk.hash {
        return Err(VerifyError::Hash);
    }
    Ok(data)
}

pub(crate) fn decompress(frame: &[u8], bytes: usize) -> io::Result<Buffer> {
    let mut data = Buffer::new(bytes);
    let decoded = decompress_into(frame, &mut data)?;
    data.truncate(decoded);
    Ok(data)
}

pub(crate) fn hash(data: &[u8]) -> ChunkHash {
    ChunkHash(*blake3::hash(data).as_bytes())
}
