//! `Store` keeps containerd's snapshot metadata, and makes each change durable before the reply.
//!
//! The rows live in one redb file and, all of them, in memory: reads never touch the disk. Each has a copy in a file of
//! its own, from which a damaged or older database is repaired when it is opened. Numeric ids are never used twice, so a
//! directory without a row is garbage, unless its number was never given out: then the database is not the one of its time
//! (`snapshots::unknown`).

mod copies;
mod error;
mod file;
mod filter;
pub(crate) mod format;
mod rows;
mod snapshot;
mod store;

pub use error::MetaError;
pub use filter::{FilterError, Filters};
pub use snapshot::{
    Chained, Kind, Labels, RemoteLayer, Snapshot, SnapshotId, Timestamp, Usage, as_mounted, mount_keys,
    visible,
};
pub use store::{Committing, NewSnapshot, Store, Updating};

#[cfg(test)]
mod tests;
