//! The subcommands of `d7y` that install it on a host, check it, and keep it installed on a Kubernetes node. They run as root.
//!
//! A module uses only those below it in this table.
//!
//! | Module | Job |
//! |---|---|
//! | [`node`] | The agent, which runs `d7y setup` and `d7y doctor` on its host. |
//! | [`kubernetes`] | The chart's Jobs, and the objects that they share with the agent. |
//! | [`setup`] | Installs and uninstalls, and rolls back after a failure. |
//! | [`containerd_command`], [`mirror`], [`cluster`] | Each changes one part: containerd, another container tool, or the host's membership. |
//! | [`doctor`] | Checks a host. |
//! | [`installed`] | What setup has recorded on the host. |
//! | [`containerd`] | Finds containerd, and reads and edits its settings. |

#[macro_use]
extern crate d7y_command;

pub mod cluster;
pub mod containerd;
pub mod containerd_command;
mod disk;
pub mod doctor;
pub mod installed;
pub mod kubernetes;
pub mod mirror;
pub mod node;
pub mod setup;
