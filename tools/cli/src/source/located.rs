//! A file whose signed URL is renewed by asking its source again.

use std::sync::Arc;

use anyhow::Result;
use d7y_origin::{DirectFile, FileAccess, Origin, Renewal, SignedUrl};
use futures_util::FutureExt;

use super::found::Found;
use super::{Download, Source};

pub struct Located {
    first: Download,
    url: SignedUrl,
}

impl Located {
    /// `first` is where `source` has located `found`.
    pub fn new(source: &Arc<Source>, found: &Found, first: Download) -> Self {
        let renewal = first.url.contains('?').then(|| renewal(source, found, &first));
        Self { url: SignedUrl::new(first.url.clone(), renewal), first }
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
    Box::new(move || {
        let asked = asked.clone();
        let locate = async move {
            let new = asked.0.locate(&asked.1).await.ok()?;
            // The digest differs when a branch has moved.
            new.digest.is_none_or(|new| Some(new) == digest).then_some(new.url)
        };
        locate.boxed()
    })
}
