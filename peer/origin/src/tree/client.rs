//! Origins that have directories and no versions in their answers: mounted paths, WebHDFS, FTP, SFTP.
//!
//! Each protocol finds a file's version, reads a range and lists a directory. The version is checked again before the last bytes.

use std::ffi::OsString;
use std::fmt::Display;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use d7y_types::FileVersion;
use futures_util::{StreamExt, stream};

use crate::error::{OriginError, TreeFault};
use crate::net::RetryPolicy;
use crate::read::ranged::BodyStream;
use crate::read::resume::{Protocol, Resumed, Retry};
use crate::tree::tree_url::TreeUrl;

/// Of one directory.
pub(crate) const MAX_ENTRIES: usize = 100_000;
/// The longest listing that is read at once: a page of a bucket, so many entries as WebHDFS writes them, or their URLs, each of which
/// repeats the directory's.
pub(crate) const MAX_LISTING_BYTES: usize = 32 << 20;

/// One path at such an origin. Each call is one attempt.
#[async_trait]
pub(crate) trait TreePath: Send + Sync {
    /// Always with the length, and named.
    async fn version(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError>;

    /// The same for a caller, who may then be given a copy that somebody else has read.
    async fn find(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        self.version(retry_policy).await
    }

    /// Fails unless the file is of this version when it is opened. Only FTP and SFTP may give bytes of a later one then, until the look before the
    /// last ones: nothing may use a part of their files.
    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Box<dyn TreeRead>, OriginError>;

    async fn entries(
        &self,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError>;
}

#[async_trait]
pub(crate) trait TreeRead: Send {
    /// The next bytes of the range, never empty; none after them, or when the origin has sent less.
    async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, OriginError>;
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
    pub path: Arc<dyn TreePath>,
    pub url: TreeUrl,
    pub retry_policy: RetryPolicy,
    /// As in `FileAccess`.
    pub of_stranger: bool,
}

impl TreeClient {
    pub async fn find(&self) -> Result<FileVersion, OriginError> {
        let find = async |retry_policy: &mut RetryPolicy| {
            retry_policy.due().await.begin(&self.url.to_string())?;
            self.path.find(retry_policy).await
        };
        self.retry_policy.renewed().retry(find).await
    }

    pub async fn list(&self) -> Result<Vec<Listed>, OriginError> {
        let list = async |retry_policy: &mut RetryPolicy| {
            retry_policy.due().await.begin(&self.url.to_string())?;
            self.path.entries(retry_policy).await
        };
        let entries = self.retry_policy.renewed().retry(list).await?;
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

    pub fn read(&self, version: FileVersion, missing: Range<u64>) -> Resumed<TreeRange> {
        let (path, url, retry_policy) = (self.path.clone(), self.url.clone(), self.retry_policy.renewed());
        Resumed::new(TreeRange { client: Self { path, url, retry_policy, ..*self }, version, missing })
    }

    pub fn stream(self, version: FileVersion, range: Range<u64>) -> BodyStream {
        let next = async |mut it: Box<Resumed<TreeRange>>| Ok(it.next().await?.map(|part| (part, it)));
        stream::try_unfold(Box::new(self.read(version, range)), next).boxed()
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
    match (&*found.entity_tag, found.bytes) == (crate::without_samples(wanted), wanted.bytes) {
        true => Ok(()),
        false => Err(OriginError::Changed { host: url.to_string() }),
    }
}

/// A range of one version of a file.
pub(crate) struct TreeRange {
    client: TreeClient,
    version: FileVersion,
    missing: Range<u64>,
}

impl Retry for TreeRange {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        use TreeFault::{Absent, Denied};
        let is_hidden = self.client.of_stranger
            && matches!(
                error,
                OriginError::Changed { .. } | OriginError::Tree { fault: Absent | Denied, .. }
            );
        if is_hidden { Err(not_seen(&self.client.url)) } else { self.client.retry_policy.after(error) }
    }
}

impl Protocol for TreeRange {
    /// It is closed before the last check of the version, which needs a connection of its own.
    type Connection = Option<Box<dyn TreeRead>>;

    async fn open(&mut self) -> Result<Option<Self::Connection>, OriginError> {
        if self.missing.is_empty() {
            return Ok(None);
        }
        let TreeClient { path, url, retry_policy, .. } = &mut self.client;
        retry_policy.due().await.begin(&url.to_string())?;
        Ok(Some(Some(path.read(&self.version, self.missing.clone(), retry_policy).await?)))
    }

    async fn read(&mut self, read: &mut Self::Connection) -> Result<Option<Bytes>, OriginError> {
        let Self { client: TreeClient { path, url, retry_policy, .. }, version, missing } = self;
        let reading = match read {
            Some(reading) => reading,
            None if missing.is_empty() => return Ok(None),
            None => return Err(TreeFault::Passing.at(url, "the check of the version was interrupted")),
        };
        let Some(bytes) = reading.next(retry_policy).await? else {
            let problem = format!("the file ends at byte {} of {}", missing.start, missing.end);
            return Err(TreeFault::Passing.at(url, problem));
        };
        let (count, left) = (bytes.len() as u64, missing.end - missing.start);
        if count >= left {
            if count > left || reading.next(retry_policy).await?.is_some() {
                return Err(TreeFault::Unusable.at(url, "the server sent more bytes than requested"));
            }
            *read = None;
            expect_version(url, &path.version(retry_policy).await?, version)?;
        }
        retry_policy.arrived();
        retry_policy.advanced(count);
        missing.start += count;
        Ok(Some(bytes))
    }
}
