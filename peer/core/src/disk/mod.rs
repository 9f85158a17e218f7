//! Decisions while a disk is slower than the network (`docs/adr/0055`).

pub(crate) mod buffer;
pub(crate) mod buffered;
pub(crate) mod cold;
pub(crate) mod copies;
pub(crate) mod disk_waits;
mod rate;
pub(crate) mod writeback;
