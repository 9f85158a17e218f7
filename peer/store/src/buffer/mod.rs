//! Keeps a slow disk out of the way of readers and containers (`docs/adr/0055`).
//!
//! The core's [`BufferRules`](d7y_peer_core::BufferRules) decide which pieces wait in memory, where readers and uploads find them. One thread
//! of the [`WriteBuffer`] sends written pages to the disk in short steps, and then moves as many pieces to the page cache as the disk has
//! taken. Each layer or file uses the buffer through its [`Backlog`]. Both types are private to this crate.

mod backlog;
mod disk;
mod flush;
mod readers;
mod state;
mod task;
#[cfg(feature = "testing")]
mod testing;

pub(crate) use d7y_peer_core::Piece;
use d7y_peer_core::policy::MAX_EXPRESS_FILE_BYTES;
pub use d7y_peer_core::{DiskLag, DiskState, Place};
use d7y_types::Content;

pub(crate) use self::backlog::{Backlog, expand, piece_of};
pub use self::readers::{Cursor, WaitingReader};
pub(crate) use self::state::{PieceFiles, WriteBuffer};

/// `bytes` is the content's length, or as much of it as is known.
pub(crate) fn is_worth_buffering(content: &Content, bytes: u64) -> bool {
    !content.is_verbatim() || bytes > MAX_EXPRESS_FILE_BYTES
}
