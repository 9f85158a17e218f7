//! The node's chunks on disk. [`Store`] has a [`StoredTask`] for each layer or file, and a [`Staging`] for each that has no index yet.
//!
//! ```text
//! <directory>/format                 version of this layout
//! <directory>/layers/<sha256 hex>/   one directory per layer, complete once it has this name
//!     index                          the signed layer index
//!     device                         sparse; uncompressed chunks, what the kernel reads
//!     device.bits                    which chunks of the device are valid, twice
//!     pack                           sparse; frames as they travel, what other peers read
//!     pack.bits                      which frames of the pack are valid, twice
//!     reference.json                 registry, repository and digests of the layer
//!     boot                           the boot that the bits are of
//!     device.claims, pack.claims     bits of earlier boots that are not confirmed yet; seldom there
//! <directory>/pins, kept             the preheated tasks that are pinned or kept, and until when
//! <directory>/segments/<16 hex>      whole files of at most 64 KiB, up to 1024 in each; there once such a file has come
//! <directory>/staging/               what has no index yet; emptied at start, but for files that are gone on with
//! ```
//!
//! A file or an uncompressed layer has neither pack nor bits of one: it lies on its device as it is, and its pieces travel so.
//!
//! A small file has no directory (`docs/adr/0020`). It is staged in memory, and appended to a segment once it is whole. At rest it is an
//! entry in a catalogue, of which [`Store::task`] and [`Store::tasks`] know nothing. [`Store::load`] reads its record, hashes the
//! piece, and makes a [`StoredTask`] of it whose device is a sealed file in memory: no descriptor of a segment leaves this crate. Segments
//! are evicted as a whole; what is pinned or was used is appended anew first.
//!
//! While the disk is behind, verified chunks wait in the write buffer. They can be read and uploaded from there, and have no bit yet.
//!
//! Order of writes: data, then the bit. The page cache keeps both over a kill of the process. After a crash of the
//! machine the bits may be ahead of the data, so the first open in a new boot sets them aside as unverified; a chunk counts
//! again once it is hashed ([`StoredTask::recheck`]), when a reader wants it or at its turn.
//! A disk may refuse what the page cache has taken: [`StoredTask::write_out`] tells.
//! One process owns a store; others may read `device` and `device.bits` of it, which change only from 0 to 1 as long as
//! the disk keeps what it was given. The kernel may have the device of a complete layer mounted (`docs/adr/0004`): what a
//! set bit vouches for is never punched or cut off again, nor written, except by [`Scrub`] with the bytes that should be
//! there, and a layer goes only as a whole, by its name.

mod access;
mod bitmap;
mod budget;
mod buffer;
mod catalogue;
mod chunks;
mod contents;
mod dedup;
mod disk;
mod error;
mod files;
mod form;
mod format;
mod health;
mod holds;
mod reference;
mod retained;
mod room;
mod scrub;
mod segment;
mod segments;
mod staging;
mod store;
mod summary;
mod table;
mod task;
mod uncached;
mod unverified;
mod verify;
mod version;
mod wall_clock;
mod written;

pub use access::Visibility;
pub use bitmap::Bitmap;
pub use budget::admit::{Destination, NoSpace};
pub use budget::fit::{Misfit, Room};
pub use budget::outlook::Tenure;
pub use budget::pins::{PinError, PreheatContent};
pub use budget::removal::{InUse, Removed};
pub use budget::reservations::Reservation;
pub use budget::{Budget, Usage};
pub use buffer::{Cursor, DiskLag, DiskState, Place, WaitingReader};
pub use contents::StoreOptions;
pub use error::StoreError;
pub use format::stored_format;
pub use holds::Hold;
pub use reference::FrameLocation;
pub use room::{RESERVE_BYTES, Shortage, file_system_bytes, free_bytes};
pub use scrub::{Scrub, Scrubbed};
pub use segment::MAX_SEGMENT_FILE_BYTES;
pub use staging::Staging;
pub use store::scratch::Scratch;
pub use store::small::Page;
pub use store::{Recovered, Store};
pub use summary::Summary;
pub use task::recheck::Recheck;
pub use task::{StoredTask, TaskPaths};
pub use verify::{Verified, VerifyError, decode_chunk, verified};
pub use wall_clock::MarkTime;
pub use written::Unwritten;
