//! Writes to containerd's content store, and has containerd unpack blobs. [`crate::resolve`] reads from it.

pub mod blob_links;
pub mod content_disk;
pub mod differ;
