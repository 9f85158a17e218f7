//! Files that an origin or a list names, and the choice among them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Result, bail, ensure};
use d7y_types::{FileVersion, Sha256Digest};
use d7y_volume::Reason;
use globset::{Glob, GlobSet};
use percent_encoding::{percent_decode_str, percent_encode_byte};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::problem::Problem;

/// A listing without end ends here.
pub const MOST_ENTRIES: usize = 100_000;
/// Their URLs: so many of the longest would have 1.6 GB.
pub const MOST_URL_BYTES: usize = 32 << 20;

/// All entries so far of the directories below one.
#[derive(Default)]
pub struct ListingSize {
    entries: usize,
    bytes: usize,
}

impl ListingSize {
    pub fn add(&mut self, url: &str) -> Result<()> {
        (self.entries, self.bytes) = (self.entries + 1, self.bytes + url.len());
        ensure!(
            self.entries <= MOST_ENTRIES && self.bytes <= MOST_URL_BYTES,
            "there are more than {MOST_ENTRIES} files, or their URLs have more than {MOST_URL_BYTES} bytes; download one directory at a time"
        );
        Ok(())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Its URL; in a bucket its key.
    pub name: String,
    /// Below the directory that is filled.
    #[serde(serialize_with = "write_path", deserialize_with = "read_path")]
    pub path: PathBuf,
    pub digest: Option<Sha256Digest>,
    /// As far as the listing says.
    pub version: FileVersion,
    /// A tar of the files that are meant.
    pub is_archive: bool,
    pub is_executable: bool,
}

impl Found {
    pub fn new(name: String, path: PathBuf) -> Self {
        Self { name, path, ..Self::default() }
    }
}

/// It need not be UTF-8.
fn write_path<S: Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
    path.as_os_str().serialize(to)
}

fn read_path<'a, D: Deserializer<'a>>(from: D) -> Result<PathBuf, D::Error> {
    OsString::deserialize(from).map(PathBuf::from)
}

/// What comes last in the path of a URL.
pub fn name_of(url: &str) -> Result<String> {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let name =
        path.split_once("://").and_then(|(_, rest)| rest.split('/').skip(1).last()).unwrap_or_default();
    match name {
        _ if !path.contains("://") => bail!("{path:?} is not a URL; it must begin with http:// or https://"),
        "" | "." | ".." => {
            bail!("the URL has no file name; use -r to download a directory, or -o to give an output path")
        }
        name => Ok(name.to_owned()),
    }
}

/// The name that wget gives to the file at a URL, without the query.
pub fn file_name_of(url: &str) -> Result<OsString> {
    name_of(url).map(|name| file_name(&name))
}

/// Decodes one segment of a URL's path. Slashes, control characters, `.` and `..` stay escaped.
pub fn file_name(segment: &str) -> OsString {
    let mut name = Vec::new();
    for byte in percent_decode_str(segment) {
        match byte == b'/' || byte.is_ascii_control() {
            true => name.extend(percent_encode_byte(byte).bytes()),
            false => name.push(byte),
        }
    }
    if matches!(&name[..], b"." | b"..") { segment.into() } else { OsString::from_vec(name) }
}

/// The digest of a file, of which the user, a list and its origin may each have said one.
pub fn agreed(said: [Option<Sha256Digest>; 2]) -> Result<Option<Sha256Digest>> {
    match said {
        [Some(first), Some(other)] if first != other => {
            bail!("the file is listed with the digest {other}, but {first} was requested")
        }
        [first, other] => Ok(first.or(other)),
    }
}

/// A path that somebody else has chosen, if it stays below the directory that it is put into.
pub fn below(path: impl AsRef<Path>) -> Result<PathBuf> {
    let path = path.as_ref();
    let parts: Vec<_> = path.components().filter(|part| *part != Component::CurDir).collect();
    let is_below = !parts.is_empty() && parts.iter().all(|part| matches!(part, Component::Normal(_)));
    ensure!(is_below, "{path:?} is not a valid path below the output directory");
    Ok(parts.into_iter().collect())
}

/// The files that a glob of `include` matches, or all without one, and none of `exclude`. A glob may name a directory.
pub fn choose(mut files: Vec<Found>, include: &[Glob], exclude: &[Glob]) -> Result<Vec<Found>> {
    let listed = files.len();
    ensure!(listed > 0, "no files are listed at this URL");
    let mut matches = matched(&files, include)?.into_iter().zip(matched(&files, exclude)?);
    files.retain(|_| {
        matches.next().is_some_and(|(included, excluded)| (included || include.is_empty()) && !excluded)
    });
    if files.is_empty() {
        let cause = format!("none of the {listed} files is selected");
        let message = format!("--include and --exclude leave none of the {listed} files");
        bail!(Problem::with_message(Reason::Selection, cause, message));
    }
    // Checked only now, so that --exclude can leave out an object whose key has `..` in it.
    files.iter().filter(|file| !file.is_archive).try_for_each(|file| below(&file.path).map(drop))?;
    let mut paths = BTreeSet::new();
    match files.iter().find(|file| !paths.insert(&file.path)) {
        Some(twice) => {
            bail!("two files would be written to {}; give each its own path", twice.path.display())
        }
        None => Ok(files),
    }
}

/// Says for each file whether a glob matches it. The globs take turns, because each can fill a cache of 10 MiB.
fn matched(files: &[Found], globs: &[Glob]) -> Result<Vec<bool>> {
    let mut matched = vec![false; files.len()];
    for glob in globs {
        let glob = GlobSet::new([glob])?;
        for (file, is_matched) in files.iter().zip(&mut matched) {
            *is_matched = *is_matched || file.path.ancestors().any(|path| glob.is_match(path));
        }
    }
    Ok(matched)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leads_out() {
        assert_eq!(below("./a//b c").unwrap(), Path::new("a/b c"));
        for path in ["", ".", "/etc/passwd", "../a", "a/../../b"] {
            assert!(below(path).is_err(), "{path}");
        }
    }

    #[test]
    fn file_names_are_decoded_once() {
        let cases: [(_, &[u8]); 5] = [
            ("1.0%2Bcpu+x", b"1.0+cpu+x"),
            ("caf%E9%2520", b"caf\xe9%20"),
            ("a%20b%2fc%0a%00", b"a b%2Fc%0A%00"),
            ("%2e%2e", b"%2e%2e"),
            ("100%", b"100%"),
        ];
        for (segment, name) in cases {
            assert_eq!(file_name(segment).into_vec(), name, "{segment}");
        }
    }
}
