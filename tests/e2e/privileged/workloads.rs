//! A short run of `cargo xtask workloads`: programs and builds produce the same on d7y as on overlayfs.

use anyhow::Result;
use d7y_suites::inside::workloads::{Options, missing, run};

use crate::stage::{in_lab, skipped};

#[test]
fn npm_git_and_docker_builds_match_overlayfs() -> Result<()> {
    in_lab(|lab| match missing(&lab.places) {
        Some(program) => skipped(program),
        None => run(lab, &Options::only(&["npm", "git", "docker:run", "docker:link_run"], "erofs")),
    })
}
