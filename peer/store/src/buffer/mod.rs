//! Keeps a slow disk out of the way of readers and containers (`docs/adr/0063`).
//!
//! A verified piece is written to the page cache at once while the disk keeps up. [`Writeback`] sends those pages to the disk in short
//! steps, and knows when too many are waiting. From then on pieces wait in memory, in [`BufferedPieces`], where readers and uploads find them.
//! One thread of the [`WriteBuffer`] does both: it waits for a step, and then moves as many pieces to the page cache as the disk has taken.
//! Each layer or file uses the buffer through its [`Backlog`].

mod backlog;
mod pieces;
mod state;
mod writeback;

use d7y_types::Content;

pub(crate) use self::backlog::TaskPhase;
pub use self::backlog::{Backlog, Cursor, WaitingReader};
pub use self::pieces::Place;
pub(crate) use self::pieces::{Piece, PieceFiles};
pub use self::state::{DiskLag, DiskState, WriteBuffer};

/// A shorter file goes to the page cache at once. Programs need all of it before they go on, and it must not wait behind weights.
const LEAST_FILE_BYTES: u64 = 16 << 20;

/// `bytes` is the content's length, or as much of it as is known.
pub(crate) fn is_worth_buffering(content: &Content, bytes: u64) -> bool {
    !content.is_verbatim() || bytes > LEAST_FILE_BYTES
}
