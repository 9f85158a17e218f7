use std::cell::RefCell;
use std::io;
use std::ops::Deref;

use d7y_chassis::buffers::Buffer;
use d7y_image::{Chunk, Codec, MAX_CHUNK_BYTES, decode_span_in};
use d7y_types::ChunkHash;
use zstd::bulk::Decompressor;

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
    if matches!(chunk.codec, Codec::Raw | Codec::Zstd) && chunk.bytes() > MAX_CHUNK_BYTES {
        return Err(VerifyError::Decode(chunk.bytes()));
    }
    if frame.len() != chunk.frame_bytes as usize {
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

/// A decoder's tables (160 KiB) cost as much to set up as a small chunk to decode: each thread keeps its own.
fn decompress(frame: &[u8], bytes: usize) -> io::Result<Buffer> {
    thread_local! {
        static DECODER: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
    }
    DECODER.with_borrow_mut(|decoder| {
        let decoder = match decoder {
            Some(decoder) => decoder,
            None => decoder.insert(Decompressor::new()?),
        };
        let mut data = Buffer::new(bytes);
        let decoded = decoder.decompress_to_buffer(frame, &mut *data)?;
        data.truncate(decoded);
        Ok(data)
    })
}

pub(crate) fn hash(data: &[u8]) -> ChunkHash {
    ChunkHash(*blake3::hash(data).as_bytes())
}
