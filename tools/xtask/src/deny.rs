//! cargo-deny: licenses and sources of all that d7y is built from, and crates that it is never built from.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{run, setup};

const VERSION: &str = "0.20.2";

/// Builds it where it is not there yet, behind everything else that the machine has to do.
///
/// # Errors
/// No registry, or it does not compile.
pub fn install() -> Result<()> {
    if setup::says(&run::tools_dir().join("bin/cargo-deny"), &[VERSION]) {
        return Ok(());
    }
    let mut install = run::cargo();
    // Unoptimised it is built in half the time, and a check takes two seconds.
    install.env("CARGO_PROFILE_DEV_DEBUG", "0");
    install.args(["install", "--debug", "--locked", "--quiet", "cargo-deny", "--version", VERSION, "--root"]);
    let ended = run::aside(install.arg(run::tools_dir())).output().context("cannot start nice")?;
    if !ended.status.success() {
        bail!("cargo install ended with {}: {}", ended.status, String::from_utf8_lossy(&ended.stderr).trim());
    }
    Ok(())
}

/// Looks at what `Cargo.lock` names.
///
/// # Errors
/// Something that `deny.toml` does not allow.
pub fn check() -> Result<()> {
    deny(&["bans", "licenses", "sources"])
}

/// `cargo xtask audit`. No part of `test`: it fetches the RustSec database, and fails on any day on which that has news.
///
/// # Errors
/// The database is not reached, or has an advisory about a crate of `Cargo.lock`.
pub fn audit() -> Result<()> {
    install()?;
    deny(&["advisories"])
}

fn deny(checks: &[&str]) -> Result<()> {
    let mut deny = Command::new(run::tools_dir().join("bin/cargo-deny"));
    run::to_end(deny.args(["--locked", "check"]).args(checks).current_dir(run::workspace()))
}
