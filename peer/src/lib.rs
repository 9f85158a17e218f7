//! The peer: all bytes of a node. Origins, swarm, verification, decompression, cache.
//!
//! The engine (`peer/engine`) brings content to this node. `endpoints` is what this node's clients see of it, `cluster` the session with scheduler and manager, `jobs`
//! what they order, `maintenance` what the store needs; each of them uses the engine and none of the others.
//! Everything on disk belongs to the store. All tasks are supervised and end at shutdown; nothing needs flushing,
//! because bits are written after the data that they vouch for.
//!
//! A stop begins with leaving scheduler and manager and with closing the listeners. Reads of the node, answers to other
//! peers and reads of origins that are under way then hold it up (`DrainGuard`); whoever is connected is served meanwhile,
//! but for nothing else is waited. Then the connections end, between two frames where the other side takes them.

#![recursion_limit = "256"] // The check that a connection's future is `Send` needs more than the default.
mod cluster;
mod endpoints;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod jobs;
mod maintenance;
mod overview;
mod program;
mod reloadable;
mod services;
mod start;

use d7y_peer_config as config;

pub use cluster::report::{doctor_file, snapshotter_marker};
pub use d7y_peer_config::{
    Config, DAEMON, FileTrust, GossipConfig, LayerTrust, PrivateContent, ProxyRule, Role,
};
pub use endpoints::status;
pub use program::{described_metrics, main};
pub use start::{Running, start};
