//! Unprompted upkeep of the store: damage is found and mended.

pub mod dedup;
pub mod erofs_cache;
pub mod load;
pub mod memory;
pub mod reboot;
pub mod scrub;
pub mod written;
