//! The file `format`, which keeps a release from opening a store that it would misread (`docs/how-to/upgrade.md`).

use std::path::Path;

use d7y_chassis::durable;

use crate::error::StoreError;

/// Version 2 has files beside layers. Release 75fd835 takes them for damaged layers and deletes them.
const CURRENT: u32 = 2;
/// Stores from this version on open without a conversion.
const OLDEST: u32 = 1;
const FILE: &str = "format";

/// True when the directory holds a store, without opening it. A version that this release cannot read is an error.
pub fn stored_format(directory: &Path) -> Result<bool, StoreError> {
    Ok(version(directory)?.is_some())
}

/// Refuses an unknown version, and marks a directory that has none.
pub(crate) fn check(directory: &Path) -> Result<(), StoreError> {
    if stored_format(directory)? { Ok(()) } else { write(directory) }
}

pub(crate) fn raise(directory: &Path) -> Result<(), StoreError> {
    if version(directory)? == Some(CURRENT) { Ok(()) } else { write(directory) }
}

fn version(directory: &Path) -> Result<Option<u32>, StoreError> {
    let path = directory.join(FILE);
    let Some(found) = durable::read(&path).map_err(StoreError::io(&path))? else { return Ok(None) };
    let found = String::from_utf8_lossy(&found);
    (OLDEST..=CURRENT).find(|known| found.trim() == known.to_string()).map(Some).ok_or_else(|| {
        let found = found.trim().chars().take(64).collect();
        StoreError::Version { path: directory.to_owned(), found, expected: CURRENT }
    })
}

fn write(directory: &Path) -> Result<(), StoreError> {
    let path = directory.join(FILE);
    durable::write_version(&path, CURRENT).map_err(StoreError::io(&path))
}
