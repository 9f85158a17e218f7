//! Every decision of a peer: [`Core::apply`] takes an [`Event`] and a moment, and gives [`Action`]s. No I/O, no clock, no randomness of
//! its own: the engine feeds in what happens and carries out what comes out; the simulator does the same for many peers at once.
//!
//! The parts of the core:
//!
//! - [`Planner`]: the holder that gives a piece which is wanted now.
//! - `import`: the pieces that this peer fetches from other zones for its own.
//! - `links`: the peers that it keeps connections to, and those that it leaves alone.
//! - `directory`, [`Seeds`]: the parents of a task and the reader of its origin, with a scheduler and without.
//! - [`Opening`]: the way to a table that is not here. [`Kind`] has the rules that depend on what is opened.
//! - `handover`: the moment at which the reader of an origin offers its lease to another peer.
//! - `back_to_source`: the peer that reads an origin again for pieces that no peer holds.
//! - [`Supplier`]: the peer that reads the spans of a seekable layer.
//! - [`policy`]: every wait, limit and factor, with its reason.
//!
//! Decisions about one request or job stand beside it, as pure, and belong to whoever serves that:
//!
//! - [`Silence`]: the time for which a followed parent may say nothing.
//! - [`Signs`]: the early word on whether a task can be had at all.
//! - [`Attempts`]: the patience of a preheat with a task that does not come.
//! - [`Relay`]: the line of those who follow a task while it is still being read.
//! - [`Delivery`], [`Detours`]: the parts of a download, and the reads of a mounted file, that go to the origin.
//! - [`Shedder`]: the files that are not begun under load.

mod action;
mod back_to_source;
mod background;
mod bits;
mod bulk;
mod by_parent;
mod completion;
mod crowd;
mod directory;
mod disk_waits;
mod event;
mod fallback;
mod handover;
mod hedge;
mod import;
mod kind;
mod link_speed;
mod links;
mod opening;
mod owed;
mod parent;
mod peer;
mod pieces;
mod plan;
mod planner;
pub mod policy;
mod preheat;
mod readers;
mod relay;
mod retries;
mod runs;
mod seeds;
mod shedding;
mod silence;
mod span_window;
mod spans;
mod streams;
mod supply;
mod tasks;
mod turn;
mod unheld;
mod upload_order;

pub use action::{Action, Charge, Errand, Fault, Order};
pub use bits::Bits;
pub use completion::Completion;
pub use disk_waits::{DiskBacklog, DiskWaits};
pub use event::{Arrival, Consent, Event, Headway, Layout, LinkEvent, SessionState, Stock, TaskEvent};
pub use fallback::{Await, Delivery, Detour, Detours, Fallback, PeerFailure, Stall, WholeFile};
pub use handover::{Intake, Offer};
pub use kind::{FetchSettings, Kind, ReadTerms};
pub use opening::{Opening, Refusal, Sign, Step};
pub use owed::Unwanted;
pub use peer::Core;
pub use plan::{Lease, Parent, Plan, Zoning};
pub use planner::supplied::{SpanAction, SpanRead};
pub use planner::{ParentId, Planner, Request};
pub use policy::{Limits, Policy};
pub use preheat::{Attempts, Lack, Login, Standstill, is_preheat_over};
pub use readers::ReaderId;
pub use relay::{Newcomer, Relay};
pub use seeds::{Seed, Seeds};
pub use shedding::Shedder;
pub use silence::Silence;
pub use spans::Supplier;
pub use supply::{Followers, Signs, Word};
pub use upload_order::UploadOrder;
