//! Turns single attempts into downloads, for all protocols.

pub mod gunzip;
pub mod ranged;
pub mod resume;
