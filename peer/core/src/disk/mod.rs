//! Decisions while a disk is slower than the network (`docs/adr/0055`).
//!
//! `BufferRules` decides whether a verified piece goes to the page cache or waits in `BufferedPieces`. `Writeback` counts the pages that
//! the disk has not taken yet, and `DiskRate` estimates its speed. A seed spares its disk with `StoredCopies` and `ColdRanges`.

pub(crate) mod buffer;
pub(crate) mod buffered;
pub(crate) mod cold;
pub(crate) mod copies;
pub(crate) mod disk_waits;
mod rate;
pub(crate) mod writeback;
