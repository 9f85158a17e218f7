//! The engine, which brings content to this node from origins, from other peers and from its own disk.
//!
//! The daemon's endpoints translate a protocol and call one of the types in [`Engine`]; none of those returns the store or a staging
//! area. Only the daemon's maintenance tasks and preheats use the store beside the engine. `peer/core` decides which source to ask and
//! when, and the engine carries that out.
//!
//! Each folder has one owner type, which holds only the owners below it in this table:
//!
//! | Folder | Owner | Job |
//! |---|---|---|
//! | [`serve`] | `Uploads` | Answers other peers. |
//! | [`read`] | `Files` | Reads files and blobs for `d7y get`, mounts, the proxy, the gateways and the mirror. |
//! | [`cache`] | `Cache` | Lists, pins and removes stored content, and has the `Completer` of this node's images. |
//! | [`documents`] | `Documents` | Keeps and finds the manifests and configs of images, for a registry's outage. |
//! | [`traces`] | `Traces` | Records the order of a start's reads, and prefetches in that order. |
//! | [`index`] | `Opener` | Gets the index of a layer or file, from a parent or from its origin. |
//! | [`fetch`] | `Downloader` | Gets the missing chunks of content that has an index. |
//! | [`access`] | `Access` | Decides which peers, containers and users may have private content. |
//! | `origin` | `OriginReads` | Reads each kind of content from its origin. |
//! | `pipeline` | `Workers` | Decodes, verifies and writes pieces. |
//! | [`cluster`] | `Cluster` | Queues the messages for the schedulers. |
//!
//! [`progress`] is the state of an opening, which `index`, `origin` and `pipeline` write and the groups above them watch.
//! `origin` and `pipeline` also report each piece that they store to the queue of the fetch loop.
//!
//! # A container's read
//!
//! 1. overlayfs passes the read to the layer's mount. On a page cache miss, the kernel reads from the snapshotter through FUSE.
//! 2. If the chunks are not on disk, the snapshotter requests them from `peer/src/endpoints/local.rs`.
//! 3. `fetch/downloader` copies those that another layer on the node has.
//! 4. `fetch` requests the rest from the least busy peer, preferring nodes to seeds. It never waits for the scheduler or DNS, and asks
//!    another peer if one is slow.
//! 5. `pipeline` verifies and writes each chunk. If the disk is behind (`docs/adr/0055`) or the write fails, the container gets the
//!    data from memory.
//!
//! # `d7y get`
//!
//! 1. `peer/src/endpoints/get.rs` asks the origin for the file's version, with the caller's credentials.
//! 2. `read` starts the download, and the endpoint sends the command progress reports.
//! 3. `index` gets the file's index from a parent, or has `origin` read the origin. Piece hashes are signed as they arrive
//!    (`docs/adr/0009`), so that another peer can resume that download.
//! 4. `fetch` requests the missing pieces, and `pipeline` keeps each one that matches its hash.
//! 5. The command copies the pieces from the store, or reads ranges from the peer's memory if the disk is slow. If the caller gave a
//!    digest, it succeeds only when the whole file has matched.
//!
//! # A seed indexes a layer
//!
//! 1. `serve` gets a node's request.
//! 2. `index` joins or starts the layer's opening, and the core orders a read of the origin.
//! 3. `origin` streams the blob into the builder in `proto/image`.
//! 4. `pipeline` writes the chunks, and `serve` sends them to waiting nodes meanwhile.
//! 5. When the layer's digests have matched, `origin` commits the signed index, and `serve` sends it.

pub mod access;
pub mod bounded;
pub mod cache;
pub mod cluster;
mod config;
mod decoding;
pub mod documents;
mod engine;
pub mod failure;
pub mod fetch;
pub mod index;
pub mod metrics;
mod origin;
mod pipeline;
pub mod priorities;
pub mod progress;
pub mod rates;
pub mod read;
pub mod serve;
mod stored;
pub mod tally;
pub mod traces;
pub mod trust;

#[cfg(test)]
mod testing;

pub use config::{EngineConfig, EngineParts};
pub use d7y_chassis::clock;
pub use engine::Engine;
pub use origin::names::Asker;
pub use origin::{blob_of, is_named_by_diff_id};
