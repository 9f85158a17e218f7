//! Requests that download no file: they find its version, who may share it, and whether a URL opens it.

use d7y_types::{FileRef, FileVersion};
use http::HeaderMap;

use crate::error::OriginError;
use crate::file::OfOrigin;
use crate::net::Paused;
use crate::origin::Origin;
use crate::tree::client::TreeClient;
use crate::tree::tree_url::TreeProtocol;
use crate::web::access::FileAccess;
use crate::web::client::FileClient;
use crate::web::identity::{self, FileHead, FileIdentity, Sharing, Unshareable};
use crate::web::parts::FileParts;
use crate::web::samples::{is_small_and_dated, ranges_of, with_hash_of, with_samples};

/// Whether a version that is made of a date and a length has to cover some of the file's bytes too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Samples {
    Needed,
    /// The caller has a digest, or uses no cached copy.
    Unneeded,
}

impl Origin {
    /// As [`Self::find_file`], and says who may share the file. If the caller has headers, the origin may be asked once more without them.
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn identify_file(&self, url: &str, access: &FileAccess) -> Result<FileIdentity, OriginError> {
        let client = match self.origin_of(url, access)? {
            OfOrigin::Web(client) => client,
            OfOrigin::Tree(client) => return identify_in_tree(client, Samples::Needed).await,
        };
        let own = client.head().await?;
        Ok(sampled(identify(client.clone(), &own).await, client, &own).await)
    }

    /// As [`Self::identify_file`], for a caller that can do without a version. A link that is valid for one GET stays valid if it does not
    /// implement HEAD, or if the caller needs no `samples`.
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn identify_download(
        &self,
        url: &str,
        access: &FileAccess,
        samples: Samples,
    ) -> Result<FileIdentity, OriginError> {
        let client = match self.origin_of(url, access)? {
            OfOrigin::Web(client) => client,
            OfOrigin::Tree(client) => return identify_in_tree(client, samples).await,
        };
        let own = client
            .with_retries(async |client, retry_policy| client.head_if_implemented(retry_policy).await)
            .await?;
        Ok(match own {
            Some(own) if samples == Samples::Unneeded => identify(client, &own).await,
            Some(own) if is_small_and_dated(&own.version()) => {
                FileIdentity { version: own.version(), sharing: Sharing::Never(Unshareable::SmallAndDated) }
            }
            Some(own) => sampled(identify(client.clone(), &own).await, client, &own).await,
            None => {
                FileIdentity { version: FileVersion::default(), sharing: Sharing::Never(Unshareable::NoHead) }
            }
        })
    }

    /// True when the HTTP URL that another peer has named opens a file of this length, without any header. One request, for one byte.
    pub async fn opens_file(&self, file: &FileRef, bytes: u64) -> bool {
        let Ok(OfOrigin::Web(client)) = self.origin_of_file(file, &FileAccess::of_stranger()) else {
            return false;
        };
        let client = FileClient { if_paused: Paused::WaitAsProbe, ..client };
        let version = FileVersion { bytes: Some(bytes), ..file.version.clone() };
        let head = client.first_byte(&mut client.retry_policy()).await;
        head.is_ok_and(|head| head.version().bytes == Some(bytes) && head.confirms(&version, None))
    }
}

/// Reads one sample at a time, because an FTP server may allow only one connection.
async fn identify_in_tree(client: TreeClient, samples: Samples) -> Result<FileIdentity, OriginError> {
    let (version, protocol) = (client.find().await?, TreeProtocol::of(&client.url.to_string()));
    // There a version is only a date and a length, which a changed file can keep.
    let is_dated = matches!(protocol, Some(TreeProtocol::Ftp(_) | TreeProtocol::Sftp));
    let Some(bytes @ 1..) = version.bytes.filter(|_| is_dated && samples == Samples::Needed) else {
        return Ok(FileIdentity { version, sharing: Sharing::Cluster });
    };
    let mut all = Vec::new();
    for range in ranges_of(bytes) {
        let mut sample = client.read(version.clone(), range.offset..range.end());
        let Ok(part) = Box::pin(sample.read_to_end()).await else {
            return Ok(FileIdentity { version, sharing: Sharing::Never(Unshareable::NoSamples) });
        };
        all.extend(part);
    }
    Ok(FileIdentity { version: with_hash_of(&all, version), sharing: Sharing::Cluster })
}

async fn identify(client: FileClient, own: &FileHead) -> FileIdentity {
    let (headers, mut anonymous) = (client.headers.clone(), None);
    if !headers.is_empty() && own.may_be_public(&headers) {
        let client = FileClient { headers: HeaderMap::new(), if_paused: Paused::WaitAsProbe, ..client };
        // A GET, because some origins answer anybody's HEAD. Not retried: a failure only keeps the file on this node.
        anonymous = client.first_byte(&mut client.retry_policy()).await.ok();
    }
    identity::identify(&headers, own, anonymous.as_ref())
}

async fn sampled(identity: FileIdentity, client: FileClient, own: &FileHead) -> FileIdentity {
    if matches!(identity.sharing, Sharing::Never(_)) {
        return identity;
    }
    let parts = FileParts::new(client, identity.version.clone(), false);
    let read = |range| parts.read_sample(range);
    match Box::pin(with_samples(identity.version.clone(), own.serves_ranges(), read)).await {
        Ok(version) => FileIdentity { version, ..identity },
        Err(_) => FileIdentity { sharing: Sharing::Never(Unshareable::NoSamples), ..identity },
    }
}
