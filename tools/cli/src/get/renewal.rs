//! New signed URLs for a download that outlasts the first one.

use crate::source::found::Found;
use crate::source::{Download, Source};

/// New URLs in a row that brought no byte. After them the refusal is not one of an expired URL.
const MAX_FRUITLESS: u32 = 2;

/// The location of one file, which changes when its signature expires.
pub struct Located<'a> {
    source: &'a Source,
    file: &'a Found,
    first: &'a Download,
    renewed: Option<Download>,
    /// The bytes that had arrived at the last renewal.
    position: u64,
    fruitless: u32,
}

impl<'a> Located<'a> {
    pub fn new(source: &'a Source, file: &'a Found, first: &'a Download) -> Self {
        Self { source, file, first, renewed: None, position: 0, fruitless: 0 }
    }

    pub fn download(&self) -> &Download {
        self.renewed.as_ref().unwrap_or(self.first)
    }

    /// Locates the file again after its URL was refused at byte `position`. False when there is no other URL to try.
    pub async fn renew(&mut self, position: u64) -> bool {
        self.fruitless = if position == self.position { self.fruitless + 1 } else { 0 };
        self.position = position;
        if self.fruitless > MAX_FRUITLESS || !self.first.url.contains('?') {
            return false;
        }
        let Ok(new) = Box::pin(self.source.locate(self.file)).await else { return false };
        // The digest differs when a branch has moved.
        if new.url == self.download().url
            || new.digest.is_some_and(|digest| Some(digest) != self.first.digest)
        {
            return false;
        }
        self.renewed = Some(Download { digest: self.first.digest, ..new });
        true
    }
}
