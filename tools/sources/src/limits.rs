//! The limits on the source of a pod's volume. The pod's author chooses the origin, and so all that it sends.
//!
//! [`ListingBudget`] bounds a listing while it is read. The functions check the files that are chosen from it.

use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use d7y_origin::{MAX_VOLUME_PAGE_BYTES, parsed_json_bytes};
use d7y_types::FileVersion;
use globset::{Glob, GlobSet};

use super::args::Choice;
use super::found::{Found, MOST_ENTRIES, MOST_URL_BYTES};

/// The most that usual servers accept.
pub const MAX_URL_BYTES: usize = 8 << 10;
/// Enough for [`MOST_ENTRIES`] in pages of 50.
const MAX_PAGES: usize = 2000;
/// All pages together. An entry has some hundred bytes.
const MAX_LISTING_BYTES: usize = 64 << 20;
/// The memory for one parsed page of JSON. A page of 1,000 entries needs about 3 MiB.
const MAX_PARSED_BYTES: usize = 64 << 20;
/// The peer is told of all files in one message, and each keeps a descriptor open.
const MAX_FILES: usize = 4096;
/// The longest key of S3.
const MAX_PATH_BYTES: usize = 1024;
/// Each directory takes a hundred times more memory than the shortest name.
const MAX_DEPTH: usize = 32;
/// A file's ETag and date together.
const MAX_VERSION_BYTES: usize = 1024;

/// The amounts that one listing has used. It limits only the listing of a volume.
#[derive(Default)]
pub struct ListingBudget {
    is_volume: bool,
    pages: AtomicUsize,
    received_bytes: AtomicUsize,
    entries: AtomicUsize,
    name_bytes: AtomicUsize,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the listing exceeds a volume's limit of {0} {1}; check the endpoint, or name a smaller directory in source"
)]
pub struct OverLimit(usize, &'static str);

impl ListingBudget {
    pub fn new(choice: &Choice) -> Self {
        Self { is_volume: choice.origin.is_for_tenant, ..Self::default() }
    }

    /// The most bytes of one page. `usual` applies outside volumes.
    pub fn page_limit(&self, usual: usize) -> usize {
        if self.is_volume { MAX_VOLUME_PAGE_BYTES } else { usual }
    }

    pub fn add_page(&self, bytes: usize) -> Result<(), OverLimit> {
        self.check(add(&self.pages, 1), MAX_PAGES, "pages")?;
        self.check(add(&self.received_bytes, bytes), MAX_LISTING_BYTES, "bytes in all pages")
    }

    pub fn add_json_page(&self, text: &[u8]) -> Result<(), OverLimit> {
        self.add_page(text.len())?;
        self.check(parsed_json_bytes(text), MAX_PARSED_BYTES, "bytes of memory for one page")
    }

    pub fn add_entries(&self, count: usize) -> Result<(), OverLimit> {
        self.check(add(&self.entries, count), MOST_ENTRIES, "entries")
    }

    /// Counts a URL or key that is kept. A URL can be much longer than its entry in the page.
    pub fn add_name(&self, name: &str) -> Result<(), OverLimit> {
        self.check(name.len(), MAX_URL_BYTES, "bytes in one URL or key")?;
        self.check(add(&self.name_bytes, name.len()), MOST_URL_BYTES, "bytes in all URLs or keys")
    }

    /// Prints a warning about an entry. A volume's driver would hold all such lines in memory, and show none.
    pub fn warn(&self, warning: impl Display) {
        if !self.is_volume {
            notice!("d7y: {warning}");
        }
    }

    fn check(&self, amount: usize, limit: usize, unit: &'static str) -> Result<(), OverLimit> {
        if self.is_volume && amount > limit { Err(OverLimit(limit, unit)) } else { Ok(()) }
    }
}

pub fn check_files(files: &[Found]) -> Result<()> {
    let count = files.len();
    ensure!(
        count <= MAX_FILES,
        "a volume can have {MAX_FILES} files, and this has {count}; select some with include"
    );
    for Found { path, .. } in files {
        ensure!(
            path.as_os_str().len() <= MAX_PATH_BYTES && path.iter().count() <= MAX_DEPTH,
            "a path in a volume can have {MAX_PATH_BYTES} bytes and {MAX_DEPTH} levels; use exclude to leave out {path:?}"
        );
    }
    Ok(())
}

/// Returns the bytes that the version takes.
pub fn check_version(version: &FileVersion) -> Result<usize> {
    let bytes = version.entity_tag.len() + version.modified.len();
    ensure!(
        bytes <= MAX_VERSION_BYTES,
        "a file's ETag and date exceed a volume's limit of {MAX_VERSION_BYTES} bytes"
    );
    Ok(bytes)
}

/// Compiles the globs into one automaton. Without the braces, each that ends with an extension would get its own cache of 10 MiB.
pub fn glob_set(globs: &[Glob]) -> Result<GlobSet, globset::Error> {
    GlobSet::new(globs.iter().map(|glob| Glob::new(&format!("{{{glob}}}"))).collect::<Result<Vec<_>, _>>()?)
}

fn add(sum: &AtomicUsize, amount: usize) -> usize {
    sum.fetch_add(amount, Ordering::Relaxed) + amount
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_glob_set_matches_as_its_globs_do() {
        for pattern in ["a", "*.bin", "*.{bin,pt}", "**/b", "a/**", "a/**/c.pt", "[ab]", "**", ""] {
            let globs = [Glob::new(pattern).unwrap()];
            for path in ["a", "b", "a/b", "a/b/c.pt", "a/c.pt", "c.bin"] {
                let has = |set: GlobSet| std::path::Path::new(path).ancestors().any(|it| set.is_match(it));
                assert_eq!(
                    has(glob_set(&globs).unwrap()),
                    has(GlobSet::new(&globs).unwrap()),
                    "{pattern} {path}"
                );
            }
        }
    }
}
