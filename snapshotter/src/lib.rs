//! containerd's remote snapshotter, which mounts images lazily. All their bytes come through the peer's local socket.
//!
//! containerd's calls enter at `service`. A folder uses only those below it in this table, and has one owner with private state.
//!
//! | Folder | Owner | Job |
//! |---|---|---|
//! | `start` | | Takes over from an earlier snapshotter, and makes the owners. |
//! | `pods` | `ImageService` | Answers the kubelet's calls for images. |
//! | `pull` | `Puller` | Decides whether a layer is lazy. |
//! | `container` | `Containers` | Mounts an image for a container. |
//! | [`report`] | `Reporter` | Shows starts and images. |
//! | [`volumes`] | `Publisher` | Mounts models for pods. |
//! | `prefetch` | `Prefetcher` | Records and uses access traces. |
//! | [`images`] | `Images` | Completes images, and cleans up after them. |
//! | `containerd` | `Differ` | Writes containerd's content store. |
//! | `vm` | `Guests` | Makes the mounts of virtual machines. |
//! | `snapshots` | `Snapshots` | Makes snapshots' directories and overlays. |
//! | [`layers`] | `Layers` | Mounts layers, and answers their reads. |
//! | [`resolve`] | `Resolver` | Reads containerd's content store. |
//! | [`meta`] | `Store` | Stores the snapshots' metadata before each reply. |
//!
//! # A pull and a start
//!
//! `service.rs` passes each Prepare to `pull` or `container`.
//!
//! 1. On Kubernetes, the kubelet's pull enters `pods`, which passes it to containerd and can delay the answer.
//! 2. For a layer, `pull` has `resolve` find its image, announces that to the peer, and waits for some data. `meta` stores the
//!    snapshot.
//! 3. `images` has the peer keep and complete the layer, and gives its blob to containerd. It tells the peer of each added or removed
//!    layer, and the peer reports stalled layers and a lack of space.
//! 4. For a container, `container` verifies the layers' diff IDs, has `layers` mount them, and checks access to a private image.
//!    `snapshots` makes the overlay. If the layers are not ready soon, Prepare returns a placeholder, and Mounts does this.
//! 5. `prefetch` records or replays the access trace. `layers` keeps the timeline, which `report` shows for `d7y why`.
//!
//! The snapshotter rewrites the index's file metadata, so the kernel parses only what this node produced. It also corrects directories
//! and whiteouts that overlayfs would show wrongly, so images with different lower layers mount such a layer separately.

pub mod agent;
pub mod config;
mod container;
mod containerd;
mod daemon;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod images;
mod keys;
pub mod layers;
pub mod meta;
mod metrics;
mod parts;
mod place;
mod pods;
mod prefetch;
mod program;
mod pull;
pub mod report;
pub mod resolve;
mod service;
mod snapshots;
mod start;
mod status;
mod vm;
pub mod volumes;

pub use config::Config;
pub use containerd::blob_links::BlobLinks;
pub use daemon::DAEMON;
pub use error::SnapshotError;
pub use metrics::described as described_metrics;
pub use program::main;
pub use start::start;
