//! The body of the program. Here rather than in `main.rs`, where all generic code would be compiled once more.

use std::process::ExitCode;

use crate::daemon::DAEMON;
use crate::start::start;

pub fn main(version: &'static str) -> ExitCode {
    DAEMON.with_version(version).main_with_reloads(|config, tasks, reloads| async move {
        start(config, tasks.clone()).await?.follow(&tasks, reloads);
        Ok(())
    })
}
