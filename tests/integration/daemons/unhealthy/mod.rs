//! Fault scenarios c1 to c14, with every peer and scheduler a process. Each test is named after its scenario, and
//! holds both the bytes that are read and what they cost the registry.
//!
//! Peers are so patient that none helps itself within a test, unless the test says otherwise: a busy machine adds no request.
//! Scenario c10 is in `peer/tests/process`.

mod callers;
mod cluster;
#[path = "../../swarm/layer.rs"]
#[expect(dead_code, reason = "the swarm's tests need more kinds of layers")]
pub mod layer;
#[path = "../../swarm/liar.rs"]
mod liar;
mod parents;
mod registries;
