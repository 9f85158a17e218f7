//! Identifies programs by their content, so that a kept result is used again only with the programs that made it.
//!
//! A version is not enough, because a build with uncommitted changes prints the same one.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use d7y_rig::places::Places;

pub const D7Y: [&str; 5] = ["d7y", "d7y-peer", "d7y-snapshotter", "d7y-scheduler", "d7y-manager"];

/// One digest of all of d7y's programs.
pub fn digest_of_d7y(places: &Places) -> Result<String> {
    digest(&D7Y.into_iter().map(|name| places.daemon(name)).collect::<Result<Vec<_>>>()?)
}

pub fn digest(programs: &[impl AsRef<Path>]) -> Result<String> {
    let mut hasher = blake3::Hasher::new();
    for program in programs {
        let path: &Path = program.as_ref();
        File::open(path)
            .and_then(|file| hasher.update_reader(file).map(drop))
            .with_context(|| format!("failed to read {}", path.display()))?;
    }
    Ok(hasher.finalize().to_string())
}
