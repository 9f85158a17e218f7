//! Decisions about the peers and clients that this peer serves.
//!
//! `Relay` lines up the followers that pass on a file while it is still being read, and `Silence` limits the wait for a silent parent.
//! `Signs` tells early whether an opening will succeed, `ReadRuns` detects sequential reads, and `Shedder` refuses files under CPU load.

pub(crate) mod relay;
pub(crate) mod runs;
pub(crate) mod shedding;
pub(crate) mod silence;
pub(crate) mod supply;
