//! The daemon's name, and the parts of its configuration that the chassis reads.

use std::path::PathBuf;

use d7y_chassis::daemon::{Daemon, DaemonName, Shorthand};
use d7y_chassis::{DaemonConfig, LogConfig, ShutdownConfig};

use crate::Config;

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
}
