//! The chunk table of a layer: in memory while the layer is used, else in its index alone.
//!
//! A store of 100 GiB has a million chunks, and a record takes 56 bytes. Of those that nobody uses 8 bytes stay: by
//! them other layers find the chunks that they have in common, and peers are given frames.

use std::sync::Arc;

use d7y_image::{Chunk, Codec};
use d7y_types::TableHash;
use parking_lot::Mutex;

const STEP: usize = 64;

#[derive(Debug)]
pub(crate) struct Table {
    /// The beginning of each chunk's hash.
    pub prefixes: Box<[u32]>,
    frame_bytes: Box<[u32]>,
    /// The offset of every [`STEP`]th frame in the pack.
    offsets: Box<[u64]>,
    /// The number of each chunk of zeros, and the bytes of all such chunks up to its end.
    zeros: Box<[(u32, u64)]>,
    held: Mutex<Option<Arc<[Chunk]>>>,
}

impl Table {
    pub fn new(chunks: Vec<Chunk>) -> Self {
        let zeros = (0u32..).zip(&chunks).filter(|(_, chunk)| chunk.codec == Codec::Zero);
        let zeros = zeros.scan(0, |bytes, (number, chunk)| {
            *bytes += chunk.bytes();
            Some((number, *bytes))
        });
        Self {
            prefixes: chunks.iter().map(prefix).collect(),
            frame_bytes: chunks.iter().map(|chunk| chunk.frame_bytes).collect(),
            offsets: chunks.iter().step_by(STEP).map(|chunk| chunk.pack_offset).collect(),
            zeros: zeros.collect(),
            held: Mutex::new(Some(chunks.into())),
        }
    }

    /// The offset of a frame in the pack, and its length. Whoever serves it reads no table for it.
    pub fn frame(&self, number: u32) -> Option<(u64, u32)> {
        let (number, length) = (number as usize, *self.frame_bytes.get(number as usize)?);
        let between = self.frame_bytes[number - number % STEP..number].iter();
        let offset = self.offsets[number / STEP] + between.map(|bytes| u64::from(*bytes)).sum::<u64>();
        Some((offset, length))
    }

    /// The bytes of zeros before a chunk. Without compression, a chunk lies this much further on the device than in a pack.
    pub fn zeros_before(&self, number: u32) -> u64 {
        let before = &self.zeros[..self.zeros.partition_point(|(zeros, _)| *zeros < number)];
        before.last().map_or(0, |(_, bytes)| *bytes)
    }

    /// Nothing also while somebody reads them: that may take as long as the disk does.
    pub fn held(&self) -> Option<Arc<[Chunk]>> {
        self.held.try_lock()?.clone()
    }

    /// The records; `read` brings those that are not held.
    pub fn chunks<E>(&self, read: impl FnOnce() -> Result<Vec<Chunk>, E>) -> Result<Arc<[Chunk]>, E> {
        let mut held = self.held.lock();
        if let Some(chunks) = &*held {
            return Ok(chunks.clone());
        }
        let chunks: Arc<[Chunk]> = read()?.into();
        *held = Some(chunks.clone());
        Ok(chunks)
    }

    /// Lets go of the records, unless somebody works with them.
    pub fn rest(&self) {
        let Some(mut held) = self.held.try_lock() else { return };
        held.take_if(|chunks| Arc::strong_count(chunks) == 1);
    }
}

pub(crate) fn prefix(chunk: &Chunk) -> u32 {
    let [a, b, c, d, ..] = chunk.hash.0;
    u32::from_le_bytes([a, b, c, d])
}

/// The hash that names the records.
pub(crate) fn table_hash(chunks: &[Chunk]) -> TableHash {
    TableHash(hash_with(blake3::Hasher::new(), chunks))
}

/// Another hash of them, which only those know who have the records.
pub(crate) fn table_key(chunks: &[Chunk]) -> [u8; 32] {
    hash_with(blake3::Hasher::new_derive_key("d7y 2026-12-26 key of a table"), chunks)
}

fn hash_with(mut hasher: blake3::Hasher, chunks: &[Chunk]) -> [u8; 32] {
    for chunk in chunks {
        hasher.update(&chunk.encode());
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_waits_for_a_disk_to_hear_that_nothing_is_held() {
        let table = Table::new(Vec::new());
        table.rest();
        let read = table.chunks(|| {
            assert!(table.held().is_none());
            Ok::<_, ()>(Vec::new())
        });
        assert!(read.is_ok() && table.held().is_some());
    }
}
