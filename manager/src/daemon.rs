//! The program's name and its actions.

use d7y_chassis::{Action, Daemon, DaemonName};

pub const DAEMON: Daemon = Daemon {
    name: DaemonName::new("d7y-manager"),
    about: "Manages the clusters, users and preheat jobs of d7y",
    version: env!("CARGO_PKG_VERSION"),
    shorthands: &[],
    actions: &[RESET_ROOT_PASSWORD, COPY_FROM_SQLITE],
};

pub const RESET_ROOT_PASSWORD: Action = Action {
    flag: "reset-root-password",
    help: "Give the user root a new password, print it once, and exit. A running manager accepts it immediately",
};

pub const COPY_FROM_SQLITE: Action = Action {
    flag: "copy-from-sqlite",
    help: "Copy all rows from the SQLite database in the manager's directory to the new PostgreSQL database of database.url, and exit",
};
