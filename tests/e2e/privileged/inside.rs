//! A short run of `cargo xtask inside`: a container sees the same file system on d7y as on overlayfs.

use anyhow::Result;
use d7y_suites::inside::{Options, missing, run};

use crate::stage::in_lab;

#[test]
fn the_erofs_driver_matches_overlayfs() -> Result<()> {
    check("erofs", 5)
}

#[test]
fn the_fuse_driver_matches_overlayfs() -> Result<()> {
    check("fuse", 2)
}

fn check(driver: &str, seed: u64) -> Result<()> {
    in_lab(|lab| {
        missing(&lab.places).into_iter().for_each(d7y_skip::part);
        run(&lab.places, &Options::round(driver, seed, d7y_skip::size(150, 2000)))
    })
}
