//! What the program runs. Here rather than in `main.rs`, where all that is generic would be compiled once more.

use std::process::ExitCode;

use crate::{Config, DAEMON, run_with};

pub fn main(version: &'static str) -> ExitCode {
    DAEMON.with_version(version).main_with_reloads(Config::preflight, |config, tasks, reloads| async move {
        run_with(Config::clone(&config), &tasks, Some(reloads)).await.map(drop)
    })
}
