//! The cache that checkouts on one machine share, in [`run::cache_dir`].
//!
//! It holds third-party tools ([`link_tools`]) and compiled third-party crates ([`Dependencies`]). It never holds
//! anything that was built from d7y's own source, so a stale cache cannot make a broken tree pass.

mod dependencies;

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub use dependencies::Dependencies;

use crate::run;

/// Makes `target/tools` a link to the cache's directory for these tool versions, and locks that directory against
/// other checkouts until the result is dropped. Any change of `versions` starts with an empty directory.
///
/// # Errors
/// The cache or the target directory is not writable.
pub fn link_tools(versions: impl Hash) -> Result<File> {
    let directory = run::cache_dir().join("tools").join(key(versions));
    let lock = lock(&directory)?;
    replace_with_link(&run::tools_dir(), &directory)
        .with_context(|| format!("failed to link {} to the cache", run::tools_dir().display()))?;
    Ok(lock)
}

/// Returns the cache's directory for these versions of a group of tools, and a lock on it. A group is separate from `target/tools`, so a
/// change in one does not discard the other.
///
/// # Errors
/// The cache is not writable.
pub fn tool_group(group: &str, versions: impl Hash) -> Result<(PathBuf, File)> {
    let directory = run::cache_dir().join(group).join(key(versions));
    lock(&directory).map(|lock| (directory, lock))
}

/// # Errors
/// The link's directory is not writable.
pub fn replace_with_link(link: &Path, directory: &Path) -> std::io::Result<()> {
    if fs::read_link(link).is_ok_and(|current| current == directory) {
        return Ok(());
    }
    if link.symlink_metadata().is_ok() {
        // Removes a link without following it.
        fs::remove_dir_all(link)?;
    }
    link.parent().map_or(Ok(()), fs::create_dir_all)?;
    std::os::unix::fs::symlink(directory, link)
}

/// Creates `directory` and waits until no other process uses it.
fn lock(directory: &Path) -> Result<File> {
    let locked = fs::create_dir_all(directory).and_then(|()| {
        let file = File::create(directory.with_extension("lock"))?;
        file.lock().map(|()| file)
    });
    locked.with_context(|| {
        format!(
            "failed to use the cache in {}; set D7Y_CACHE_DIR to a writable directory",
            directory.display()
        )
    })
}

/// The hash may change with the Rust version, which only causes a cache miss.
fn key(inputs: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    inputs.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_replaces_directory_and_keeps_other_versions() {
        let place = tempfile::tempdir().unwrap();
        let [link, old, new] = ["target/tools", "old", "new"].map(|name| place.path().join(name));
        for directory in [&link, &old, &new] {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join("tool"), directory.to_str().unwrap()).unwrap();
        }
        for directory in [&old, &new, &new, &old] {
            replace_with_link(&link, directory).unwrap();
            assert_eq!(fs::read_to_string(link.join("tool")).unwrap(), directory.to_str().unwrap());
        }
    }
}
