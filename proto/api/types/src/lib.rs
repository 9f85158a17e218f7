//! Ids, digests and ranges that every part of d7y shares. No I/O, no clock.
//!
//! [`Content`] names a layer ([`LayerRef`]) or a file ([`FileRef`]), and [`PackId`] a task with one chunk table. [`Lane`] is a request's urgency.

mod address;
mod budget;
mod content;
mod digest;
mod failure;
mod format;
mod hub;
mod lane;
mod layer;
mod mentions;
mod moment;
mod pack;
mod peer;
mod priority;
mod range;
pub mod rendezvous;
mod request;
pub mod volume;

pub use address::{AddressError, advertised, deserialize_address, is_address};
pub use budget::{BudgetDemand, EACH_REPOSITORY, Expense, Expenses, OriginBudget, PLAIN_DOWNLOADS};
pub use content::{Content, FileRef, FileVersion, TaskId};
pub use digest::{ChunkHash, DigestError, Sha256Digest};
pub use failure::{FailureCode, OpenFailure, chain};
pub use format::{Compression, Format, MediaTypeError};
pub use hub::is_commit;
pub use lane::Lane;
pub use layer::{LayerRef, REPOSITORY_TRACE, registry_host, repository_trace_key};
pub use mentions::Mentions;
pub use moment::Moment;
pub use pack::{PackId, TableHash};
pub use peer::{PeerId, PeerIdError, Role, is_zone_name};
pub use priority::Priority;
pub use range::{ByteRange, Span};
pub use request::{Caller, Ids, RequestId, SpanId};

/// The block size of every layer device and bootstrap (EROFS `blkszbits` 12), in bytes.
pub const BLOCK_BYTES: u64 = 4096;
