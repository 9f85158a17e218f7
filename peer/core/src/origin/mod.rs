//! Decides which peer reads an origin, and when a client reads it itself.

pub(crate) mod act;
pub(crate) mod back_to_source;
pub(crate) mod fallback;
pub(crate) mod handover;
pub(crate) mod kind;
