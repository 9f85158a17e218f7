//! The jobs that others order this peer to do.

pub mod preheat;
