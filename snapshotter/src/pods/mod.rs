//! Keeps lazy loading from surprising a Kubernetes pod (`docs/adr/0059`).
//!
//! `Gate` delays the kubelet's calls for an image until the pod can start safely, by the rule in `rule`. `SlowReads` reports reads that
//! wait long or fail. Both talk to the node's [`agent`], because only it can reach the API server.

pub mod agent;
mod gate;
mod rule;
mod slow_reads;

pub(crate) use gate::{Gate, Incomplete};
pub use slow_reads::SlowReads;
