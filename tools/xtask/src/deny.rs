//! cargo-deny: licenses and sources of all that d7y is built from, and crates that it is never built from.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, anyhow};

use crate::setup::{self, CARGO_DENY};
use crate::{go_tool, run};

/// Compiles the crate at low priority.
///
/// # Errors
/// No registry, or it does not compile.
pub fn install() -> Result<()> {
    let _lock = setup::lock_tools()?;
    if go_tool::says(&program(), &[CARGO_DENY]) {
        return Ok(());
    }
    let mut install = run::cargo();
    // Unoptimised it is built in half the time, and a check takes two seconds.
    install.env("CARGO_PROFILE_DEV_DEBUG", "0");
    install.args([
        "install",
        "--debug",
        "--locked",
        "--quiet",
        "cargo-deny",
        "--version",
        CARGO_DENY,
        "--root",
    ]);
    let ended =
        run::aside(install.arg(run::tools_dir().join("cargo-deny"))).output().context("cannot start nice")?;
    if !ended.status.success() {
        let stderr = String::from_utf8_lossy(&ended.stderr);
        let error = anyhow!("cargo install ended with {}: {}", ended.status, stderr.trim());
        return Err(error.context(run::Unavailable::new("cargo-deny")));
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
    let mut fetch = Command::new(program());
    run::to_end(fetch.args(["fetch", "db"]).current_dir(run::workspace()))
        .context(run::Unavailable::new("the RustSec database, which needs the internet"))?;
    deny(&["advisories"])
}

fn program() -> PathBuf {
    run::tools_dir().join("cargo-deny/bin/cargo-deny")
}

fn deny(checks: &[&str]) -> Result<()> {
    let mut deny = Command::new(program());
    run::to_end(deny.args(["--locked", "check"]).args(checks).current_dir(run::workspace()))
}
