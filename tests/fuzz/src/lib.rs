//! What is fuzzed, what must hold, and what the fuzzer starts from.

#[path = "../../../proto/image/tests/fixture/mod.rs"]
mod fixture;

mod foreign;
mod gossip;
mod layer;
#[cfg(test)]
mod mutations;
pub mod seeds;
pub mod targets;
