//! What the program runs. Here rather than in `main.rs`, where all that is generic would be compiled once more.

use std::process::ExitCode;

use d7y_fuse::process::{ReclaimProtection, protect_from_reclaim};

use crate::daemon::DAEMON;
use crate::layers::page_cache;
use crate::start::start;

pub fn main(version: &'static str) -> ExitCode {
    if std::env::args_os().next().is_some_and(|name| name == page_cache::CHILD_NAME) {
        return page_cache::serve(std::io::stdin().lock()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let protection = protect_from_reclaim();
    DAEMON.with_version(version).main(|config, tasks| {
        report(&protection);
        start(config, tasks)
    })
}

/// In the log, and not where somebody only asks for the version.
fn report(protection: &ReclaimProtection) {
    for (what, outcome) in
        [("PR_SET_IO_FLUSHER", &protection.io_flusher), ("oom_score_adj", &protection.oom_score)]
    {
        if let Err(error) = outcome {
            tracing::warn!(%error, "failed to set {what}; reads may stall when memory is low");
        }
    }
}
