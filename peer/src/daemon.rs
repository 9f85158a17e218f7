use d7y_chassis::daemon::{Daemon, DaemonName, Shorthand};
use d7y_chassis::metrics::{Described, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_identity::Identity;
use d7y_peer_engine::metrics::Metrics;

use crate::cluster::gossip::metrics::GossipMetrics;

/// The daemon as its command line, logs and metrics name it.
pub const DAEMON: Daemon = Daemon {
    name: DaemonName::new("d7y-peer"),
    about: "Fetches, verifies, caches and shares image layers for one node",
    version: env!("CARGO_PKG_VERSION"),
    shorthands: &[Shorthand {
        flag: "standalone",
        key: "standalone",
        value: "true",
        help: "Work without a scheduler, with the seed peers in the configuration",
    }],
    actions: &[],
};

/// All metrics of the daemon.
pub fn described_metrics() -> Vec<Described> {
    let mut registry = registry(DAEMON.name, DAEMON.version);
    Metrics::register(&mut registry);
    GossipMetrics::register(&mut registry);
    SpanCounts::register(&mut registry);
    Identity::unencrypted("").register(&mut registry);
    registry.described().to_vec()
}
