//! Turns single attempts into downloads, for all protocols.
//!
//! Each `Protocol` reads a range once. `Resumed` continues on a new connection when that fails, and `Ranged` reads ranges in parallel.

pub mod gunzip;
pub mod ranged;
pub mod resume;
