//! Compiled third-party crates, copied between a target directory and the cache.
//!
//! Cargo keeps each compiled crate and its fingerprint in `build/PACKAGE/HASH`. The hash covers its version, features,
//! profile and compiler. A restored crate that does not match the checkout is therefore ignored and compiled again.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::compile::Unit;
use crate::run;

/// The part of a profile's directory that holds compiled crates.
const BUILD: &str = "build";
/// Lists the cached units' directories. It is written last, so a cache without it is incomplete.
const INDEX: &str = "directories";

/// The cached dependencies of one cargo profile.
pub struct Dependencies {
    cache: PathBuf,
    target: PathBuf,
}

impl Dependencies {
    /// `name` tells builds with different settings apart. `directory` is the profile's, below `target`.
    pub fn of(name: &str, directory: &str) -> Self {
        let cache = run::cache_dir().join("dependencies").join(name);
        Self { cache, target: run::target_dir().join(directory) }
    }

    /// Fills a target directory in which d7y was never built. Any other is left alone, because its crates were
    /// compiled against the dependencies that it has.
    ///
    /// # Errors
    /// The cache cannot be locked or copied.
    pub fn restore(&self) -> Result<()> {
        if self.has_own_build() {
            return Ok(());
        }
        let _lock = super::lock(&self.cache)?;
        let Ok(index) = fs::read_to_string(self.cache.join(INDEX)) else { return Ok(()) };
        copy(&index, &self.cache, &self.target)
    }

    /// Replaces the cache with the third-party units of a finished build, unless it has exactly those.
    pub fn save_or_warn(&self, units: &[Unit]) {
        if let Err(error) = self.save(units) {
            eprintln!("warning: the next clone will compile its dependencies again: {error:#}");
        }
    }

    fn save(&self, units: &[Unit]) -> Result<()> {
        let third_party = units.iter().filter(|unit| unit.is_third_party());
        let directories: BTreeSet<String> = third_party.filter_map(Unit::build_directory).collect();
        let index = Vec::from_iter(directories).join("\n");
        let _lock = super::lock(&self.cache)?;
        if fs::read_to_string(self.cache.join(INDEX)).is_ok_and(|cached| cached == index) {
            return Ok(());
        }
        let _ = fs::remove_file(self.cache.join(INDEX));
        fs::remove_dir_all(&self.cache)
            .with_context(|| format!("failed to empty {}", self.cache.display()))?;
        copy(&index, &self.target, &self.cache)?;
        fs::write(self.cache.join(INDEX), index).context("failed to write the cache's index")
    }

    /// Every program of d7y depends on `d7y-types`; xtask, which is already built here, does not.
    fn has_own_build(&self) -> bool {
        self.target.join(BUILD).join("d7y-types").exists()
    }
}

/// Copies the units that `index` lists. Keeps modification times, which cargo compares. Hard links would let a later
/// build change the cache.
fn copy(index: &str, from: &Path, to: &Path) -> Result<()> {
    let to = std::path::absolute(to.join(BUILD))?;
    fs::create_dir_all(&to).with_context(|| format!("failed to create {}", to.display()))?;
    if index.is_empty() {
        return Ok(());
    }
    let mut cp = Command::new("cp");
    cp.args(["--archive", "--parents", "--reflink=auto", "--remove-destination"]);
    let status = cp.args(index.lines()).arg(&to).current_dir(from.join(BUILD)).status();
    let status = status.context("failed to start cp")?;
    anyhow::ensure!(status.success(), "failed to copy compiled crates to {}: {status}", to.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compile;

    /// A checkout with one crate that uses `hex`, which the workspace's own build has already downloaded.
    fn build(checkout: &Path, source: &str, cache: &Path) -> Result<Vec<Unit>> {
        fs::create_dir_all(checkout.join("src"))?;
        let manifest = "[package]\nname = \"d7y-types\"\nedition = \"2024\"\n[dependencies]\nhex = \"0.4\"\n[workspace]\n";
        fs::write(checkout.join("Cargo.toml"), manifest)?;
        fs::write(checkout.join("src/lib.rs"), source)?;
        // Older than anything in the cache: cargo would take a cached copy of this crate for current.
        fs::File::open(checkout.join("src/lib.rs"))?.set_modified(std::time::UNIX_EPOCH)?;
        let dependencies = Dependencies { cache: cache.to_owned(), target: checkout.join("target/debug") };
        dependencies.restore()?;
        let mut cargo = run::cargo();
        cargo.args(["build", "--offline", "--quiet", "--target-dir", "target"]).current_dir(checkout);
        let units = compile::run(cargo, |_| ())?;
        dependencies.save(&units).map(|()| units)
    }

    #[test]
    fn cache_reuses_dependencies_and_never_own_code() {
        let place = tempfile::tempdir().unwrap();
        let build = |name, source| build(&place.path().join(name), source, &place.path().join("cache"));
        // Cargo starts a crate when its dependency's metadata is ready, so either can finish first.
        let compiled = |units: Vec<Unit>| {
            let mut names = Vec::from_iter(
                units.iter().filter(|unit| !unit.was_fresh()).map(|unit| unit.package().to_owned()),
            );
            names.sort();
            names
        };
        assert_eq!(compiled(build("first", "pub use hex;").unwrap()), ["d7y-types", "hex"]);
        assert_eq!(compiled(build("second", "pub use hex;").unwrap()), ["d7y-types"]);
        assert!(build("broken", "pub use hex::missing;").is_err());
    }
}
