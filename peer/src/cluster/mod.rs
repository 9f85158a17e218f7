//! The peer's client of its schedulers and its manager.
//!
//! `Control` starts it. Each address in the `SchedulerList` gets a `SchedulerLink`, which runs a session and writes its state to the
//! `Roster`. The `Router` turns those states into the routes of tasks. `Gossip` can choose the schedulers instead of a manager.

mod addresses;
mod context;
pub mod control;
pub mod gossip;
mod link;
mod plan;
mod probes;
pub mod report;
mod roster;
mod router;
mod session;

pub use context::Order;
