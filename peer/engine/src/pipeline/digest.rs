//! The SHA-256 of a whole file. It is the slowest stage and cannot be split, so a large file has a thread for it.
//!
//! The thread trails the download. It takes the latest pieces from memory, and reads earlier ones back from the staging file.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_image::Codec;
use d7y_store::{Cursor, Staging};
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

/// The caller hashes this many bytes itself: a small file is not worth a thread.
const INLINE_BYTES: usize = 4 << 20;
/// The staged pieces that stay in memory for the thread. A piece has at most 1 MiB.
const HELD_PIECES: usize = 6;
/// The download waits when it is this many pieces ahead. They are still in the page cache, and take only seconds to hash at the end.
/// Followers leave a relay that sends them nothing for longer.
const TRAILING_PIECES: usize = 1024;

pub struct FileDigest {
    /// The state until the thread takes over.
    hash: Context,
    inline_bytes: usize,
    next_number: u32,
    /// The thread has a weak reference, so that it ends when the download is abandoned.
    staged: Arc<StagedPieces>,
    held: VecDeque<Arc<Piece>>,
    thread: Option<Thread>,
}

struct Thread {
    queue: SyncSender<Arc<Piece>>,
    handle: JoinHandle<io::Result<Context>>,
}

struct Piece {
    number: u32,
    /// Without the padding.
    length: usize,
    /// `None` once the piece is hashed, or has to be read back.
    bytes: Mutex<Option<Bytes>>,
}

struct StagedPieces(Arc<Staging>);

impl FileDigest {
    /// The caller appends the same pieces to `staging`, from its first one on.
    pub fn new(staging: Arc<Staging>) -> Self {
        let (hash, staged) = (Context::new(&SHA256), Arc::new(StagedPieces(staging)));
        Self { hash, inline_bytes: 0, next_number: 0, staged, held: VecDeque::new(), thread: None }
    }

    /// Adds the next piece, which need not be staged yet. Blocks while the thread is [`TRAILING_PIECES`] behind.
    pub fn update(&mut self, bytes: Bytes) {
        let number = self.next_number;
        self.next_number += 1;
        if self.thread.is_none() && self.inline_bytes >= INLINE_BYTES {
            self.thread = self.spawn(number);
        }
        let Some(thread) = &self.thread else {
            self.inline_bytes = self.inline_bytes.saturating_add(bytes.len());
            return self.hash.update(&bytes);
        };
        let piece = Arc::new(Piece { number, length: bytes.len(), bytes: Mutex::new(Some(bytes)) });
        self.held.push_back(piece.clone());
        // If the thread has failed, `finish` returns its error.
        let _ = thread.queue.send(piece);
        let staged = self.staged.0.len();
        while self.held.len() > HELD_PIECES && self.held[0].number < staged {
            *self.held[0].bytes.lock() = None;
            self.held.pop_front();
        }
    }

    /// Blocks until all pieces are hashed. Fails if a piece is no longer on the disk as it was written.
    pub fn finish(self) -> io::Result<Sha256Digest> {
        let hash = self.thread.map_or(Ok(self.hash), |Thread { queue, handle }| {
            drop(queue);
            handle.join().expect("hashing does not panic")
        })?;
        let mut digest = Sha256Digest([0; 32]);
        digest.0.copy_from_slice(hash.finish().as_ref());
        Ok(digest)
    }

    /// `None` if the process can have no more threads.
    fn spawn(&self, first: u32) -> Option<Thread> {
        let cursor = self.staged.0.backlog().cursor(first);
        let (queue, pieces) = sync_channel(TRAILING_PIECES);
        let (hash, staged) = (self.hash.clone(), Arc::downgrade(&self.staged));
        let thread = std::thread::Builder::new().name("file digest".into());
        Some(Thread { queue, handle: thread.spawn(move || hash_all(hash, &pieces, &staged, &cursor)).ok()? })
    }
}

fn hash_all(
    mut hash: Context,
    pieces: &Receiver<Arc<Piece>>,
    staged: &Weak<StagedPieces>,
    cursor: &Cursor,
) -> io::Result<Context> {
    for piece in pieces {
        let held = piece.bytes.lock().take();
        let read_back = || staged.upgrade().ok_or(io::ErrorKind::Interrupted)?.read(&piece);
        hash.update(&held.map_or_else(read_back, Ok)?);
        cursor.move_to(piece.number + 1);
    }
    Ok(hash)
}

impl StagedPieces {
    /// Verifies the piece, because the signed index must name the digest of the same bytes that its table describes.
    fn read(&self, piece: &Piece) -> io::Result<Bytes> {
        let changed = || io::Error::other("a downloaded piece of a file has changed on disk");
        let staged = self.0.chunk(piece.number).filter(|(chunk, _)| chunk.bytes() >= piece.length as u64);
        let (chunk, place) = staged.ok_or_else(changed)?;
        let mut buffer = Buffer::new(chunk.bytes() as usize);
        if chunk.codec == Codec::Zero {
            buffer.fill(0);
        } else {
            place.read_exact_at(&mut buffer, place.offset)?;
            if blake3::hash(&buffer).as_bytes() != &chunk.hash.0 {
                return Err(changed());
            }
        }
        Ok(buffer.freeze().slice(..piece.length))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use d7y_store::{Store, StoreOptions};
    use d7y_types::{BLOCK_BYTES, FileRef, FileVersion};

    use super::*;
    use crate::pipeline::{FilePieces, Workers};

    const PIECE_BYTES: usize = 256 << 10;

    /// Every third piece consists of zeros.
    fn content(length: usize) -> Bytes {
        let pieces = (0..length.div_ceil(PIECE_BYTES)).map(|n| vec![(n * (n % 3)) as u8; PIECE_BYTES]);
        Bytes::from(pieces.collect::<Vec<_>>().concat()).slice(..length)
    }

    /// Stages all of the content while the thread hashes nothing, then calls `meanwhile`, and returns the digest.
    fn trailing_digest(content: &Bytes, meanwhile: impl FnOnce(&Staging)) -> io::Result<Sha256Digest> {
        let (directory, runtime) = (tempfile::tempdir()?, tokio::runtime::Runtime::new()?);
        let _runtime = runtime.enter();
        let options =
            StoreOptions { directory: directory.path().into(), limit_bytes: 1 << 30, devices: true };
        let store = Arc::new(Store::open(options).unwrap());
        let staging =
            store.stage(FileRef::new("https://files.example/a".to_owned(), FileVersion::default())).unwrap();
        let mut digest = FileDigest::new(staging.clone());
        let gate = Arc::new(Piece { number: 0, length: 0, bytes: Mutex::new(Some(Bytes::new())) });
        let closed = gate.bytes.lock();
        let mut pieces = Vec::new();
        for (offset, piece) in (0..).step_by(PIECE_BYTES).zip(content.chunks(PIECE_BYTES)) {
            digest.update(content.slice_ref(piece));
            if let Some(thread) = &digest.thread {
                thread.queue.send(gate.clone()).unwrap();
                pieces.extend(digest.held.back().cloned());
            }
            let mut padded = piece.to_vec();
            padded.resize(piece.len().next_multiple_of(BLOCK_BYTES as usize), 0);
            let mut writes = FilePieces::new(
                store.clone(),
                staging.clone(),
                offset,
                &Workers::new(Default::default()),
                drop,
            );
            writes.push(padded.into()).and_then(|()| writes.flush()).unwrap();
        }
        assert_eq!(digest.thread.is_some(), content.len() > INLINE_BYTES);
        assert!(pieces.iter().filter(|piece| piece.bytes.lock().is_some()).count() <= HELD_PIECES);
        meanwhile(&staging);
        drop(closed);
        digest.finish()
    }

    #[test]
    fn digest_is_the_same_inline_from_memory_and_from_disk() {
        for length in [0, 1, INLINE_BYTES, INLINE_BYTES + 700_001, 3 * INLINE_BYTES + 1] {
            let content = content(length);
            let digest = trailing_digest(&content, |_| ()).unwrap();
            assert_eq!(digest.0, ring::digest::digest(&SHA256, &content).as_ref());
        }
    }

    #[test]
    fn digest_fails_if_a_piece_changes_before_it_is_read_back() {
        let content = content(3 * INLINE_BYTES);
        let overwrite = |staging: &Staging| {
            let (_, place) = staging.chunk(20).unwrap();
            place.file.write_all_at(b"other", place.offset).unwrap();
        };
        trailing_digest(&content, overwrite).unwrap_err();
        trailing_digest(&content, |staging| staging.truncate(20).unwrap()).unwrap_err();
    }
}
