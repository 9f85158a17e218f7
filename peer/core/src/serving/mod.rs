//! Decisions about the peers and clients that this peer serves.

pub(crate) mod relay;
pub(crate) mod runs;
pub(crate) mod shedding;
pub(crate) mod silence;
pub(crate) mod supply;
