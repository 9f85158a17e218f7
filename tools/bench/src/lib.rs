//! The benchmarks and the demo. They run on the rig in `tests/support/rig`.

pub mod bench;
pub mod demo;
