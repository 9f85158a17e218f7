//! The stores' last word on objects, for `revalidateAfter`.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use lru::LruCache;

use super::call::Resource;

const MAX_HEADS: NonZeroUsize = NonZeroUsize::new(8192).expect("not zero");
/// S3 allows 2 KiB of metadata.
const MAX_HEAD_BYTES: usize = 4096;

/// An object, and whether its checksums were asked for.
pub type HeadKey = (Resource, bool);

pub struct Heads {
    /// Each with its key as it was written.
    known: LruCache<HeadKey, (Instant, String, HeaderMap)>,
    /// The last write through this peer.
    written: Option<Instant>,
}

impl Heads {
    pub fn new() -> Self {
        Self { known: LruCache::new(MAX_HEADS), written: None }
    }

    pub fn get(&mut self, asked: &HeadKey, fresh_for: Duration) -> Option<HeaderMap> {
        self.known
            .get(&(folded(&asked.0), asked.1))
            .filter(|(since, key, _)| since.elapsed() < fresh_for && *key == asked.0.key)
            .map(|(.., head)| head.clone())
    }

    /// The answer to a question of that moment, unless a write may have overtaken it.
    pub fn put(&mut self, asked: HeadKey, since: Instant, head: &HeaderMap) {
        if self.written < Some(since)
            && head.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>()
                <= MAX_HEAD_BYTES
        {
            // Each value is a part of the connection's whole buffer, and would keep that.
            let own = head.iter().filter_map(|(name, value)| {
                Some((name.clone(), HeaderValue::from_bytes(value.as_bytes()).ok()?))
            });
            self.known.put((folded(&asked.0), asked.1), (since, asked.0.key, own.collect()));
        }
    }

    /// For a bucket, all: the keys of DeleteObjects are in its body.
    pub fn forget(&mut self, resource: &Resource) {
        self.written = Some(Instant::now());
        match resource.key.is_empty() {
            true => self.known.clear(),
            false => [false, true]
                .into_iter()
                .for_each(|checksums| drop(self.known.pop(&(folded(resource), checksums)))),
        }
    }
}

/// Some stores take `a//b` and `/a/b` for `a/b`, and others do not.
fn folded(Resource { bucket, key }: &Resource) -> Resource {
    Resource {
        bucket: bucket.clone(),
        key: key.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"),
    }
}
