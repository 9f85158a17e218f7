//! The peer's background tasks, most of which maintain the store.
//!
//! `Scrubber` finds and repairs corrupt chunks, `reboot` verifies the data from before a reboot, and `written` handles failed disk writes.
//! `dedup` copies chunks from other layers, and `erofs_cache` offers whole layers to containerd's erofs snapshotter.
//! `memory` updates the memory budget, and `load` measures the CPU use for load shedding.

pub mod dedup;
pub mod erofs_cache;
pub mod load;
pub mod memory;
pub mod reboot;
pub mod scrub;
pub mod written;
