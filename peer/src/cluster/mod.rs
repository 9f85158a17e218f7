//! The control plane: the sessions with the schedulers, and what the manager says.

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
