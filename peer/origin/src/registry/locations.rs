//! The storage URLs to which a registry has redirected requests for blobs. A range that is requested there saves a round trip.
//!
//! They belong to one [`Fetcher`](super::Fetcher), and so to its logins. A URL outlives the login that obtained it, so it proves no access.

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use url::Url;

/// The blobs of a few dozen images that are read at the same time. A signed URL has up to 2 KiB.
const MAX_LOCATIONS: NonZeroUsize = NonZeroUsize::new(512).expect("not zero");

/// By the blob's URL at the registry.
#[derive(Debug)]
pub(crate) struct Locations(Mutex<LruCache<Url, Location>>);

#[derive(Debug)]
enum Location {
    Untried(Url),
    Working(Url),
    /// The blob's first URL was refused. It is probably good for one request, or needs the registry's login.
    Unusable,
}

impl Default for Locations {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_LOCATIONS)))
    }
}

impl Locations {
    pub fn get(&self, blob: &Url) -> Option<Url> {
        match self.0.lock().get(blob)? {
            Location::Untried(url) | Location::Working(url) => Some(url.clone()),
            Location::Unusable => None,
        }
    }

    pub fn note_redirect(&self, blob: Url, storage: &Url) {
        self.0.lock().get_or_insert(blob, || Location::Untried(storage.clone()));
    }

    pub fn note_success(&self, blob: Url, storage: Url) {
        self.0.lock().put(blob, Location::Working(storage));
    }

    /// The next request goes to the registry, and keeps its new URL unless an untried one was refused.
    ///
    /// Parallel reads find a URL expired one after another, so `storage` may have been replaced already. Its failure is then ignored.
    pub fn note_failure(&self, blob: Url, storage: &Url, is_refusal: bool) {
        let mut all = self.0.lock();
        match all.peek(&blob) {
            Some(Location::Untried(url)) if url == storage && is_refusal => {
                all.put(blob, Location::Unusable);
            }
            Some(Location::Untried(url) | Location::Working(url)) if url == storage => {
                all.pop(&blob);
            }
            _ => {}
        }
    }
}
