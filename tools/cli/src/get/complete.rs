//! Recognises a directory that has all files of a commit, without a request to the hub.
//!
//! An extended attribute of the directory lists the files, and has one hash of all their digests. So the directory gets no extra file.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Result;
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, stream};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::checksum::{self, Sha256};
use crate::source::Source;
use crate::source::args::Choice;
use crate::source::found::Found;

const ATTRIBUTE: &str = "user.d7y.complete";
/// The most that Linux allows for an attribute, and the most that it may unpack to.
const MAX_BYTES: usize = 64 << 10;
const MAX_UNPACKED_BYTES: usize = 16 << 20;
const FILES_AT_ONCE: usize = 16;

/// The hash of the request, the hash of the files' digests, and each file's path and length.
type Stored = (Sha256Digest, Sha256Digest, Vec<(PathBuf, u64)>);

pub struct Record<'a> {
    directory: &'a Path,
    request: Sha256Digest,
}

impl<'a> Record<'a> {
    /// `None` unless the source is a hub's commit.
    pub async fn of(source: &Source, choice: &Choice, directory: &'a Path) -> Result<Option<Self>> {
        let Source::Hub(repository) = source else { return Ok(None) };
        let patterns = [&choice.include, &choice.exclude]
            .map(|globs| globs.iter().map(|it| it.glob()).collect::<Vec<_>>());
        let request = |url| Sha256Digest::of_fields([url, format!("{patterns:?}")]);
        Ok(repository.pinned_url().await?.map(|url| Self { directory, request: request(url) }))
    }

    /// The lengths of the files, if an earlier command completed this request and their bytes have not changed.
    pub async fn verify(&self, max_files: Option<usize>) -> Option<Vec<u64>> {
        let mut packed = vec![0; MAX_BYTES];
        let bytes = getxattr(self.directory, ATTRIBUTE, &mut packed[..]).ok()?;
        let text = zstd::bulk::decompress(&packed[..bytes], MAX_UNPACKED_BYTES).ok()?;
        let (request, digests, files): Stored = serde_json::from_slice(&text).ok()?;
        let is_there = |(path, bytes): &(PathBuf, u64)| self.length(path) == Some(*bytes);
        (request == self.request
            && max_files.is_none_or(|most| files.len() <= most)
            && files.iter().all(is_there))
        .then_some(())?;
        let found = self.hash(files.iter().map(|(path, _)| (path, None))).await?;
        (found == digests).then(|| files.into_iter().map(|(_, bytes)| bytes).collect())
    }

    /// If the file system cannot store the record, the next command asks the hub.
    pub async fn write(&self, files: &[Found]) -> Option<()> {
        let digests = self.hash(files.iter().map(|file| (&file.path, file.digest))).await?;
        let listed = files.iter().map(|file| Some((file.path.clone(), self.length(&file.path)?)));
        let stored: Stored = (self.request, digests, listed.collect::<Option<_>>()?);
        let packed = zstd::bulk::compress(&serde_json::to_vec(&stored).ok()?, 0).ok()?;
        setxattr(self.directory, ATTRIBUTE, &packed, XattrFlags::empty()).ok()
    }

    /// Reads the files whose digest is not given.
    async fn hash(
        &self,
        files: impl Iterator<Item = (&PathBuf, Option<Sha256Digest>)>,
    ) -> Option<Sha256Digest> {
        let digests = files.map(async |(path, known)| {
            if known.is_some() {
                return known;
            }
            let (bytes, file) = (self.length(path)?, File::open(self.directory.join(path)).ok()?.into());
            Some(checksum::read(&file, bytes, Sha256::new(), Sha256::update, drop).await.ok()?.finish())
        });
        let digests: Vec<_> = stream::iter(digests).buffered(FILES_AT_ONCE).collect().await;
        let digests: Option<Vec<_>> = digests.into_iter().map(|digest| Some(digest?.to_hex())).collect();
        digests.map(Sha256Digest::of_fields)
    }

    fn length(&self, path: &Path) -> Option<u64> {
        self.directory.join(path).metadata().ok().filter(std::fs::Metadata::is_file).map(|it| it.len())
    }
}
