//! The control plane: the session with the scheduler, and what the manager says.

pub mod control;
pub mod report;
mod session;

pub use report::Observed;
pub use session::Order;
