//! The control plane: the sessions with the schedulers, and what the manager says.

mod addresses;
mod context;
pub mod control;
mod link;
mod plan;
mod probes;
pub mod gossip;
pub mod report;
mod roster;
mod router;
mod session;

pub use report::Observed;
pub use session::Order;
