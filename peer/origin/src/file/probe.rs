//! Requests that download no file: they find its version, who may share it, and whether a URL opens it.

use d7y_types::{FileRef, FileVersion};
use http::HeaderMap;

use crate::error::OriginError;
use crate::file::OfOrigin;
use crate::net::Paused;
use crate::origin::Origin;
use crate::web::access::FileAccess;
use crate::web::client::FileClient;
use crate::web::identity::{self, FileHead, FileIdentity, Sharing, Unshareable};

impl Origin {
    /// As [`Self::find_file`], and says who may share the file. If the caller has headers, the origin may be asked once more without them.
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn identify_file(&self, url: &str, access: &FileAccess) -> Result<FileIdentity, OriginError> {
        let client = match self.origin_of(url, access)? {
            OfOrigin::Web(client) => client,
            OfOrigin::Tree(client) => {
                return Ok(FileIdentity { version: client.find().await?, sharing: Sharing::Cluster });
            }
        };
        let own = client.head().await?;
        Ok(identify(client, &own).await)
    }

    /// As [`Self::identify_file`], for a caller that can do without a version. A link that is valid for one GET stays valid.
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn identify_download(
        &self,
        url: &str,
        access: &FileAccess,
    ) -> Result<FileIdentity, OriginError> {
        let OfOrigin::Web(client) = self.origin_of(url, access)? else {
            return self.identify_file(url, access).await;
        };
        let own =
            client.patiently(async |client, patience| client.head_if_implemented(patience).await).await?;
        Ok(match own {
            Some(own) => identify(client, &own).await,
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
        let head = client.first_byte(&mut client.patience()).await;
        head.is_ok_and(|head| head.version().bytes == Some(bytes) && head.confirms(&version, None))
    }
}

async fn identify(client: FileClient, own: &FileHead) -> FileIdentity {
    let (headers, mut anonymous) = (client.headers.clone(), None);
    if !headers.is_empty() && own.may_be_public(&headers) {
        let client = FileClient { headers: HeaderMap::new(), if_paused: Paused::WaitAsProbe, ..client };
        // A GET, because some origins answer anybody's HEAD. Not retried: a failure only keeps the file on this node.
        anonymous = client.first_byte(&mut client.patience()).await.ok();
    }
    identity::identify(&headers, own, anonymous.as_ref())
}
