//! Writes to containerd's content store, and has containerd unpack blobs. [`crate::resolve`] reads from it.
//!
//! `Differ` uploads and unpacks a blob. `BlobLinks` stand in for the blobs of lazy layers, and `ContentDisk` checks the free space.

pub mod blob_links;
pub mod content_disk;
pub mod differ;
