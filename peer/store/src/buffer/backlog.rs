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
use crate::form::Forms;
use crate::room::Kept;

/// A shorter piece would waste too much of a pooled buffer.
const POOLED_FROM_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub struct Backlog {
    pub(crate) buffer: Arc<WriteBuffer>,
    key: Key,
    target: Arc<WriteTarget>,
    /// The number of pieces that were ever offered while the disk was behind. Without any, reads do not take the buffer's lock.
    offered: AtomicU32,
    uncaches: AtomicBool,
}

/// The position of a reader that takes the staged pieces in order. Later pieces are not discarded while it exists.
#[derive(Debug)]
pub struct Cursor {
    backlog: Arc<Backlog>,
    id: u64,
    next: AtomicU32,
}

/// A program's wait for a later piece. The download gets more of the buffer while it exists.
#[derive(Debug)]
pub struct WaitingReader(Arc<Backlog>);

impl Backlog {
    pub(crate) fn new(buffer: &Arc<WriteBuffer>) -> Arc<Self> {
        let (target, offered, uncaches) = Default::default();
        Arc::new(Self { buffer: buffer.clone(), key: buffer.new_key(), target, offered, uncaches })
    }

    /// Of a task that is never buffered, because it has no file on the disk.
    pub(crate) fn none() -> Arc<Self> {
        static NONE: LazyLock<Arc<Backlog>> = LazyLock::new(|| Backlog::new(&Arc::default()));
        NONE.clone()
    }

    /// From now on all pieces go to the page cache at once, because a caller needs them in the file.
    pub fn bypass(&self) {
        self.target.bypasses.store(true, Ordering::Relaxed);
    }

    /// The verified bytes of a chunk that waits for the disk. The caller reads them, so the chunk may be discarded afterwards.
    pub fn read(&self, number: u32) -> Option<Bytes> {
        let data = self.look(|task| task.piece(number)?.data.clone())?;
        self.note_read(number..number + 1);
        Some(data)
    }

    /// Notes that the readers have had these pieces.
    pub fn note_read(&self, numbers: Range<u32>) {
        if self.has_buffered() {
            self.buffer.change(|state| state.pieces.note_read(self.key, numbers, now()));
        }
    }

    /// Notes that a command writes its own copy of the task now. The store's copy would take half of a shared disk from it.
    pub fn note_saved(&self) {
        self.change(|state, key| state.note_saved(key, now()));
    }

    /// Keeps a verified copy of a stored piece in memory, for [`Self::send_copy`].
    pub fn add_copy(&self, number: u32, verified: &[u8]) {
        let data = copy_of(verified);
        self.change(|state, key| state.copies.add((key, number), data, now()));
    }

    pub fn send_copy(&self, number: u32) -> Option<Bytes> {
        self.buffer.rules.lock().copies.send((self.key, number))
    }

    pub fn has_data(&self, number: u32) -> bool {
        self.look(|task| task.piece(number)?.data.as_ref().map(drop)).is_some()
    }

    pub fn has_frame(&self, number: u32) -> bool {
        matches!(self.place(number), Place::Memory(_))
    }

    /// True while no piece of the task waits in memory.
    pub fn is_empty(&self) -> bool {
        self.look(|task| Some(task.is_empty())).unwrap_or(true)
    }

    /// Grows with each piece that arrives while the disk is behind.
    pub fn arrivals(&self) -> u32 {
        self.offered.load(Ordering::Acquire)
    }

    /// False for a buffered piece that children should not be told of.
    pub fn may_announce(&self, number: u32) -> bool {
        !self.has_frame(number) || !self.offered_in(number..number + 1).is_empty()
    }

    /// True when some piece was discarded, and is not written yet.
    pub fn has_discarded(&self) -> bool {
        self.look(|task| Some(task.has_discarded())).unwrap_or(false)
    }

    /// The pieces that were discarded since the last call. `None` if children need no new map.
    pub fn take_changes(&self) -> Option<Vec<u32>> {
        self.look(|task| task.changes.as_ref().map(drop))?;
        self.change(|state, key| state.pieces.add_task(key).changes.take())
    }

    /// Whether a download in order may take another piece now.
    pub fn has_room(&self) -> bool {
        self.has_room_after(0)
    }

    /// The same while this many bytes of earlier pieces are still being verified.
    pub(crate) fn has_room_after(&self, coming_bytes: u64) -> bool {
        !self.has_buffered() || self.buffer.read(|state| state.has_room(self.key, coming_bytes, now()))
    }

    /// Waits until [`Self::has_room`].
    pub async fn room(&self) {
        while !self.has_room() {
            let _ = timeout(TRICKLE / 4, self.buffer.wait_until(|state| state.has_room(self.key, 0, now())))
                .await;
        }
    }

    /// Waits until each buffered piece of the task is written or discarded.
    pub async fn drained(&self) {
        self.buffer.wait_until(|state| state.pieces.task(self.key).is_none_or(BufferedTask::is_empty)).await;
    }

    pub fn reader_waits(self: &Arc<Self>) -> WaitingReader {
        self.change(|state, key| state.pieces.add_task(key).waiting_readers += 1);
        WaitingReader(self.clone())
    }

    pub fn cursor(self: &Arc<Self>, next: u32) -> Cursor {
        let cursor = Cursor { backlog: self.clone(), id: self.buffer.new_key(), next: next.into() };
        cursor.move_to(next);
        cursor
    }

    /// Takes a copy of a chunk if the disk is behind. False if the caller is to write it. A staging area passes no `layer`.
    pub(crate) fn offer(&self, number: u32, forms: Forms<'_>, layer: Option<&Arc<Kept>>) -> bool {
        if self.target.bypasses.load(Ordering::Relaxed)
            || !self.buffer.read(|state| state.wants_pieces(now()))
        {
            return false;
        }
        let (piece, may_discard) = (piece_of(forms.frame, forms.data), forms.may_discard);
        let layer = layer.map(|kept| kept.clone() as Arc<dyn StoredBytes>);
        self.buffer.targets.lock().entry(self.key).or_insert_with(|| self.target.clone());
        self.offered.fetch_add(1, Ordering::AcqRel);
        self.change(|state, key| state.offer(OfferedPiece { key, number, piece, may_discard, layer }, now()))
    }

    pub fn place(&self, number: u32) -> Place {
        self.look(|task| Some(task.place(number))).unwrap_or(Place::File)
    }

    /// The numbers of the buffered frames that children are told of.
    pub(crate) fn offered_in(&self, numbers: Range<u32>) -> Vec<u32> {
        let offered = || self.buffer.read(|state| state.pieces.offered(self.key, numbers));
        self.has_buffered().then(offered).unwrap_or_default()
    }

    /// Notes that a piece was written past the buffer.
    pub(crate) fn note_replaced(&self, number: u32) {
        if self.has_discarded() {
            self.change(|state, key| state.pieces.note_replaced(key, number));
        }
    }

    /// Notes a write to the page cache.
    pub(crate) fn wrote(&self, file: &Arc<File>, offset: u64, bytes: usize) {
        let (file, uncaches) = (Arc::downgrade(file), self.uncaches.load(Ordering::Relaxed));
        let range = offset..offset + bytes as u64;
        self.buffer.note_dirty(DirtyRange { file, range, uncaches });
    }

    /// From now on pages are freed once they have reached the disk.
    pub(crate) fn uncache(&self) {
        self.uncaches.store(true, Ordering::Relaxed);
    }

    /// No buffered piece of the task is written while the result exists.
    pub(crate) fn pause(&self) -> ReentrantMutexGuard<'_, ()> {
        self.target.writing.lock()
    }

    /// Forgets all pieces from this one on. The caller holds [`Self::pause`].
    pub(crate) fn cut(&self, first: u32) {
        if self.has_buffered() {
            self.buffer.change(|state| state.pieces.cut(self.key, first, now()));
        }
    }

    pub(crate) fn write_to(&self, destination: Weak<dyn PieceFiles>) {
        *self.target.destination.lock() = Some(destination);
    }

    /// Makes the first `confirmed` staged pieces those of a layer. The caller holds [`Self::pause`].
    pub(crate) fn commit(&self, confirmed: u32, kept: &Arc<Kept>) {
        self.change(|state, key| {
            state.pieces.add_task(key);
            state.pieces.cut(key, confirmed, now());
            state.pieces.commit(key, kept.clone());
        });
    }

    fn has_buffered(&self) -> bool {
        self.arrivals() > 0
    }

    fn look<T>(&self, look: impl FnOnce(&BufferedTask) -> Option<T>) -> Option<T> {
        self.has_buffered().then(|| self.buffer.read(|state| look(state.pieces.task(self.key)?)))?
    }

    fn change<T>(&self, change: impl FnOnce(&mut Rules, Key) -> T) -> T {
        self.buffer.change(|state| change(state, self.key))
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.change(|state, key| state.pieces.remove_task(key));
        self.buffer.targets.lock().remove(&self.key);
    }
}

impl Cursor {
    /// It never moves back.
    pub fn move_to(&self, next: u32) {
        self.set(Some(self.next.fetch_max(next, Ordering::Relaxed).max(next)));
    }

    fn set(&self, next: Option<u32>) {
        self.backlog.change(|state, key| {
            state.pieces.add_task(key);
            state.pieces.set_cursor(key, self.id, next);
        });
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.set(None);
    }
}

impl Drop for WaitingReader {
    fn drop(&mut self) {
        self.0.change(|state, key| state.pieces.add_task(key).waiting_readers -= 1);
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

/// Copies the forms. An uncompressed frame shares the memory of its data.
fn piece_of(frame: Option<&[u8]>, data: Option<&[u8]>) -> Piece {
    let copy = data.map(copy_of);
    let is_same = frame.zip(data).is_some_and(|(frame, data)| std::ptr::eq(frame, data) || frame == data);
    Piece { frame: if is_same { copy.clone() } else { frame.map(copy_of) }, data: copy }
}

/// A full buffer discards one piece for each that it takes, so the pool spares the long pieces of files their page faults.
fn copy_of(bytes: &[u8]) -> Bytes {
    if bytes.len() < POOLED_FROM_BYTES {
        return Bytes::copy_from_slice(bytes);
    }
    let mut copy = Buffer::tight(bytes.len());
    copy.copy_from_slice(bytes);
    copy.freeze()
}
