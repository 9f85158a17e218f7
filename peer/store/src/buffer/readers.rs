//! The readers of a [`Staging`] area, which decide when its buffered pieces may be discarded.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use super::Backlog;
use crate::reference::in_memory;
use crate::staging::Staging;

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

impl Staging {
    pub fn note_read(&self, number: u32) {
        self.backlog.note_read(number);
    }

    pub fn reader_waits(&self) -> WaitingReader {
        self.backlog.change(|rules, key| rules.pieces.add_task(key).waiting_readers += 1);
        WaitingReader(self.backlog.clone())
    }

    pub fn cursor(&self, next: u32) -> Cursor {
        let cursor =
            Cursor { backlog: self.backlog.clone(), id: self.backlog.buffer.new_key(), next: next.into() };
        cursor.move_to(next);
        cursor
    }

    /// A function that returns [`crate::FrameLocation::in_memory`] just before a piece is sent, and moves the cursor past it. With `is_read`, the piece then counts as read.
    pub fn send_later(
        &self,
        number: u32,
        cursor: Option<Arc<Cursor>>,
        is_read: bool,
    ) -> impl Fn() -> io::Result<Option<Bytes>> + use<> {
        let backlog = self.backlog.clone();
        move || {
            let place = backlog.place(number);
            if is_read {
                backlog.note_read(number);
            }
            cursor.iter().for_each(|cursor| cursor.move_to(number + 1));
            in_memory(&place)
        }
    }
}

impl Cursor {
    /// True once a piece of the file has arrived while the disk was behind.
    pub fn may_lose_pieces(&self) -> bool {
        self.backlog.has_buffered()
    }

    /// It never moves back.
    pub fn move_to(&self, next: u32) {
        self.set(Some(self.next.fetch_max(next, Ordering::Relaxed).max(next)));
    }

    fn set(&self, next: Option<u32>) {
        self.backlog.change(|rules, key| rules.pieces.set_cursor(key, self.id, next));
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.set(None);
    }
}

impl Drop for WaitingReader {
    fn drop(&mut self) {
        self.0.change(|rules, key| rules.pieces.add_task(key).waiting_readers -= 1);
    }
}
