//! The jobs that others order this peer to do.

mod listings;
mod pins;
pub mod preheat;
