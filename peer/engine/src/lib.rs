//! The engine, which brings content to this node: from origins, from other peers, and from its own disk.
//!
//! [`entry`] is the one way in. [`fetch`] is the loop around the core, which takes every decision. The rest carries them out: `content`
//! reads an origin, `follow` another peer that does, `back_to_source` runs the errands for pieces that nobody holds, `dedup` and
//! `recheck` find those that are here, and `cluster` has the words for the scheduler.

mod access;
mod answers;
mod back_to_source;
pub mod blocklist;
pub mod bring;
pub mod clock;
pub mod cluster;
pub mod completion;
mod content;
mod decoding;
mod dedup;
pub mod deliver;
pub mod entry;
pub mod failure;
pub mod fetch;
pub mod follow;
mod grants;
pub mod haves;
mod images;
mod import;
mod inherited;
mod inventory;
pub mod logins;
pub mod meter;
pub mod metrics;
mod names;
mod obtain;
pub mod openings;
mod pipeline;
pub mod priorities;
mod progress;
pub mod proofs;
pub mod rates;
pub mod reader;
mod recheck;
mod reporter;
mod requests;
mod reread;
pub mod seeds;
mod sequential;
mod shown;
mod slots;
mod small;
pub mod starts;
pub mod tally;
pub mod traces;
pub mod trust;
mod visibility;

#[cfg(test)]
mod testing;

pub use access::{Access, PrivateContent};
pub use content::{is_guarded, is_local, is_named_by_diff_id};
pub use pipeline::staged::may_be_staged;
