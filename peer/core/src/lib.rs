//! Everything that a peer decides: what it fetches next and from whom, whom it asks for a table, when it reads an origin. No I/O,
//! no clock, no randomness of its own: the peer feeds in what happens and carries out what comes out; a simulator does the same
//! for many peers at once.
//!
//! - [`Planner`]: which holder gives a piece that is wanted now.
//! - [`Links`]: which peers it keeps connections to, and whom it leaves alone.
//! - [`Opening`]: how a table is come by that is not here.
//! - [`Signs`]: the early word on whether a task can be had at all.
//! - [`Attempts`]: the patience of a preheat with a task that does not come.
//! - [`Relay`]: who gives a task to whom while it is still being read.
//! - [`BackToSource`]: who reads an origin again for pieces that no peer holds.
//! - [`Supplier`]: who reads the spans of a seekable layer.
//! - [`Detours`]: which reads of a mounted file go to its origin.
//! - [`policy`]: every wait, with its reason.

mod back_to_source;
mod bits;
mod bulk;
mod delivery;
mod detours;
mod hedge;
mod layer;
mod layers;
mod links;
mod opening;
mod owed;
mod parent;
mod plan;
mod planner;
pub mod policy;
mod preheat;
mod relay;
mod spans;
mod supply;
mod turn;

pub use back_to_source::{Act, BackToSource, End, Holders, Reason, act, is_alone};
pub use bits::Bits;
pub use delivery::{Await, Delivery, Stall};
pub use detours::{Detour, Detours, Miss};
pub use links::Links;
pub use opening::{Opening, Refusal, Sign, Step};
pub use owed::Unwanted;
pub use plan::{Parent, Plan, Refill};
pub use planner::supplied::{SpanAction, SpanRead};
pub use planner::{Limits, ParentId, Planner, Request};
pub use policy::Policy;
pub use preheat::{Attempts, Lack, Login, Standstill, is_preheat_over};
pub use relay::{Asker, Relay};
pub use spans::Supplier;
pub use supply::{Followers, Signs, Word};

use d7y_types::Sha256Digest;

/// A layer is known by the digest of its blob.
pub type LayerKey = Sha256Digest;
