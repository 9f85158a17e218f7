//! The file `format` in `rootDirectory`, which keeps a release from starting on data that it would misread (`docs/how-to/upgrade.md`).

use std::path::{Path, PathBuf};

use d7y_chassis::durable;
use d7y_chassis::obstacle::Obstacle;

/// Version 2 keeps the records of mounts in the run directory. Release 75fd835 looks for them in the database, and fails the reads
/// of the mounts that it does not find.
const CURRENT: u32 = 2;
/// Directories from this version on open without a conversion.
const OLDEST: u32 = 1;
const FILE: &str = "format";
const KEY: &str = "rootDirectory";

/// A root directory of a version that this release reads.
pub struct RootFormat {
    root: PathBuf,
    is_current: bool,
}

impl RootFormat {
    /// Refuses an unknown version. Writes nothing.
    pub fn check(root: &Path) -> Result<Self, Obstacle> {
        let failed = |source| Obstacle::Directory { path: root.to_owned(), key: KEY, source };
        let Some(found) = durable::read(&root.join(FILE)).map_err(failed)? else {
            return Ok(Self { root: root.to_owned(), is_current: false });
        };
        let found = String::from_utf8_lossy(&found);
        let Some(version) = (OLDEST..=CURRENT).find(|known| found.trim() == known.to_string()) else {
            let found = found.trim().chars().take(64).collect();
            return Err(Obstacle::Version { path: root.to_owned(), found, expected: CURRENT });
        };
        Ok(Self { root: root.to_owned(), is_current: version == CURRENT })
    }

    /// Marks the directory with the current version, so that earlier releases refuse it from now on.
    pub fn raise(self) -> Result<(), Obstacle> {
        if self.is_current {
            return Ok(());
        }
        durable::write_version(&self.root.join(FILE), CURRENT).map_err(|source| Obstacle::Directory {
            path: self.root,
            key: KEY,
            source,
        })
    }
}
