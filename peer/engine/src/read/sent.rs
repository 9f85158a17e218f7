//! Checks the bytes that one client is sent of a whole file against the file's digest.
//!
//! SHA-256 is up to ten times slower than the BLAKE3 of the file's pieces, so a stream is hashed with it only until the stored table of
//! pieces is *proven*: a trusted peer has signed it, or bytes that match it had the digest. From then on each stream is compared with the
//! table. That still finds wrong bytes from the disk, from the origin, and from a reply that was rejected later.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use d7y_image::{Chunk, Codec};
use d7y_store::StoredTask;
use d7y_types::{BLOCK_BYTES, PackId, Sha256Digest, TaskId};
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use ring::digest::{Context, SHA256};
use tokio::task::JoinError;

use super::Files;

/// A smaller file is hashed faster than its index is read.
const TABLE_FROM_BYTES: u64 = 256 << 10;
/// A smaller part is hashed faster than another thread is woken.
const ASIDE_FROM_BYTES: usize = 32 << 10;

pub(super) struct SentFile {
    files: Arc<Files>,
    task: TaskId,
    digest: Sha256Digest,
    left_bytes: u64,
    copy: Option<Arc<StoredTask>>,
    /// `None` before the first part. The latest part is hashed while it is sent and the next one is read.
    hashes: Option<BoxFuture<'static, Result<Box<Hashes>, JoinError>>>,
}

impl SentFile {
    pub fn new(files: &Arc<Files>, task: TaskId, digest: Sha256Digest, bytes: u64) -> Self {
        Self { files: files.clone(), task, digest, left_bytes: bytes, copy: None, hashes: None }
    }

    /// Takes the file's next part. For the last one, returns false if the file is wrong; the caller must then withhold that part.
    pub async fn admits(&mut self, part: &Bytes) -> io::Result<bool> {
        let mut hashes = match self.hashes.take() {
            Some(earlier) => earlier.await?,
            None => self.begin().await?,
        };
        self.left_bytes = self.left_bytes.saturating_sub(part.len() as u64);
        let (is_small, part) = (part.len() < ASIDE_FROM_BYTES, part.clone());
        let update = move || {
            hashes.update(&part);
            hashes
        };
        let hashing =
            if is_small { future::ok(update()).boxed() } else { tokio::task::spawn_blocking(update).boxed() };
        if self.left_bytes > 0 {
            self.hashes = Some(hashing);
            return Ok(true);
        }
        let verdict = hashing.await?.finish(self.digest);
        if let Verdict::Proves(table) = verdict {
            self.files.checks.note_passed(table);
        }
        Ok(verdict != Verdict::Wrong)
    }

    /// The stored copy that the first part came from. A copy that was stored later may be of another reply.
    pub fn copy(&self) -> Option<Arc<StoredTask>> {
        self.copy.clone()
    }

    async fn begin(&mut self) -> io::Result<Box<Hashes>> {
        let (files, digest, bytes) = (self.files.clone(), self.digest, self.left_bytes);
        self.copy = files.store.task(self.task);
        let is_useful = |copy: &Arc<StoredTask>| {
            bytes >= TABLE_FROM_BYTES && (copy.content_bytes(), copy.content_digest()) == (bytes, digest)
        };
        let Some(copy) = self.copy().filter(is_useful) else { return Ok(Hashes::new(None, false)) };
        let read_table = move || {
            // An index that cannot be read costs a SHA-256.
            let Ok(chunks) = copy.chunks() else { return Hashes::new(None, false) };
            let is_proven =
                files.checks.has_passed(copy.pack()) || files.parts.trust.vouches_for(&copy).unwrap_or(false);
            Hashes::new(Some(TableMatch::new(copy.pack(), chunks)), is_proven)
        };
        Ok(tokio::task::spawn_blocking(read_table).await?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Wrong,
    Right,
    /// Right, and so is every stream that matches this table.
    Proves(PackId),
}

struct Hashes {
    /// `None` if the table is proven.
    whole: Option<Context>,
    pieces: Option<TableMatch>,
}

impl Hashes {
    fn new(pieces: Option<TableMatch>, is_proven: bool) -> Box<Self> {
        Box::new(Self { whole: (!is_proven).then(|| Context::new(&SHA256)), pieces })
    }

    fn update(&mut self, part: &[u8]) {
        if let Some(whole) = &mut self.whole {
            whole.update(part);
        }
        if let Some(pieces) = &mut self.pieces {
            pieces.update(part);
        }
    }

    fn finish(self, digest: Sha256Digest) -> Verdict {
        let has_digest = self.whole.map(|whole| whole.finish().as_ref() == digest.0);
        match (has_digest, self.pieces.and_then(TableMatch::finish)) {
            (Some(true), Some(table)) => Verdict::Proves(table),
            (Some(true), None) | (None, Some(_)) => Verdict::Right,
            (Some(false), _) | (None, None) => Verdict::Wrong,
        }
    }
}

/// Compares a stream with a table of pieces.
struct TableMatch {
    table: PackId,
    chunks: Arc<[Chunk]>,
    /// The current piece, and the hash of its bytes so far.
    number: usize,
    hash: blake3::Hasher,
    offset: u64,
    differs: bool,
}

impl TableMatch {
    fn new(table: PackId, chunks: Arc<[Chunk]>) -> Self {
        Self { table, chunks, number: 0, hash: blake3::Hasher::new(), offset: 0, differs: false }
    }

    fn update(&mut self, mut part: &[u8]) {
        while !part.is_empty() && !self.differs {
            let Some(chunk) = self.chunks.get(self.number) else { return self.differs = true };
            let left = chunk.device_range().end() - self.offset;
            let now;
            (now, part) = part.split_at(left.min(part.len() as u64) as usize);
            self.offset += now.len() as u64;
            let is_end = now.len() as u64 == left;
            self.number += usize::from(is_end);
            if chunk.codec == Codec::Zero {
                self.differs = now.iter().fold(0, |all, byte| all | byte) != 0;
            } else {
                self.hash.update(now);
                if is_end {
                    self.differs = self.hash.finalize() != chunk.hash.0;
                    self.hash.reset();
                }
            }
        }
    }

    /// The table, if the stream was all of its content.
    fn finish(mut self) -> Option<PackId> {
        self.update(&[0; BLOCK_BYTES as usize][..(self.offset.wrapping_neg() % BLOCK_BYTES) as usize]);
        (!self.differs && self.number == self.chunks.len()).then_some(self.table)
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::{ChunkHash, TableHash};

    use super::*;

    const PIECE_BYTES: usize = 2 * BLOCK_BYTES as usize;
    const TABLE: PackId = PackId { layer: Sha256Digest([1; 32]), table: TableHash([2; 32]) };

    fn pieces_of(content: &[u8]) -> TableMatch {
        let chunk = |(number, data): (u32, &[u8])| {
            let mut data = data.to_vec();
            data.resize(data.len().next_multiple_of(BLOCK_BYTES as usize), 0);
            let (codec, hash) = match data.iter().all(|byte| *byte == 0) {
                true => (Codec::Zero, ChunkHash([0; 32])),
                false => (Codec::Raw, ChunkHash(blake3::hash(&data).into())),
            };
            let blocks = (data.len() as u64 / BLOCK_BYTES) as u32;
            Chunk { device_block: 2 * number, blocks, pack_offset: 0, frame_bytes: 0, codec, hash }
        };
        TableMatch::new(TABLE, (0..).zip(content.chunks(PIECE_BYTES)).map(chunk).collect())
    }

    #[test]
    fn a_table_replaces_the_digest_only_when_it_is_proven() {
        for last_bytes in [1, BLOCK_BYTES as usize, PIECE_BYTES] {
            let right = [vec![7; PIECE_BYTES], vec![0; PIECE_BYTES], vec![9; last_bytes]].concat();
            let digest = Sha256Digest(ring::digest::digest(&SHA256, &right).as_ref().try_into().unwrap());
            let check = |sent: &[u8], table: Option<&[u8]>, is_proven, expected| {
                for part_bytes in [1000, PIECE_BYTES, 3 * PIECE_BYTES] {
                    let mut hashes = Hashes::new(table.map(pieces_of), is_proven);
                    sent.chunks(part_bytes).for_each(|part| hashes.update(part));
                    assert_eq!(hashes.finish(digest), expected, "{last_bytes} {part_bytes}");
                }
            };
            check(&right, None, false, Verdict::Right);
            check(&right, Some(&right), false, Verdict::Proves(TABLE));
            check(&right, Some(&right), true, Verdict::Right);
            let flipped = [0, PIECE_BYTES, right.len() - 1].map(|at| {
                let mut wrong = right.clone();
                wrong[at] ^= 1;
                wrong
            });
            let resized = [right[..2 * PIECE_BYTES].to_vec(), [&right[..], &[1]].concat()];
            for wrong in flipped.iter().chain(&resized) {
                check(wrong, None, false, Verdict::Wrong);
                check(wrong, Some(&right), true, Verdict::Wrong);
                check(wrong, Some(wrong), false, Verdict::Wrong);
                check(&right, Some(wrong), false, Verdict::Right);
            }
        }
    }
}
