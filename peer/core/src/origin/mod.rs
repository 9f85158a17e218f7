//! Decides which peer reads an origin, and when a client reads it itself.
//!
//! `BackToSource` decides when pieces that no peer holds are read again, and `Act` is the resulting step. `LeasedRead` decides when a
//! stalled reader offers its origin lease to another peer. `Kind` has the rules for each kind of content, and `fallback` those for clients.

pub(crate) mod act;
pub(crate) mod back_to_source;
pub(crate) mod fallback;
pub(crate) mod handover;
pub(crate) mod kind;
