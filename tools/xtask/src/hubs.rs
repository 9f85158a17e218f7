//! `cargo xtask hubs`: runs `tests/e2e/models/generated-hubs.sh`, which reads models from generated hubs with hf and with d7y.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::{packages, rig, run, setup};

const USAGE: &str = "usage: cargo xtask hubs [--minutes N] [--seed S] [--programs DIR]";

/// Replaces this process with the script.
///
/// # Errors
/// A wrong argument, not root, or a failed installation or build.
pub fn run(args: &[String]) -> Result<ExitCode> {
    let mut script = Command::new("bash");
    script.arg(run::workspace().join("tests/e2e/models/generated-hubs.sh")).args(args);
    let mut given = None;
    for option in args.chunks(2) {
        match option {
            [flag, directory] if flag == "--programs" => {
                given = Some(
                    std::fs::canonicalize(directory)
                        .with_context(|| format!("failed to open {directory}"))?,
                );
            }
            [flag, number] if (flag == "--minutes" || flag == "--seed") && number.parse::<u64>().is_ok() => {}
            _ => bail!(USAGE),
        }
    }
    ensure!(run::is_root(), "cargo xtask hubs creates network namespaces and mounts: run it as root");
    install()?;
    script.env("BIN", given.map_or_else(rig::build_release, Ok)?).env("TOOLS", run::tools_dir());
    Err(script.exec()).context("failed to start bash")
}

/// Installs and compiles all that the suite needs.
///
/// # Errors
/// An installation or the build fails.
pub fn prepare() -> Result<()> {
    install().and_then(|()| rig::build_release()).map(drop)
}

fn install() -> Result<()> {
    packages::ensure(&[packages::BUILD, packages::RIG, &["curl"]].concat())?;
    let _lock = setup::lock_tools()?;
    setup::python().context(run::Unavailable::new("hf"))
}
