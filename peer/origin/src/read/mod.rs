//! Turns single attempts into downloads, for all protocols.

pub mod ranged;
pub mod resume;
