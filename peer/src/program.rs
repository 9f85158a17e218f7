//! The body of the program. Here rather than in `main.rs`, where all generic code would be compiled once more.

use std::path::PathBuf;
use std::process::ExitCode;

use d7y_chassis::metrics::{Described, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_chassis::{DaemonConfig, LogConfig, Preflight, ShutdownConfig};
use d7y_identity::Identity;
use d7y_peer_engine::metrics::Metrics;

use crate::cluster::gossip::metrics::GossipMetrics;
use crate::config::Config;
use crate::daemon::DAEMON;
use crate::start::{preflight, start};

pub fn main(version: &'static str) -> ExitCode {
    DAEMON.with_version(version).main_with_reloads(|config, tasks, reloads| async move {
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

impl DaemonConfig for Config {
    fn log(&self) -> &LogConfig {
        &self.log
    }

    fn shutdown(&self) -> &ShutdownConfig {
        &self.shutdown
    }

    fn reloadable() -> Vec<&'static str> {
        vec![
            "log.level",
            "rates.backToSource",
            "rates.download",
            "rates.taskUpload",
            "rates.upload",
            "store.limit",
            "store.scrub.rate",
            "store.scrub.interval",
            "shedding.delay",
            "applications",
            "proxy.block",
        ]
    }

    fn kept_settings(&self) -> Option<PathBuf> {
        self.manager.is_set().then(|| self.discovered_file())
    }

    fn preflight(&self, checks: &mut Preflight<'_>) {
        preflight(self, checks);
    }
}
