//! `cargo xtask on-erofs`: runs another command on the paths that it would otherwise miss: the EROFS driver for layers, and model mounts
//! without FUSE passthrough, as on Linux before 6.9.
//!
//! The rig's snapshotters inherit the driver from the environment, unless their suite names one. The nodes of a Kubernetes cluster do not.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::run;

/// Replaces this process, so that the exit code is the command's.
///
/// # Errors
/// The command is missing, or Python does not start.
pub fn run(args: &[String]) -> Result<ExitCode> {
    ensure!(!args.is_empty(), "usage: cargo xtask on-erofs COMMAND...");
    let mut python = Command::new("python3");
    python.arg(run::workspace().join("tests/e2e/models/without-passthrough.py"));
    python.arg(std::env::current_exe()?).args(args).env("D7Y_SNAPSHOTTER__DRIVER", "erofs");
    Err(python.exec()).context("failed to start python3")
}
