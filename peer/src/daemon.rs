use d7y_chassis::daemon::{Daemon, DaemonName, Shorthand};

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
