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
//! | [`traces`] | `Traces` | Records the order of a start's reads, and prefetches in that order. |
//! | [`open`] | `Opener` | Gets the index of a layer or file, from a parent or from its origin. |
//! | [`fetch`] | `Downloader` | Gets the missing chunks of content that has an index. |
//! | [`access`] | `Access` | Decides which peers, containers and users may have private content. |
//! | `content` | `OriginReads` | Reads each kind of content from its origin. |
//! | `pipeline` | `Workers` | Decodes, verifies and writes pieces. |
//! | [`cluster`] | `Cluster` | Queues the messages for the schedulers. |
//!
//! [`progress`] is the state of an opening, which `open`, `content` and `pipeline` write and the groups above them watch.
//! `content` and `pipeline` also report each piece that they store to the queue of the fetch loop.

pub mod access;
mod background;
pub mod cache;
pub mod clock;
pub mod cluster;
mod config;
mod content;
mod decoding;
mod engine;
pub mod failure;
pub mod fetch;
pub mod metrics;
pub mod open;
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

pub use config::{EngineConfig, EngineParts, PrivateContent};
pub use content::names::Asker;
pub use content::{blob_of, is_named_by_diff_id};
pub use engine::Engine;
