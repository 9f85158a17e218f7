//! Recognises a directory that has all files of a commit, without a request to the hub.
//!
//! An extended attribute of the directory lists the files, and has one hash of all their digests. So the directory gets no extra file.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Result;
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, stream};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::checksum::digest_of;
use crate::source::Source;
use crate::source::args::Choice;
use crate::source::found::Found;

/// For all files, and for the last selection by patterns.
const ATTRIBUTES: [&str; 2] = ["user.d7y.complete", "user.d7y.selected"];
/// The most that Linux allows for an attribute, and the most that it may unpack to.
const MAX_BYTES: usize = 64 << 10;
const MAX_UNPACKED_BYTES: usize = 16 << 20;
const FILES_AT_ONCE: usize = 16;

/// The hash of the request, the hash of the files' digests, and each file's path and length.
type Stored = (Sha256Digest, Sha256Digest, Vec<(PathBuf, u64)>);

pub struct Record<'a> {
    directory: &'a Path,
    attribute: &'static str,
    request: Sha256Digest,
}

impl<'a> Record<'a> {
    /// `None` unless the source is a hub's commit.
    pub async fn of(source: &Source, choice: &Choice, directory: &'a Path) -> Result<Option<Self>> {
        let Source::Hub(repository) = source else { return Ok(None) };
        let patterns = [&choice.include, &choice.exclude]
            .map(|globs| globs.iter().map(|it| it.glob()).collect::<Vec<_>>());
        let request = |url| Sha256Digest::of_fields([url, format!("{patterns:?}")]);
        let attribute = ATTRIBUTES[usize::from(patterns.iter().any(|globs| !globs.is_empty()))];
        Ok(repository.pinned_url().await?.map(|url| Self { directory, attribute, request: request(url) }))
    }

    /// The lengths of the files, if an earlier command completed this request and their bytes have not changed.
    pub async fn verify(&self, max_files: Option<usize>) -> Option<Vec<u64>> {
        let mut packed = vec![0; MAX_BYTES];
        let bytes = getxattr(self.directory, self.attribute, &mut packed[..]).ok()?;
        let text = zstd::bulk::decompress(&packed[..bytes], MAX_UNPACKED_BYTES).ok()?;
        let (request, digests, files): Stored = serde_json::from_slice(&text).ok()?;
        let is_there = |(path, bytes): &(PathBuf, u64)| self.length(path) == Some(*bytes);
        (request == self.request
            && max_files.is_none_or(|most| files.len() <= most)
            && files.iter().all(is_there))
        .then_some(())?;
        let found = files.iter().map(async |(path, bytes)| {
            digest_of(&File::open(self.directory.join(path)).ok()?.into(), *bytes).await.ok()
        });
        let found = hash_of(stream::iter(found).buffered(FILES_AT_ONCE).collect::<Vec<_>>().await)?;
        (found == digests).then(|| files.into_iter().map(|(_, bytes)| bytes).collect())
    }

    /// Takes the digests of the downloaded bytes, because a file may have been changed since. If the file system cannot store the record,
    /// the next command asks the hub.
    pub fn write(&self, files: &[(&Found, Option<Sha256Digest>)]) -> Option<()> {
        let digests = hash_of(files.iter().map(|(_, digest)| *digest))?;
        let listed = files.iter().map(|(file, _)| Some((file.path.clone(), self.length(&file.path)?)));
        let stored: Stored = (self.request, digests, listed.collect::<Option<_>>()?);
        let packed = zstd::bulk::compress(&serde_json::to_vec(&stored).ok()?, 0).ok()?;
        setxattr(self.directory, self.attribute, &packed, XattrFlags::empty()).ok()
    }

    fn length(&self, path: &Path) -> Option<u64> {
        self.directory.join(path).metadata().ok().filter(std::fs::Metadata::is_file).map(|it| it.len())
    }
}

fn hash_of(digests: impl IntoIterator<Item = Option<Sha256Digest>>) -> Option<Sha256Digest> {
    let digests: Option<Vec<_>> = digests.into_iter().map(|digest| Some(digest?.to_hex())).collect();
    digests.map(Sha256Digest::of_fields)
}
