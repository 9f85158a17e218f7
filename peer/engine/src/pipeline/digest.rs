//! The SHA-256 of a whole file. It is the slowest stage and cannot be split, so a large file has a thread that does nothing else.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use d7y_types::Sha256Digest;
use ring::digest::{Context, SHA256};

/// The caller hashes this many bytes itself: a small file is not worth a thread.
const INLINE_BYTES: usize = 4 << 20;
/// The download waits when it is this many pieces ahead of the thread. A piece has at most 1 MiB.
const QUEUED_PIECES: usize = 6;

pub struct FileDigest {
    /// The state until the thread takes over.
    hash: Context,
    inline_bytes: usize,
    thread: Option<Thread>,
}

/// It ends when the queue is dropped.
struct Thread {
    queue: SyncSender<Bytes>,
    handle: JoinHandle<Context>,
}

impl FileDigest {
    pub fn new() -> Self {
        Self { hash: Context::new(&SHA256), inline_bytes: 0, thread: None }
    }

    /// Adds the next piece. Blocks while the thread is [`QUEUED_PIECES`] behind.
    pub fn update(&mut self, piece: Bytes) {
        if self.thread.is_none() && self.inline_bytes >= INLINE_BYTES {
            self.thread = self.spawn();
        }
        let Some(thread) = &self.thread else {
            self.inline_bytes = self.inline_bytes.saturating_add(piece.len());
            return self.hash.update(&piece);
        };
        thread.queue.send(piece).expect("hashing does not panic");
    }

    /// Blocks until all pieces are hashed.
    pub fn finish(self) -> Sha256Digest {
        let hash = self.thread.map_or(self.hash, |Thread { queue, handle }| {
            drop(queue);
            handle.join().expect("hashing does not panic")
        });
        let mut digest = Sha256Digest([0; 32]);
        digest.0.copy_from_slice(hash.finish().as_ref());
        digest
    }

    /// `None` if the process can have no more threads.
    fn spawn(&self) -> Option<Thread> {
        let ((queue, pieces), mut hash) = (sync_channel::<Bytes>(QUEUED_PIECES), self.hash.clone());
        let hash_all = move || {
            pieces.iter().for_each(|piece| hash.update(&piece));
            hash
        };
        let thread = std::thread::Builder::new().name("file digest".into());
        Some(Thread { queue, handle: thread.spawn(hash_all).ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_the_same_with_and_without_the_thread() {
        for length in [0, 1, INLINE_BYTES, INLINE_BYTES + 700_001, 3 * INLINE_BYTES + 1] {
            let content = Bytes::from_iter((0..length).map(|at| (at % 251) as u8));
            let mut digest = FileDigest::new();
            content.chunks(256 << 10).for_each(|piece| digest.update(content.slice_ref(piece)));
            assert_eq!(digest.thread.is_some(), length > INLINE_BYTES);
            assert_eq!(digest.finish().0, ring::digest::digest(&SHA256, &content).as_ref());
        }
    }
}
