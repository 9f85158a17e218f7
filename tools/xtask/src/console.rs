//! The manager's console, built by npm from its lock file. Cargo never runs npm.

use std::process::Command;

use anyhow::{Result, bail};

use crate::{packages, run};

pub const NEEDS: &str = "npm and Node.js 26 or newer";

/// Debian 12's own is too old.
pub fn has_node() -> bool {
    let Ok(said) = Command::new("node").arg("--version").output() else { return false };
    let version: Vec<u32> = String::from_utf8_lossy(&said.stdout)
        .split(['v', '.'])
        .filter_map(|part| part.parse().ok())
        .collect();
    version >= vec![26] && run::in_path("npm")
}

/// Makes `manager/console/dist`, unless it is newer than all that it is made of: the manager would be linked anew.
///
/// # Errors
/// No Node.js, or npm's.
pub fn build() -> Result<()> {
    if !has_node() {
        bail!("the console is built with {NEEDS}");
    }
    if !is_newer("node_modules/.package-lock.json", &["package-lock.json"]) {
        run::to_end(there("npm").arg("ci"))?;
    }
    if !is_newer("dist/index.html", &["src", "index.html", "vite.config.js", "package-lock.json"]) {
        run::to_end(there("npm").args(["run", "build"]))?;
    }
    Ok(())
}

/// Types and formatting.
///
/// # Errors
/// Those of [`build`], or a finding.
pub fn check() -> Result<()> {
    build()?;
    run::to_end(there("npm").args(["run", "check"]))
}

/// What walks its pages in a test, which is skipped without.
pub fn browser() {
    if has_node() {
        let _ = packages::ensure(&["chromium", "fonts-wqy-microhei"]);
    }
}

fn is_newer(made: &str, sources: &[&str]) -> bool {
    there("find")
        .args(sources)
        .args(["-newer", made])
        .output()
        .is_ok_and(|found| found.status.success() && found.stdout.is_empty())
}

fn there(program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(run::workspace().join("manager/console"));
    command
}
