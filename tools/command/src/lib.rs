//! What the subcommands of `d7y` share, in the CLI and in the installer: flags, output, signals, and requests to a daemon.
//!
//! `Output` and `Table` format results, `NodePeer` finds this node's peer, and `Choice` has the flags that select files.

// First, so that its macros are those of all other modules.
#[macro_use]
pub mod printing;

pub mod exit;
pub mod files;
mod hf_login;
pub mod http;
pub mod node_peer;
pub mod output;
pub mod room;
pub mod signals;
pub mod table;
