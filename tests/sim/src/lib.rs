//! A cluster in one thread: the decisions that ship ([`d7y_peer_core::Core`], [`d7y_scheduler_core`]) over links with fair shares, in
//! a time of its own. There are no sockets or registries. A piece takes as long as its bytes take on the links, and on a [`Disk`]
//! if the host has one.
//!
//! The same settings give the same run, event by event: [`Report::trace`] is a hash of all of them. What goes wrong is a script
//! of [`Incident`]s; [`scenario`] makes one of any number.

mod agenda;
mod disk;
pub mod histories;
mod incident;
mod network;
mod peer;
pub mod scenario;
mod settings;
mod sites;
mod swarm;
mod task;

pub use disk::Disk;
pub use incident::{Condition, Incident, What};
pub use settings::{Reading, Report, Settings, Spread};
pub use sites::{Labels, Sites};
pub use swarm::{run, time_to_start};
