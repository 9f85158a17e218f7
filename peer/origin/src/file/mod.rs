//! Files of HTTP origins, as curl would get them: any URL, redirects, the caller's own headers; and those of the origins in `tree`.
//! `Origin::origin_of` alone chooses among them.
//!
//! [`Origin::find_file`] says which version there is, [`Origin::download_file`] reads that version and no other: a response that does not
//! confirm it (`identity`) ends the read. A large file at object storage is read in parallel ranges.

mod direct;
mod link;
pub(crate) mod probe;
mod signed_url;
mod urls;

pub use direct::{DirectFile, Parts};
pub use link::LinkTarget;
pub use signed_url::{Renewal, SignedUrl};
pub use urls::{file_url, origin_url};

use std::sync::Arc;

use d7y_types::{ByteRange, FileRef, FileVersion};
use url::Url;

use crate::error::{OriginError, TreeFault};
use crate::file::urls::tree_url;
use crate::net::addresses::Connector;
use crate::net::{Paused, host_and_port};
use crate::origin::Origin;
use crate::read::ranged::{BodyStream, RangeUse};
use crate::tree::client::{Listed, TreeClient, TreePath, not_seen};
use crate::tree::ftp::FtpPath;
use crate::tree::sftp::SftpPath;
use crate::tree::tree_url::TreeProtocol;
use crate::tree::webhdfs::HdfsPath;
use crate::web::access::FileAccess;
use crate::web::client::FileClient;
use crate::web::parts::FileParts;
use crate::web::stream::WebRead;

#[expect(clippy::large_enum_variant, reason = "each value is taken apart at once")]
enum OfOrigin {
    Web(FileClient),
    Tree(TreeClient),
}

impl OfOrigin {
    fn download(self, file: &FileRef, from: u64, ranges: RangeUse) -> BodyStream {
        let version = file.version.clone();
        match self {
            Self::Web(client) => WebRead::new(FileClient { digest: file.digest, ..client }, version, from)
                .into_download(ranges),
            Self::Tree(client) => {
                // No file there is of a version without a length, which the read then finds.
                let rest = from..version.bytes.unwrap_or(u64::MAX);
                client.stream(version, rest)
            }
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
            OfOrigin::Web(client) => Ok(client.head().await?.version()),
            OfOrigin::Tree(client) => client.find().await,
        }
    }

    /// Reads this version of a file from this byte on. `ranges` names the parts that the caller fetches through [`Self::file_parts`].
    ///
    /// # Errors
    /// Only what retrying did not or could not mend; [`OriginError::Changed`] when there is another version by now.
    pub fn download_file(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
        ranges: RangeUse,
    ) -> Result<BodyStream, OriginError> {
        Ok(self.origin_of_file(file, access)?.download(file, from, ranges))
    }

    /// `None` unless the file is at an HTTP origin.
    pub fn file_parts(&self, file: &FileRef, access: &FileAccess) -> Option<FileParts> {
        let OfOrigin::Web(client) = self.origin_of_file(file, access).ok()? else { return None };
        Some(FileParts::new(client, file.version.clone(), file.digest.is_some()))
    }

    /// Reads whatever the URL has now, as a plain GET does. After a lost connection it resumes only if that response had a strong validator.
    ///
    /// # Errors
    /// As [`Self::download_file`]; and the URL has to be one of HTTP.
    pub fn open_url(&self, url: &str, access: &FileAccess) -> Result<BodyStream, OriginError> {
        Ok(WebRead::new(self.file_client(url, access)?, FileVersion::default(), 0)
            .into_download(RangeUse::default()))
    }

    /// A range of this version of a file, which has to fit in memory.
    ///
    /// # Errors
    /// As [`Self::download_file`]; and the origin has to give ranges.
    pub async fn read_file_range(
        &self,
        file: &FileRef,
        access: &FileAccess,
        part: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        let (range, version) = (part.offset..part.end(), file.version.clone());
        match self.origin_of_file(file, access)? {
            OfOrigin::Web(client) => FileParts::new(client, version, false).read(part).await,

            OfOrigin::Tree(client) => client.read(version, range).read_to_end().await,
        }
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

    fn origin_of_file(&self, file: &FileRef, access: &FileAccess) -> Result<OfOrigin, OriginError> {
        if !file.is_proxied {
            return match self.origin_of(&file.url, access)? {
                // Servers lock out whose logins fail.
                OfOrigin::Tree(client) if file.is_private && !access.has_headers() => {
                    Err(not_seen(&client.url))
                }
                origin => Ok(origin),
            };
        }
        // HTTP and nothing else.
        let client = self.for_proxy()?.file_client(&file.url, &FileAccess::default())?;
        Ok(OfOrigin::Web(FileClient { is_proxied: true, ..client }))
    }

    fn origin_of(&self, url: &str, access: &FileAccess) -> Result<OfOrigin, OriginError> {
        let Some(protocol) = TreeProtocol::of(url) else {
            return self.file_client(url, access).map(OfOrigin::Web);
        };
        let ((url, _), timeouts) = (tree_url(protocol, url)?, &self.config.timeouts);
        let path: Arc<dyn TreePath> = match protocol {
            TreeProtocol::Disk => Arc::new(self.file_roots.find(&url, timeouts.short_idle())?),
            TreeProtocol::WebHdfs(scheme) => {
                let client = self.file_client(&HdfsPath::endpoint(scheme, &url), access)?;
                Arc::new(HdfsPath::new(client, url.clone()))
            }
            TreeProtocol::Sftp => Arc::new(SftpPath::new(url.clone(), &access.headers, timeouts)?),
            TreeProtocol::Ftp(tls) => {
                let own = &self.fetcher.transport.proxies.reach;
                let reach = access.reach(&self.config).unwrap_or_else(|| own.clone());
                let connector = Connector::new(reach, timeouts.connect.get());
                Arc::new(FtpPath::new(url.clone(), tls, &access.headers, connector, &self.config))
            }
        };
        let (retry_policy, of_stranger) = (self.retry_policy(), access.of_stranger);
        Ok(OfOrigin::Tree(TreeClient { path, url, retry_policy, of_stranger }))
    }

    fn file_client(&self, url: &str, access: &FileAccess) -> Result<FileClient, OriginError> {
        let (url, _) = file_url(url)?;
        let url = Url::parse(&url).map_err(|_| OriginError::Url(String::new()))?;
        Ok(FileClient {
            transport: self.fetcher.transport.clone(),
            client: self.registries_for(access)?.client(&host_and_port(&url)),
            url,
            headers: access.headers.clone(),
            retry: self.retry.clone(),
            is_proxied: false,
            digest: None,
            if_paused: Paused::Wait,
            target: None,
        })
    }
}
