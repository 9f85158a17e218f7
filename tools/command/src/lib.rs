//! What the subcommands of `d7y` share, in the CLI and in the installer: output, signals, and requests to a daemon's port.

// First, so that its macros are those of all other modules.
#[macro_use]
pub mod printing;

pub mod http;
pub mod output;
pub mod signals;
pub mod table;
