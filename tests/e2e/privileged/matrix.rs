//! A short run of `cargo xtask matrix`.
//!
//! Each format needs a cluster of its own. Without `--full`, some formats are left to the tests that compare a fixed tree:
//! those of `formats` and `erofs`, and those of `d7y-image`.

use anyhow::{Result, ensure};
use d7y_suites::matrix::{ImageFormat, Options, play};

use crate::stage::in_lab;

fn check(formats: &[ImageFormat], reads: &[ImageFormat]) -> Result<()> {
    in_lab(|lab| {
        if [lab.places.nerdctl(), lab.places.nydusd(), lab.places.recent_skopeo()].contains(&None)
            || lab.places.containerd_2().is_none()
        {
            d7y_skip::test(
                "Nydus, nerdctl and containerd 2.x, which need Go, and a recent skopeo, which needs micromamba",
            );
            return Ok(());
        }
        let options =
            Options { layers: 6, seed: 1, real: Vec::new(), formats: formats.into(), reads: reads.into() };
        let findings = play(lab, &options)?;
        ensure!(findings.faults.is_empty(), "{findings}");
        Ok(())
    })
}

#[test]
fn formats_that_are_read_whole_show_the_trees_of_their_oracles() -> Result<()> {
    use ImageFormat::{Erofs, EstargzExternal, Gzip, Tar, Zstd};
    let formats = [Gzip, Zstd, EstargzExternal, Tar, Erofs];
    check(&formats[..d7y_skip::size(3, formats.len())], &[Gzip])
}

#[test]
fn formats_that_are_read_on_demand_show_the_trees_of_their_oracles() -> Result<()> {
    use ImageFormat::{Chunked, EstargzShared, NydusZstd, Podman, Published};
    let formats = [NydusZstd, EstargzShared, Chunked, Podman, Published];
    check(&formats[..d7y_skip::size(2, formats.len())], &[])
}
