//! Files of HTTP origins, as curl would get them: any URL, redirects, the caller's own headers; and those of the origins in `tree`.
//! `Origin::origin_of` alone chooses among them.
//!
//! [`Origin::find_file`] says which version there is, [`Origin::open_file`] reads that version and no other: a response that does not
//! confirm it (`identity`) ends the read. A large file is read over several connections at once, where the origin gives parts and that is faster.

mod client;
mod cookies;
mod dialogue;
mod direct;
pub(crate) mod disk;
mod ftp;
mod identity;
mod link;
mod parts;
mod probe;
mod sftp;
mod signed_url;
mod stream;
mod tree;
mod tree_url;
mod urls;
mod webhdfs;

pub use client::keeps_credentials;
pub use direct::{DirectFile, Parts};
pub(crate) use identity::marks_of;
pub use identity::{
    DATE_SETTLES_AFTER, FileIdentity, Sharing, Unshareable, entity_tag_of, is_resumable, is_same_for_both,
    version_of,
};
pub use link::LinkTarget;
pub use parts::FileParts;
pub use sftp::SshSocket;
pub use signed_url::{Renewal, SignedUrl};
pub use tree::{Listed, ListedKind};
pub use tree_url::{FtpTls, HDFS_USER, TreeProtocol};
pub use urls::{file_url, origin_url};
pub use webhdfs::HDFS_TOKEN;

use std::sync::Arc;

use bytes::Bytes;
use d7y_types::{ByteRange, FileRef, FileVersion, Sha256Digest};
use futures_util::StreamExt;
use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, IF_MATCH, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE, TRANSFER_ENCODING,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use url::Url;

use crate::addresses::Reach;
use crate::error::{OriginError, TreeFault};
use crate::file::client::FileClient;
use crate::file::dialogue::timed;
use crate::file::ftp::FtpPath;
use crate::file::sftp::SftpPath;
use crate::file::stream::WebStream;
use crate::file::tree::{TreeClient, TreePath, TreeStream, not_seen};
use crate::file::urls::tree_url;
use crate::file::webhdfs::HdfsPath;
use crate::origin::Origin;
use crate::proxy::Proxies;
use crate::ranged::{BodyStream, RangeUse, Response};
use crate::registry::Registries;
use crate::transport::{Paused, connector, host_and_port};

/// Headers that are about the connection, or about the part and the version that are asked for: those are not the caller's.
const OURS: [HeaderName; 11] = [
    ACCEPT_ENCODING,
    CONNECTION,
    CONTENT_LENGTH,
    HOST,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
    TRANSFER_ENCODING,
];

/// With what right a file is read.
#[derive(Clone, Default)]
pub struct FileAccess {
    pub(crate) headers: HeaderMap,
    /// Another peer has named the URL: what only this machine can reach is not for it.
    pub(crate) of_stranger: bool,
    /// A pod's author has named it, and may not reach this machine under any address.
    pub(crate) of_pod: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid header; write it as `Name: value`")]
pub struct HeaderError(String);

impl FileAccess {
    /// With the caller's own headers, which go to the host of the URL only.
    ///
    /// # Errors
    /// A header is malformed, or is not the caller's to send.
    pub fn with_headers<'a>(
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, HeaderError> {
        let mut parsed = HeaderMap::new();
        for (name, value) in headers {
            let known =
                HeaderName::from_bytes(name.trim().as_bytes()).ok().filter(|name| !OURS.contains(name));
            let value = HeaderValue::from_str(value.trim()).ok();
            let (Some(known), Some(mut value)) = (known, value) else {
                return Err(HeaderError(name.chars().take(64).collect()));
            };
            value.set_sensitive(true);
            // A login in the URL comes first, and the caller's own header replaces it, as with curl.
            if known == AUTHORIZATION {
                parsed.remove(AUTHORIZATION);
            }
            parsed.append(known, value);
        }
        Ok(Self { headers: parsed, ..Self::default() })
    }

    pub fn of_stranger() -> Self {
        Self::default().restricted()
    }

    /// The same headers, for a caller that may not reach what only this machine can reach.
    #[must_use]
    pub fn restricted(self) -> Self {
        Self { of_stranger: true, ..self }
    }

    #[must_use]
    pub fn for_pod(self) -> Self {
        Self { of_pod: true, ..self.restricted() }
    }

    pub fn is_for_pod(&self) -> bool {
        self.of_pod
    }

    /// The same reach without the caller's headers.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        Self { headers: HeaderMap::new(), ..*self }
    }

    /// True when the caller gave headers, so the file may be one that not everybody can read.
    pub fn has_headers(&self) -> bool {
        !self.headers.is_empty()
    }

    /// A hash of the headers. It is as secret as they are, because a password could be guessed from it.
    pub fn digest(&self) -> Sha256Digest {
        let mut headers: Vec<_> = self.headers.iter().collect();
        // Stable, because the order of one header's values may matter.
        headers.sort_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
        let lines =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.as_bytes().escape_ascii()));
        Sha256Digest::of_fields(lines)
    }
}

impl std::fmt::Debug for FileAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} secret headers", self.headers.len())
    }
}

/// The bytes of one version of a file, in order.
pub struct FileStream(Reading);

enum Reading {
    /// With the offset of its next bytes.
    Whole(BodyStream, u64),
    Range(Box<WebStream>),
    Tree(Box<TreeStream>),
}

enum OfOrigin<W, T> {
    Web(W),
    Tree(T),
}

type FileOrigin = OfOrigin<FileClient, TreeClient>;

impl FileStream {
    fn new(origin: FileOrigin, version: FileVersion, from: u64) -> Self {
        Self(match origin {
            OfOrigin::Web(client) => {
                Reading::Whole(WebStream::new(client, version, from).into_download(RangeUse::default()), from)
            }
            OfOrigin::Tree(client) => {
                // No file there is of a version without a length, which the read then finds.
                let rest = from..version.bytes.unwrap_or(u64::MAX);
                Reading::Tree(Box::new(TreeStream::new(client, version, rest)))
            }
        })
    }

    /// The offset of the next bytes in the file.
    pub fn position(&self) -> u64 {
        match &self.0 {
            Reading::Whole(_, position) => *position,
            Reading::Range(stream) => stream.offset(),
            Reading::Tree(stream) => stream.missing.start,
        }
    }

    /// The next bytes, never empty; none after the last one or after an error.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        match &mut self.0 {
            Reading::Whole(parts, position) => loop {
                match parts.next().await? {
                    Ok(part) if part.is_empty() => {}
                    part => return Some(part.inspect(|part| *position += part.len() as u64)),
                }
            },
            Reading::Range(stream) => stream.read().await.transpose(),
            Reading::Tree(stream) => stream.next().await,
        }
    }
}

impl Origin {
    /// The current version of a file; asks for none of its bytes, or for one.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn find_file(&self, url: &str, access: &FileAccess) -> Result<FileVersion, OriginError> {
        match self.origin_of(url, access)? {
            OfOrigin::Web(client) => {
                Ok(client.patiently(async |client, patience| client.head(patience).await).await?.version())
            }
            OfOrigin::Tree(client) => client.find().await,
        }
    }

    /// Reads this version of a file from this byte on.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend; [`OriginError::Changed`] when there is another version by now.
    pub fn open_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
    ) -> Result<FileStream, OriginError> {
        match self.origin_of_file(file, access)? {
            // Servers lock out whose logins fail.
            OfOrigin::Tree(client) if file.is_private && !access.has_headers() => Err(not_seen(&client.url)),
            OfOrigin::Web(client) => {
                let client = FileClient { digest: file.digest, ..client };
                Ok(FileStream::new(OfOrigin::Web(client), file.version.clone(), from))
            }
            origin => Ok(FileStream::new(origin, file.version.clone(), from)),
        }
    }

    /// The same for a reader that can do something with empty parts, and may have fetched parts of the file through [`Self::file_parts`].
    ///
    /// # Errors
    /// As [`Self::open_file`].
    pub fn download_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
        ranges: RangeUse,
    ) -> Result<BodyStream, OriginError> {
        let OfOrigin::Web(client) = self.origin_of_file(file, access)? else {
            let next = async |mut file: FileStream| Some((file.next().await?, file));
            return Ok(futures_util::stream::unfold(self.open_file(file, access, from)?, next).boxed());
        };
        let client = FileClient { digest: file.digest, ..client };
        Ok(WebStream::new(client, file.version.clone(), from).into_download(ranges))
    }

    /// `None` unless the file is at an HTTP origin, and its version shows that two responses have the same content.
    pub fn file_parts(&self, file: &FileRef, access: &FileAccess) -> Option<FileParts> {
        let OfOrigin::Web(client) = self.origin_of_file(file, access).ok()? else { return None };
        (file.version.is_named() && is_resumable(&file.version, None))
            .then(|| FileParts::new(client, file.version.clone()))
    }

    /// Reads whatever the URL has now, as a plain GET does. After a lost connection it resumes only if that response had a strong validator.
    ///
    /// # Errors
    /// As [`Self::open_file`]; and the URL has to be one of HTTP.
    pub fn open_url(&self, url: &str, access: &FileAccess) -> Result<FileStream, OriginError> {
        Ok(FileStream::new(OfOrigin::Web(self.file_client(url, access)?), FileVersion::default(), 0))
    }

    /// A range of this version of a file, which has to fit in memory.
    ///
    /// # Errors
    /// As [`Self::open_file`]; and the origin has to give ranges.
    pub async fn read_file_part(
        &self,
        url: &str,
        version: FileVersion,
        access: &FileAccess,
        part: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        self.read_file_range(&FileRef::new(url.to_owned(), version), access, part).await
    }

    /// As [`Self::read_file_part`], for a file that a client of the proxy may have named.
    ///
    /// # Errors
    /// As [`Self::read_file_part`].
    pub async fn read_file_range(
        &self,
        file: &FileRef,
        access: &FileAccess,
        part: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        let (range, version) = (part.offset..part.end(), file.version.clone());
        let mut stream = match self.origin_of_file(file, access)? {
            OfOrigin::Web(client) => return FileParts::new(client, version).read(part).await,
            OfOrigin::Tree(client) if file.is_private && !access.has_headers() => {
                return Err(not_seen(&client.url));
            }
            OfOrigin::Tree(client) => TreeStream::new(client, version, range),
        };
        let mut whole = Vec::new();
        while let Some(bytes) = stream.next().await {
            whole.extend_from_slice(&bytes?);
        }
        Ok(whole)
    }

    /// The entries of one directory of an origin with a [`TreeProtocol`].
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn list_directory(&self, url: &str, access: &FileAccess) -> Result<Vec<Listed>, OriginError> {
        match self.origin_of(url, access)? {
            OfOrigin::Web(client) => {
                Err(TreeFault::Absent.at(&host_and_port(&client.url), "HTTP has no directories"))
            }
            OfOrigin::Tree(client) => client.list().await,
        }
    }

    fn origin_of_file(&self, file: &FileRef, access: &FileAccess) -> Result<FileOrigin, OriginError> {
        if !file.is_proxied {
            return self.origin_of(&file.url, access);
        }
        // HTTP and nothing else.
        let client = self.for_proxy()?.file_client(&file.url, &FileAccess::default())?;
        Ok(OfOrigin::Web(FileClient { is_proxied: true, ..client }))
    }

    fn origin_of(&self, url: &str, access: &FileAccess) -> Result<FileOrigin, OriginError> {
        let Some(protocol) = TreeProtocol::of(url) else {
            return self.file_client(url, access).map(OfOrigin::Web);
        };
        let ((url, _), timeouts) = (tree_url(protocol, url)?, &self.config.timeouts);
        let path: Box<dyn TreePath> = match protocol {
            TreeProtocol::Disk => Box::new(self.file_roots.find(&url, timeouts.idle)?),
            TreeProtocol::WebHdfs(scheme) => Box::new(HdfsPath::new(
                self.file_client(&HdfsPath::endpoint(scheme, &url), access)?,
                url.clone(),
            )),
            TreeProtocol::Sftp => {
                timed(SftpPath::new(url.clone(), &access.headers, timeouts.idle)?, &url, timeouts)
            }
            TreeProtocol::Ftp(tls) => {
                let proxies = if access.of_stranger {
                    self.guarded_proxies()
                } else {
                    self.fetcher.transport.proxies.clone()
                };
                let connector = connector(timeouts, &proxies).tcp;
                timed(
                    FtpPath::new(url.clone(), tls, &access.headers, connector, &self.config),
                    &url,
                    timeouts,
                )
            }
        };
        let (retry, no_progress, of_stranger) =
            (self.retry.clone(), timeouts.no_progress, access.of_stranger);
        Ok(OfOrigin::Tree(TreeClient { path, url, retry, no_progress, of_stranger }))
    }

    fn file_client(&self, url: &str, access: &FileAccess) -> Result<FileClient, OriginError> {
        let (url, _) = file_url(url)?;
        let url = Url::parse(&url).map_err(|_| OriginError::Url(String::new()))?;
        let registries = match access {
            FileAccess { of_pod: true, .. } => self.for_proxy()?.registries.clone(),
            FileAccess { of_stranger: true, .. } => self.strangers()?,
            _ => self.registries.clone(),
        };
        let client = registries.client(&host_and_port(&url));
        let (transport, headers, retry) =
            (self.fetcher.transport.clone(), access.headers.clone(), self.retry.clone());
        Ok(FileClient {
            transport,
            client,
            url,
            headers,
            retry,
            is_proxied: false,
            digest: None,
            if_paused: Paused::Wait,
            target: None,
        })
    }

    /// Clients that reach nothing that only this machine can reach.
    pub(crate) fn strangers(&self) -> Result<Arc<Registries>, OriginError> {
        let made = self
            .strangers
            .get_or_init(|| Registries::new(&self.config, &self.guarded_proxies()).ok().map(Arc::new));
        made.clone().ok_or_else(|| {
            OriginError::Url("a certificate file that origin.registries names no longer exists".into())
        })
    }

    fn guarded_proxies(&self) -> Arc<Proxies> {
        Arc::new(Proxies::clone(&self.fetcher.transport.proxies).within(Reach::guarded(self.config.hosts())))
    }
}

#[cfg(feature = "fuzzing")]
pub(crate) fn exercise(text: &[u8]) {
    ftp::exercise(text);
    let _ = webhdfs::refusal(http::StatusCode::FORBIDDEN, text);
    let _ = str::from_utf8(text).map(origin_url);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_the_connection_are_not_the_callers() {
        for (name, value, good) in [
            ("Authorization", " Bearer x ", true),
            ("range", "bytes=0-1", false),
            ("Host", "h", false),
            ("a b", "c", false),
            ("a", "b\nc", false),
        ] {
            assert_eq!(FileAccess::with_headers([(name, value)]).is_ok(), good, "{name}");
        }
    }
}
