//! Ranges of a file that are read beside its download.

use d7y_types::{ByteRange, FileVersion};

use crate::error::OriginError;
use crate::web::client::FileClient;
use crate::web::identity::is_resumable;
use crate::web::stream::WebRead;

/// One version of a file at an HTTP origin. Clones share the target of a redirect.
#[derive(Clone)]
pub struct FileParts {
    client: FileClient,
    version: FileVersion,
    has_digest: bool,
}

impl FileParts {
    pub(crate) fn new(client: FileClient, version: FileVersion, has_digest: bool) -> Self {
        Self { client: FileClient { target: Some(Default::default()), ..client }, version, has_digest }
    }

    /// True if the file's version or digest shows that two responses have the same content.
    pub fn has_one_content(&self) -> bool {
        (self.version.is_named() || self.has_digest) && is_resumable(&self.version, None)
    }

    /// True if the file comes from object storage, as far as earlier requests have shown.
    pub fn is_at_storage(&self) -> bool {
        self.client.is_at_storage()
    }

    /// Exactly this range, which has to fit in memory.
    ///
    /// # Errors
    /// As [`Origin::read_file_range`](crate::Origin::read_file_range).
    pub async fn read(&self, range: ByteRange) -> Result<Vec<u8>, OriginError> {
        WebRead::exactly(self.client.clone(), self.version.clone(), range.offset..range.end())
            .into_vec()
            .await
    }

    /// As [`Self::read`], but the file's beginning may come from a server without ranges.
    pub(crate) async fn read_sample(&self, range: ByteRange) -> Result<Vec<u8>, OriginError> {
        if range.offset > 0 {
            return self.read(range).await;
        }
        WebRead::of_range(self.client.clone(), self.version.clone(), 0..range.end()).into_vec().await
    }
}
