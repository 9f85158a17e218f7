//! A short run of `cargo xtask workloads`: programs and builds produce the same on d7y as on overlayfs.

use anyhow::Result;
use d7y_suites::inside::workloads::{Options, missing, run};

use crate::stage::{in_lab, skipped};

#[test]
fn the_erofs_driver_matches_overlayfs() -> Result<()> {
    check("erofs")
}

#[test]
fn the_fuse_driver_matches_overlayfs() -> Result<()> {
    check("fuse")
}

fn check(driver: &str) -> Result<()> {
    in_lab(|lab| match missing(&lab.places) {
        Some(program) => skipped(program),
        None => run(lab, &Options::only(&["npm", "git", "cpio", "docker:run", "docker:link_run"], driver)),
    })
}
