//! The body of the program. Here rather than in `main.rs`, where all generic code would be compiled once more.

use std::process::ExitCode;

use d7y_chassis::metrics::{Described, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_identity::Identity;
use d7y_peer_engine::metrics::Metrics;

use crate::cluster::gossip::metrics::GossipMetrics;
use crate::config::DAEMON;
use crate::start::{preflight, start};

pub fn main(version: &'static str) -> ExitCode {
    DAEMON.with_version(version).main_with_reloads(preflight, |config, tasks, reloads| async move {
        start(config, tasks.clone()).await?.follow(&tasks, reloads);
        Ok(())
    })
}

/// All metrics of the daemon.
pub fn described_metrics() -> Vec<Described> {
    let mut registry = registry(DAEMON.name, DAEMON.version);
    Metrics::register(&mut registry);
    GossipMetrics::register(&mut registry);
    SpanCounts::register(&mut registry);
    Identity::unencrypted("").register(&mut registry);
    registry.described().to_vec()
}
