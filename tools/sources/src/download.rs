//! One file, as its origin is asked for it.

use anyhow::Result;
use d7y_origin::{FileAccess, origin_url};
use d7y_proto::local::Header;
use d7y_types::{FileRef, FileVersion, LayerRef, Sha256Digest};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
pub struct Download {
    pub url: String,
    #[serde(with = "pairs")]
    pub headers: Vec<Header>,
    pub digest: Option<Sha256Digest>,
    /// Without it the origin is asked which one there is.
    pub version: Option<FileVersion>,
}

impl Download {
    pub fn new(url: String, headers: Vec<Header>) -> Self {
        Self { url, headers, digest: None, version: None }
    }

    /// The URL as it is sent, and what goes with it.
    pub fn request(&self) -> Result<(String, FileAccess)> {
        let (url, login) = origin_url(&self.url)?;
        let login = login.as_deref().map(|login| ("Authorization", login));
        let headers = self.headers.iter().map(|header| (header.name.as_str(), header.value.as_str()));
        Ok((url, FileAccess::with_headers(login.into_iter().chain(headers))?))
    }

    pub fn file(&self) -> FileRef {
        FileRef {
            digest: self.digest,
            ..FileRef::new(self.url.clone(), self.version.clone().unwrap_or_default())
        }
    }

    pub fn blob(&self) -> Option<LayerRef> {
        self.file().blob()
    }
}

/// Headers for serde.
pub mod pairs {
    use d7y_proto::local::Header;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(headers: &[Header], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(headers.iter().map(|header| (&header.name, &header.value)))
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<Header>, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(|(name, value)| Header { name, value }).collect())
    }
}
