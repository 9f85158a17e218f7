//! The decisions of a peer that need no I/O, no clock and no randomness. [`Core::apply`] takes an [`Event`] and a moment, and returns
//! [`Action`]s. The engine reports what happens and carries out the actions. The simulator does the same for many peers at once.
//!
//! The engine has further rules of its own, which the simulator does not run (`docs/adr/0019`). They cover access, copying chunks between
//! layers, the ranges in which an origin is read again, and the timeouts of its requests.
//!
//! Each folder uses only those below it:
//!
//! | Folder | Decides |
//! |---|---|
//! | `peer` | [`Core`] itself: the parents of each task, the links to them, and the [`Opening`] of a task without an index |
//! | `planner` | which parent is asked for which piece now ([`Planner`]) |
//! | `pieces` | the planner's view of one task and one parent, with read-ahead and the [`Supplier`] of spans |
//! | `origin` | which peer reads an origin, and when a client goes there itself ([`Delivery`], [`Detours`]) |
//! | `serving` | the line of followers of a new task ([`Relay`], [`Signs`], [`Silence`]), and what is refused under load ([`Shedder`]) |
//! | `jobs` | the retries of preheats ([`Attempts`]) and the [`Completion`] of images |
//! | `disk` | what waits in memory while a disk is slower than the network ([`BufferRules`]) |
//! | [`policy`] | every wait, limit and factor, with its reason |

mod bits;
mod disk;
mod jobs;
mod origin;
mod peer;
mod pieces;
mod plan;
mod planner;
pub mod policy;
mod serving;

pub use bits::Bits;
pub use disk::buffer::{BufferRules, DiskLag, DiskState, OfferedPiece};
pub use disk::buffered::{BufferedPieces, BufferedTask, Key, Piece, Place, StoredBytes};
pub use disk::cold::{ColdRanges, ColdUpload};
pub use disk::copies::StoredCopies;
pub use disk::disk_waits::{DiskBacklog, DiskWaits};
pub use disk::writeback::{DirtyPages, FlushStep};
pub use jobs::completion::Completion;
pub use jobs::preheat::{Attempts, Lack, Login, Standstill, TaskProgress, is_preheat_over};
pub use origin::fallback::{Await, Delivery, Detour, Detours, Fallback, PeerFailure, Stall, WholeFile};
pub use origin::handover::{Intake, Offer};
pub use origin::kind::{Kind, ReadTerms};
pub use peer::Core;
pub use peer::action::{Action, Charge, Errand, Fault, Order, Reread};
pub use peer::event::{Arrival, Consent, Event, Headway, Layout, LinkEvent, SessionState, Stock, TaskEvent};
pub use peer::opening::{Opening, Refusal, Sign, Step};
pub use peer::readers::ReaderId;
pub use peer::seeds::{Seed, Seeds};
pub use pieces::hedged::Unwanted;
pub use pieces::spans::Supplier;
pub use plan::{Lease, Parent, ParentId, Plan, Zoning};
pub use planner::supplied::{SpanAction, SpanRead};
pub use planner::{Planner, Request};
pub use policy::{Limits, Policy};
pub use serving::relay::{Newcomer, Relay};
pub use serving::runs::ReadRuns;
pub use serving::shedding::Shedder;
pub use serving::silence::Silence;
pub use serving::supply::{Signs, Word};
