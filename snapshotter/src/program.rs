//! What the program runs. Here rather than in `main.rs`, where all that is generic would be compiled once more.

use std::io;
use std::process::ExitCode;

use d7y_fuse::process::protect_from_reclaim;

use crate::daemon::DAEMON;
use crate::layers::{aliases, lookups, page_cache};
use crate::start::start;
use crate::volumes::confine;

pub fn main(version: &'static str) -> ExitCode {
    if let Some(outcome) = run_as_child() {
        return outcome.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let protection = protect_from_reclaim();
    DAEMON.with_version(version).main(crate::config::Config::preflight, |config, tasks| {
        // Logged here, so that `--version` prints no warning.
        for (what, outcome) in &protection {
            if let Err(error) = outcome {
                tracing::warn!(%error, "failed to set {what}; reads may stall when memory is low");
            }
        }
        start(config, tasks)
    })
}

/// The snapshotter starts its own program under other names, for calls that wait for its FUSE server and for a volume's mount.
fn run_as_child() -> Option<io::Result<()>> {
    let mut arguments = std::env::args_os();
    match arguments.next()?.to_str()? {
        page_cache::CHILD_NAME => Some(page_cache::serve(io::stdin().lock())),
        lookups::CHILD_NAME => Some(lookups::serve(arguments.next()?.as_ref(), io::stdin().lock())),
        aliases::CHILD_NAME => Some(aliases::serve(arguments.next()?.as_ref(), io::stdin().lock())),
        confine::CHILD_NAME => Some(confine::exec(arguments)),
        _ => None,
    }
}
