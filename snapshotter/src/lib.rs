//! containerd's remote snapshotter: who an image is, what is mounted, and the reads of what is not there yet.
//!
//! A call of containerd's enters at [`service`], becomes an operation of the [`Snapshotter`], and ends as a row of
//! [`meta`], durable before the reply, and as mounts. A Prepare of an image's layer asks [`resolve`] whose it is
//! and the peer whether it can supply it; nothing is downloaded for it. A Prepare of a container mounts the chain
//! through [`layers`]; from then on the kernel's reads of what is missing come in over FUSE and wait for the peer.
//!
//! All bytes come through the peer's local socket: the snapshotter never touches the network.

mod access;
mod announce;
pub mod blobs;
mod claims;
mod cold_starts;
pub mod config;
mod content_disk;
mod daemon;
mod denied;
mod differ;
mod error;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod guest_mounts;
mod id_maps;
mod image_layers;
mod image_service;
pub mod images;
mod init_layer;
mod keys;
pub mod layers;
pub mod left;
mod lost;
pub mod meta;
mod metrics;
mod models;
mod overlay;
mod place;
pub mod pods;
mod prepare;
mod program;
mod promote;
mod pulls;
pub mod resolve;
pub mod service;
mod snapshotter;
mod sockets;
mod sources;
mod start;
mod starts;
mod status;
mod strangers;
mod trace;
mod unpack;
mod upper;
mod usage;
mod vm;
pub mod volumes;
mod warm;
pub mod why;

pub use config::Config;
pub use daemon::DAEMON;
pub use error::SnapshotError;
pub use metrics::described as described_metrics;
pub use program::main;
pub use snapshotter::Snapshotter;
pub use start::start;
