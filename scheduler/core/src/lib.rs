//! Who should fetch from whom: the scheduler's decisions, without I/O, clock or randomness.
//!
//! The daemon feeds [`Event`]s with the time since its start and carries out the [`Action`]s. All state is a
//! cache of what connected peers said; a peer that goes takes everything it said with it. The same events at
//! the same times give the same actions, so that a simulator can run this very code.
//!
//! - *Parents* of a task are connected peers that hold it whole or in part ([`choice`] says which of them).
//! - The *origin lease* of a task belongs to one peer: the one that reads the layer from its registry while
//!   nobody holds it whole. Seeds come first, by rendezvous hash, then nodes in the order of asking. The lease
//!   stays where it is until its holder goes, fails, does not begin, or hands it over ([`task`]).
//! - A seed that two peers got nothing from, or whose heirs have read two tasks, is *unhealthy* for a while: tasks that it has not begun go to other seeds, as long as
//!   there is one (`seed_health`).
//! - A peer that two hosts have caught lying is in *quarantine* for a while: it gets no lease, and is a parent only where nobody else has the task
//!   whole ([`quarantine`]).
//! - In a cluster with several *zones* ([`topology`]), parents come from the opener's own zone, and a few nodes import the task ([`zoned`]).
//! - The answer to an opened task is immediate. Later changes go to all openers at the next tick.
//! - The cluster's *budget* at an origin host is shared in turns, by [`Budgets`] beside the [`Scheduler`].

mod budgets;
pub mod choice;
mod event;
mod handover;
mod holders;
mod peers;
mod quarantine;
mod scheduler;
mod seed_health;
mod slot;
mod task;
mod topology;
mod traces;
mod zoned;

pub use budgets::{BudgetUse, Budgets, Granted};
pub use event::{
    Action, Assignment, Event, Grievance, HoldState, IndexState, Lease, PeerInfo, Refusal, Zoning,
};
pub use scheduler::{Scheduler, Settings, Stats};
pub use topology::ZoneSummary;
pub use zoned::IMPORTERS;

use std::time::Duration;

/// How often the daemon ticks; pushes for one task are at least this far apart.
pub const TICK: Duration = Duration::from_millis(50);
/// Connected peers: the largest cluster that the simulator promises, and some.
pub const MAX_PEERS: usize = 131_072;
/// Tasks known at once, held or open: some hundred bytes each.
pub const MAX_TASKS: usize = 1 << 20;
/// Tasks that one peer may say it holds or that it failed: a disk full of small layers.
pub const MAX_TASKS_PER_PEER: usize = 1 << 16;
/// Tasks that one peer may have open: a node starting hundreds of images at once.
pub const MAX_OPEN_PER_PEER: usize = 4096;
/// Openers looked at in one tick, so that a tick stays within a few milliseconds; the rest follow in the next.
pub const MAX_PUSHES_PER_TICK: usize = 4096;
/// Zones of a cluster, labelled or measured. Peers of further zones stay unplaced.
pub const MAX_ZONES: usize = 256;
/// A zone or rack label, in bytes: the limit of a Kubernetes label's value.
pub const MAX_LABEL_BYTES: usize = 63;
/// Peers that one round of probes measures.
pub const MAX_PROBE_TARGETS: usize = 8;
/// Rounds of probes in one session. They find a peer's zone among the 24 largest.
pub const PROBE_ROUNDS: usize = 4;
/// Rounds of probes that begin in one tick. It limits the load on the first targets when a large cluster starts.
pub const MAX_PROBES_PER_TICK: usize = 64;
/// Failures remembered per task; with more than these, the oldest may try again early.
pub const MAX_FAILED_PER_TASK: usize = 64;
/// How long a lease holder may take to say that it ingests before the lease moves on.
pub const LEASE_CLAIM: Duration = Duration::from_secs(10);
/// How long a peer that failed to ingest a task is passed over for it: twice as long after each further failure, up to
/// [`FAILURE_MEMORY`]. Most registries that refuse are back within seconds, and somebody waits.
pub const PASSED_OVER_FIRST: Duration = Duration::from_secs(1);
/// How long failures add up: a peer that has not failed for as long has never failed.
pub const FAILURE_MEMORY: Duration = Duration::from_secs(30);
/// The time for which a seed that two peers got nothing from is passed over for new leases: twice as long each further time, up
/// to [`UNHEALTHY_MOST`]. A rollout's images come within it, and a seed that was blamed wrongly only leaves its share to the others.
pub const UNHEALTHY_FIRST: Duration = Duration::from_secs(60);
/// The longest such time: only a lease shows that a seed is well again.
pub const UNHEALTHY_MOST: Duration = Duration::from_secs(480);
/// A seed that has not been sick for this long has never been.
pub const UNHEALTHY_MEMORY: Duration = Duration::from_secs(600);
/// Seeds of which complaints are remembered; far more than a cluster has.
pub const MAX_UNHEALTHY_SEEDS: usize = 1024;
/// A liar's first time in quarantine; twice as long each further time, up to [`QUARANTINE_MOST`]. It may be a disk that has rotted,
/// and is being mended.
pub const QUARANTINE_FIRST: Duration = Duration::from_secs(60);
/// The longest such time: only serving shows that a peer is honest again, and its reporters may be the liars.
pub const QUARANTINE_MOST: Duration = Duration::from_secs(960);
/// A peer that has been out of quarantine for this long has never been in it.
pub const QUARANTINE_MEMORY: Duration = Duration::from_secs(3600);
/// One in so many connected peers may be in quarantine at once, and one in any cluster.
pub const QUARANTINED_PART: usize = 4;
/// Peers that are in quarantine at once by the word of one host: all that two hosts can do to a cluster together.
pub const QUARANTINES_OF_HOST: usize = 3;
/// Quarantines that stand or are remembered.
pub const MAX_QUARANTINES: usize = 256;
/// The time for which a report of a lie waits for a second one: as long as its reporter leaves the liar alone, and so says no more.
pub const REPORT_MEMORY: Duration = Duration::from_secs(600);
/// A claim that its peer has denied to a child is a lie when it still stands after this long. An honest peer withdraws it within 2 s, and
/// one that cannot has lost its session in half of this time.
pub const UPHELD_FOR: Duration = Duration::from_secs(30);
/// A younger claim is not held against a denial: that may be of the time before it.
pub const CLAIM_AGE: Duration = Duration::from_secs(2);
/// Holders that have left a task, and of whose lies its openers are still heard.
pub const MAX_FORMER_HOLDERS: usize = 32;
/// Reports that wait for a second one; of more, the oldest goes. As many denials wait for their claims' ends.
pub const MAX_REPORTS: usize = 1024;
/// Those of one host.
pub const MAX_REPORTS_OF_HOST: usize = 16;
/// One trace, in bytes: far above the chunk numbers of any image that was measured.
pub const MAX_TRACE_BYTES: usize = 4 << 20;
/// Traces kept; the least recently used goes first.
pub const MAX_TRACES: usize = 4096;
/// All traces together, in bytes.
pub const MAX_TRACES_BYTES: usize = 256 << 20;
