//! [`Backlog`]: one task's part of the write buffer. A staging area passes it on to its layer.

use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_chassis::clock::now;
use d7y_peer_core::policy::TRICKLE;
use d7y_peer_core::{BufferedTask, Key, OfferedPiece, Piece, Place, StoredBytes};
use parking_lot::ReentrantMutexGuard;
use tokio::time::timeout;

use super::flush::DirtyRange;
use super::state::{PieceFiles, Rules, WriteBuffer, WriteTarget};
use crate::room::Kept;
use crate::verify::decompress;

/// A shorter piece would waste too much of a pooled buffer.
const POOLED_FROM_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Backlog {
    pub buffer: Arc<WriteBuffer>,
    pub(super) key: Key,
    target: Arc<WriteTarget>,
    /// The number of pieces that were ever offered while the disk was behind. Without any, reads do not take the buffer's lock.
    offered: AtomicU32,
    uncaches: AtomicBool,
}

impl Backlog {
    pub fn new(buffer: &Arc<WriteBuffer>) -> Arc<Self> {
        let (target, offered, uncaches) = Default::default();
        Arc::new(Self { buffer: buffer.clone(), key: buffer.new_key(), target, offered, uncaches })
    }

    /// Of a task that is never buffered, because it has no file on the disk.
    pub fn none() -> Arc<Self> {
        static NONE: LazyLock<Arc<Backlog>> = LazyLock::new(|| Backlog::new(&Arc::default()));
        NONE.clone()
    }

    /// From now on all pieces go to the page cache at once, because a caller needs them in the file.
    pub fn bypass(&self) {
        self.target.bypasses.store(true, Ordering::Relaxed);
    }

    /// Notes that the readers have had a piece.
    pub fn note_read(&self, number: u32) {
        if self.has_buffered() {
            self.buffer.change(|state| state.pieces.note_read(self.key, number..number + 1, now()));
        }
    }

    /// Grows with each piece that arrives while the disk is behind.
    pub fn arrivals(&self) -> u32 {
        self.offered.load(Ordering::Acquire)
    }

    /// Whether a download in order may take another piece, while `coming_bytes` of earlier ones are still being verified.
    pub fn has_room_after(&self, coming_bytes: u64) -> bool {
        !self.has_buffered() || self.buffer.read(|state| state.has_room(self.key, coming_bytes, now()))
    }

    /// Waits until a download in order may take another piece.
    pub async fn room(&self) {
        while !self.has_room_after(0) {
            let _ = timeout(TRICKLE / 4, self.buffer.wait_until(|state| state.has_room(self.key, 0, now())))
                .await;
        }
    }

    pub fn passes_start_through(&self) -> bool {
        self.buffer.read(|state| state.passes_start_through(now()))
    }

    pub fn overflows(&self) -> bool {
        self.has_buffered() && self.buffer.read(|state| state.overflows(self.key, now()))
    }

    /// Takes a chunk if the disk is behind. False if the caller is to write it. A staging area passes no `layer`.
    pub fn offer(
        &self,
        number: u32,
        piece: impl FnOnce() -> Piece,
        may_discard: bool,
        task: Option<&Arc<Kept>>,
    ) -> bool {
        if self.target.bypasses.load(Ordering::Relaxed)
            || !self.buffer.read(|state| state.wants_pieces(now()))
        {
            return false;
        }
        let piece = piece();
        let task = task.map(|kept| kept.clone() as Arc<dyn StoredBytes>);
        self.buffer.targets.lock().entry(self.key).or_insert_with(|| self.target.clone());
        self.offered.fetch_add(1, Ordering::AcqRel);
        self.change(|state, key| {
            state.offer(OfferedPiece { key, number, piece, may_discard, layer: task }, now())
        })
    }

    pub fn place(&self, number: u32) -> Place {
        self.look(|task| Some(task.place(number))).unwrap_or(Place::File)
    }

    /// The numbers of the buffered frames that children are told of.
    pub fn offered_in(&self, numbers: Range<u32>) -> Vec<u32> {
        let offered = || self.buffer.read(|state| state.pieces.offered(self.key, numbers));
        self.has_buffered().then(offered).unwrap_or_default()
    }

    /// Notes that a piece was written past the buffer.
    pub fn note_replaced(&self, number: u32) {
        if self.look(|task| Some(task.has_discarded())) == Some(true) {
            self.change(|state, key| state.pieces.note_replaced(key, number));
        }
    }

    /// Notes a write to the page cache.
    pub fn wrote(&self, file: &Arc<File>, offset: u64, bytes: usize) {
        let (file, uncaches) = (Arc::downgrade(file), self.uncaches.load(Ordering::Relaxed));
        let range = offset..offset + bytes as u64;
        self.buffer.note_dirty(DirtyRange { file, range, uncaches });
    }

    /// From now on pages are freed once they have reached the disk.
    pub fn uncache(&self) {
        self.uncaches.store(true, Ordering::Relaxed);
    }

    /// No buffered piece of the task is written while the result exists.
    pub fn pause(&self) -> ReentrantMutexGuard<'_, ()> {
        self.target.writing.lock()
    }

    /// Forgets all pieces from this one on. The caller holds [`Self::pause`].
    pub fn cut(&self, first: u32) {
        if self.has_buffered() {
            self.buffer.change(|state| state.pieces.cut(self.key, first, now()));
        }
    }

    pub fn write_to(&self, destination: Weak<dyn PieceFiles>) {
        *self.target.destination.lock() = Some(destination);
    }

    /// Makes the first `confirmed` staged pieces those of a layer. The caller holds [`Self::pause`].
    pub fn commit(&self, confirmed: u32, kept: &Arc<Kept>) {
        self.change(|state, key| {
            state.pieces.cut(key, confirmed, now());
            state.pieces.commit(key, kept.clone());
        });
    }

    pub(super) fn has_buffered(&self) -> bool {
        self.arrivals() > 0
    }

    pub fn look<T>(&self, look: impl FnOnce(&BufferedTask) -> Option<T>) -> Option<T> {
        self.has_buffered().then(|| self.buffer.read(|state| look(state.pieces.task(self.key)?)))?
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Rules, Key) -> T) -> T {
        self.buffer.change(|state| change(state, self.key))
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.change(|state, key| state.pieces.remove_task(key));
        self.buffer.targets.lock().remove(&self.key);
    }
}

impl StoredBytes for Kept {
    fn add(&self, bytes: u64) {
        Self::add(self, bytes);
    }

    fn subtract(&self, bytes: u64) {
        Self::subtract(self, bytes);
    }
}

/// The piece with its forms as they are written. `None` if it does not decompress.
pub(crate) fn expand(piece: &Piece) -> Option<Piece> {
    let Some((bytes, frame)) = piece.raw_bytes.zip(piece.frame.as_ref()) else {
        return Some(piece.clone());
    };
    let raw = Some(decompress(frame, bytes as usize).ok()?.freeze());
    Some(Piece { data: piece.data.as_ref().and(raw.clone()), frame: raw, ..Piece::default() })
}

/// Copies the forms. An uncompressed frame shares the memory of its data.
pub(crate) fn piece_of(frame: Option<&[u8]>, data: Option<&[u8]>) -> Piece {
    let copy = data.map(copy_of);
    let is_same = frame.zip(data).is_some_and(|(frame, data)| std::ptr::eq(frame, data) || frame == data);
    Piece { frame: if is_same { copy.clone() } else { frame.map(copy_of) }, data: copy, ..Piece::default() }
}

/// A full buffer discards one piece for each that it takes, so the pool spares the long pieces of files their page faults.
pub(super) fn copy_of(bytes: &[u8]) -> Bytes {
    if bytes.len() < POOLED_FROM_BYTES {
        return Bytes::copy_from_slice(bytes);
    }
    let mut copy = Buffer::tight(bytes.len());
    copy.copy_from_slice(bytes);
    copy.freeze()
}
