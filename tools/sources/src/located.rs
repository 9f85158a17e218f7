//! A file whose signed URL is renewed by asking its source again.

use std::sync::Arc;

use anyhow::{Result, bail};
use d7y_origin::{DirectFile, FileAccess, Origin, Renewal, SignedUrl};
use futures_util::FutureExt;

use super::found::Found;
use super::limits::MAX_URL_BYTES;
use super::{Download, Source};

pub struct Located {
    first: Download,
    url: SignedUrl,
    /// The length in a hub's listing, for a file without a digest. The listing is of one commit, so the length cannot change.
    listed_bytes: Option<u64>,
}

impl Located {
    /// `first` is where `source` has located `found`.
    pub fn new(source: &Arc<Source>, found: &Found, first: Download) -> Self {
        let renewal = first.url.contains('?').then(|| renewal(source, found, &first));
        let is_of_hub = matches!(**source, Source::Hub(_) | Source::ModelScope(_));
        let listed_bytes = found.version.bytes.filter(|_| is_of_hub && first.digest.is_none());
        Self { url: SignedUrl::new(first.url.clone(), renewal), first, listed_bytes }
    }

    /// Fails if a hub has listed the file with another length.
    pub fn check_length(&self, bytes: u64) -> Result<()> {
        let Some(listed) = self.listed_bytes.filter(|listed| *listed != bytes) else { return Ok(()) };
        bail!(
            "the hub lists the file with {listed} bytes, but sent {bytes}; check the hub's endpoint and your token"
        )
    }

    /// With the newest URL.
    pub fn download(&self) -> Download {
        Download { url: self.url.current(), ..self.first.clone() }
    }

    pub fn url(&self) -> &SignedUrl {
        &self.url
    }

    pub fn direct(&self, origin: &Origin) -> Result<DirectFile> {
        let access = match self.first.blob() {
            Some(_) => FileAccess::default(),
            None => self.first.request()?.1,
        };
        Ok(DirectFile::new(origin, self.first.file(), access, self.url.clone()))
    }
}

fn renewal(source: &Arc<Source>, found: &Found, first: &Download) -> Renewal {
    let (asked, digest) = (Arc::new((source.clone(), found.clone())), first.digest);
    // A mount keeps a URL for each file, so an origin must not make them grow.
    let limit = MAX_URL_BYTES.max(2 * first.url.len());
    Box::new(move || {
        let asked = asked.clone();
        let locate = async move {
            let new = asked.0.locate(&asked.1).await.ok().filter(|new| new.url.len() <= limit)?;
            // The digest differs when a branch has moved.
            new.digest.is_none_or(|new| Some(new) == digest).then_some(new.url)
        };
        locate.boxed()
    })
}
