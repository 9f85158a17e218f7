//! [`Backlog`]: one task's part of the write buffer. A staging area passes it on to its layer.

use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::ReentrantMutexGuard;
use tokio::time::timeout;

use super::pieces::{Key, Piece, PieceFiles, Place, TRICKLE, Task, WriteTarget};
use super::state::{BufferState, WriteBuffer};
use super::writeback::DirtyRange;
use crate::room::Kept;

#[derive(Debug)]
pub struct Backlog {
    buffer: Arc<WriteBuffer>,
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

/// The phase of the task whose piece is offered to the buffer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TaskPhase<'a> {
    Staged,
    /// With the layer's share of the store's limit.
    Committed(&'a Arc<Kept>),
}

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
            self.buffer.change(|state| state.pieces.note_read(self.key, numbers, Instant::now()));
        }
    }

    /// Notes that a command writes its own copy of the task now. The store's copy would take half of a shared disk from it.
    pub fn note_saved(&self) {
        self.change(|state, key| {
            let now = Instant::now();
            state.note_saving(now);
            state.pieces.add_task(key, &self.target).saved_at = Some(now);
        });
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
        self.change(|state, key| state.pieces.add_task(key, &self.target).changes.take())
    }

    /// Whether a download in order may take another piece now.
    pub fn has_room(&self) -> bool {
        self.has_room_after(0)
    }

    /// The same while this many bytes of earlier pieces are still being verified.
    pub(crate) fn has_room_after(&self, coming_bytes: u64) -> bool {
        !self.has_buffered() || self.buffer.read(|state| self.has_room_in(state, coming_bytes))
    }

    /// Waits until [`Self::has_room`].
    pub async fn room(&self) {
        while !self.has_room() {
            let _ = timeout(TRICKLE / 4, self.buffer.wait_until(|state| self.has_room_in(state, 0))).await;
        }
    }

    /// Waits until each buffered piece of the task is written or discarded.
    pub async fn drained(&self) {
        self.buffer.wait_until(|state| state.pieces.task(self.key).is_none_or(Task::is_empty)).await;
    }

    pub fn reader_waits(self: &Arc<Self>) -> WaitingReader {
        self.change(|state, key| state.pieces.add_task(key, &self.target).waiting_readers += 1);
        WaitingReader(self.clone())
    }

    pub fn cursor(self: &Arc<Self>, next: u32) -> Cursor {
        let cursor = Cursor { backlog: self.clone(), id: self.buffer.new_key(), next: next.into() };
        cursor.move_to(next);
        cursor
    }

    /// Takes a copy of a chunk if the disk is behind. False if the caller is to write it.
    pub(crate) fn offer(
        &self,
        number: u32,
        piece: impl FnOnce() -> Piece,
        may_discard: bool,
        phase: TaskPhase<'_>,
    ) -> bool {
        if self.target.bypasses.load(Ordering::Relaxed) || !self.buffer.read(BufferState::wants_pieces) {
            return false;
        }
        let piece = piece();
        self.offered.fetch_add(1, Ordering::AcqRel);
        self.change(|state, key| {
            let task = state.pieces.add_task(key, &self.target);
            task.offered_at = Some(Instant::now());
            let is_committed = task.is_committed();
            match phase {
                // A piece that is staged after the commit was not compared with the index.
                TaskPhase::Staged if is_committed => return false,
                TaskPhase::Staged => {}
                TaskPhase::Committed(kept) => state.pieces.commit(key, kept),
            }
            state.pieces.make_room(piece.bytes(), state.limit_bytes)
                && state.pieces.insert(key, number, piece, may_discard)
        })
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
        self.buffer.note_dirty(DirtyRange { file, range, uncaches, since: Instant::now() });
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
            self.buffer.change(|state| state.pieces.cut(self.key, first));
        }
    }

    pub(crate) fn write_to(&self, destination: Weak<dyn PieceFiles>) {
        *self.target.destination.lock() = Some(destination);
    }

    /// Makes the first `confirmed` staged pieces those of a layer. The caller holds [`Self::pause`].
    pub(crate) fn commit(&self, confirmed: u32, kept: &Arc<Kept>) {
        self.change(|state, key| {
            state.pieces.add_task(key, &self.target);
            state.pieces.cut(key, confirmed);
            state.pieces.commit(key, kept);
        });
    }

    fn has_buffered(&self) -> bool {
        self.arrivals() > 0
    }

    fn has_room_in(&self, state: &BufferState, coming_bytes: u64) -> bool {
        state.pieces.has_room(self.key, coming_bytes, state.limit_bytes, Instant::now())
    }

    fn look<T>(&self, look: impl FnOnce(&Task) -> Option<T>) -> Option<T> {
        self.has_buffered().then(|| self.buffer.read(|state| look(state.pieces.task(self.key)?)))?
    }

    fn change<T>(&self, change: impl FnOnce(&mut BufferState, Key) -> T) -> T {
        self.buffer.change(|state| change(state, self.key))
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.change(|state, key| state.pieces.remove_task(key));
    }
}

impl Cursor {
    /// It never moves back.
    pub fn move_to(&self, next: u32) {
        self.set(Some(self.next.fetch_max(next, Ordering::Relaxed).max(next)));
    }

    fn set(&self, next: Option<u32>) {
        self.backlog.change(|state, key| {
            state.pieces.add_task(key, &self.backlog.target);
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
        self.0.change(|state, key| state.pieces.add_task(key, &self.0.target).waiting_readers -= 1);
    }
}
