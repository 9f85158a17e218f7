//! Origins that have directories and no versions in their answers: mounted paths, WebHDFS, FTP, SFTP.
//!
//! Each says what a file is like now, gives a range of it, and lists a directory. Retries, going on where a read broke off, and the look
//! at the version before the last bytes are given, are the same for all, and here.

use std::ffi::OsString;
use std::fmt::Display;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d7y_types::FileVersion;

use crate::config::RetryConfig;
use crate::error::{OriginError, TreeFault};
use crate::net::Patience;
use crate::tree::tree_url::TreeUrl;
use crate::web::client::rest;

/// Of one directory.
pub(crate) const MAX_ENTRIES: usize = 100_000;
/// So many entries, as WebHDFS writes them; and their URLs, each of which repeats the directory's.
pub(crate) const MAX_LISTING_BYTES: usize = 32 << 20;

/// One path at such an origin. Each call is one attempt.
#[async_trait]
pub(crate) trait TreePath: Send + Sync {
    /// Always with the length, and named.
    async fn version(&self, patience: &mut Patience) -> Result<FileVersion, OriginError>;

    /// The same for a caller, who may then be given a copy that somebody else has read.
    async fn find(&self, patience: &mut Patience) -> Result<FileVersion, OriginError> {
        self.version(patience).await
    }

    /// Fails unless the file is of this version when it is opened. Only FTP and SFTP may give bytes of a later one then, until the look before the
    /// last ones: nothing may use a part of their files.
    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        patience: &mut Patience,
    ) -> Result<Box<dyn TreeRead>, OriginError>;

    async fn entries(&self, patience: &mut Patience) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError>;
}

#[async_trait]
pub(crate) trait TreeRead: Send {
    /// The next bytes of the range, never empty; none after them, or when the origin has sent less.
    async fn next(&mut self, patience: &mut Patience) -> Result<Option<Bytes>, OriginError>;
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub url: String,
    /// Without a slash, and neither `.` nor `..`.
    pub name: OsString,
    pub kind: ListedKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListedKind {
    File,
    Directory,
    /// A link, which may lead to a file, or a device.
    Other,
}

pub(crate) struct TreeClient {
    pub path: Box<dyn TreePath>,
    pub url: TreeUrl,
    pub retry: RetryConfig,
    pub no_progress: Duration,
    /// As in `FileAccess`.
    pub of_stranger: bool,
}

impl TreeClient {
    pub async fn find(&self) -> Result<FileVersion, OriginError> {
        let mut patience = self.patience();
        loop {
            patience.begin(&self.url.to_string())?;
            match self.path.find(&mut patience).await {
                Ok(version) => return Ok(version),
                Err(error) => rest(&mut patience, error).await?,
            }
        }
    }

    pub async fn list(&self) -> Result<Vec<Listed>, OriginError> {
        let mut patience = self.patience();
        let entries = loop {
            patience.begin(&self.url.to_string())?;
            match self.path.entries(&mut patience).await {
                Ok(entries) => break entries,
                Err(error) => rest(&mut patience, error).await?,
            }
        };
        if entries.len() > MAX_ENTRIES {
            return Err(TreeFault::Unusable
                .at(&self.url, format!("the directory has more than {MAX_ENTRIES} entries")));
        }
        let astray = || {
            TreeFault::Unusable
                .at(&self.url, "the directory lists a name that leads outside it or is too long")
        };
        let mut bytes = 0;
        let listed = entries.into_iter().map(|(name, kind)| {
            let url = self.url.child(&name).ok_or_else(astray)?.with_query();
            bytes += url.len();
            if bytes > MAX_LISTING_BYTES {
                let problem = format!("the URLs of its entries have more than {MAX_LISTING_BYTES} bytes");
                return Err(TreeFault::Unusable.at(&self.url, problem));
            }
            Ok(Listed { url, name: OsString::from_vec(name), kind })
        });
        listed.collect()
    }

    fn patience(&self) -> Patience {
        Patience::new(self.retry.clone(), self.no_progress)
    }
}

/// The refusal for another peer, which may see other files under the same names, and is not to learn which ones there are here. It reads
/// for itself then.
pub(crate) fn not_seen(url: &impl Display) -> OriginError {
    TreeFault::Denied.at(url, "this peer sees another version of the file than the one that was requested")
}

/// All of it has to be the same: a version that leaves something out would fit any file.
pub(crate) fn expect_version(
    url: &TreeUrl,
    found: &FileVersion,
    wanted: &FileVersion,
) -> Result<(), OriginError> {
    match (&found.entity_tag, found.bytes) == (&wanted.entity_tag, wanted.bytes) {
        true => Ok(()),
        false => Err(OriginError::Changed { host: url.to_string() }),
    }
}

/// A range of one version of a file, over as many attempts as it takes.
pub(crate) struct TreeStream {
    client: TreeClient,
    version: FileVersion,
    pub missing: Range<u64>,
    patience: Patience,
    read: Option<Box<dyn TreeRead>>,
}

impl TreeStream {
    pub fn new(client: TreeClient, version: FileVersion, missing: Range<u64>) -> Self {
        Self { patience: client.patience(), client, version, missing, read: None }
    }

    /// As `FileStream::next`.
    pub async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        while !self.missing.is_empty() {
            let error = match self.attempt().await {
                Ok(bytes) => return Some(Ok(bytes)),
                Err(error) => error,
            };
            self.read = None;
            if let Err(error) = rest(&mut self.patience, error).await {
                self.missing.end = self.missing.start;
                let is_of_view = matches!(
                    error,
                    OriginError::Changed { .. }
                        | OriginError::Tree { fault: TreeFault::Absent | TreeFault::Denied, .. }
                );
                let is_kept_back = self.client.of_stranger && is_of_view;
                return Some(Err(if is_kept_back { not_seen(&self.client.url) } else { error }));
            }
        }
        None
    }

    async fn attempt(&mut self) -> Result<Bytes, OriginError> {
        let Self { client: TreeClient { path, url, .. }, version, missing, patience, read } = self;
        let reading = match read {
            Some(reading) => reading,
            None => {
                patience.begin(&url.to_string())?;
                read.insert(path.read(version, missing.clone(), patience).await?)
            }
        };
        let Some(bytes) = reading.next(patience).await? else {
            let problem = format!("the file ends at byte {} of {}", missing.start, missing.end);
            return Err(TreeFault::Passing.at(url, problem));
        };
        let (count, left) = (bytes.len() as u64, missing.end - missing.start);
        if count >= left {
            if count > left || reading.next(patience).await?.is_some() {
                return Err(TreeFault::Unusable.at(url, "the server sent more bytes than requested"));
            }
            *read = None;
            expect_version(url, &path.version(patience).await?, version)?;
        }
        patience.arrived(count);
        patience.advanced(count);
        missing.start += count;
        Ok(bytes)
    }
}
