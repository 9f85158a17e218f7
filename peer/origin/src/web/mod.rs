//! Files at HTTP origins.
//!
//! `FileClient` sends requests with the caller's `FileAccess`. `identity` derives the file's version from its `FileHead`.
//! `WebRead` streams that version, and `FileParts` reads ranges beside the download.

pub mod access;
pub mod client;
pub mod identity;
pub mod parts;
pub mod samples;
pub mod stream;
