//! What brings content to this node: origins, other peers, and what lies on its disk already.
//!
//! [`layers`] is the one way in. It carries out what the core decides: `content` reads an origin, `follow` another peer that
//! does, `fetch` brings single chunks, `back_to_source` sees to those that nobody holds, `dedup` and `recheck` to those that are
//! here. `cluster` is what is known of others and what they are to be told.

mod back_to_source;
pub mod bring;
pub mod clock;
pub mod cluster;
mod content;
mod decoding;
mod dedup;
pub mod deliver;
pub mod failure;
pub mod fetch;
pub mod follow;
mod grants;
pub mod haves;
pub mod images;
pub mod layers;
pub mod logins;
pub mod metrics;
mod names;
pub mod openings;
mod progress;
mod ranges;
pub mod rates;
pub mod reader;
mod recheck;
mod reporter;
mod reread;
pub mod seeds;
mod shared_blob;
mod shares;
mod shown;
mod slots;
mod small;
mod staged;
pub mod starts;
pub mod tally;
pub mod traces;
pub mod trust;
mod watch;
