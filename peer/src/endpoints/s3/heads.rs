//! The stores' last word on objects, for `revalidateAfter`.

use std::time::{Duration, Instant};

use d7y_peer_engine::bounded::Lru;
use http::HeaderMap;

use super::call::Resource;
use crate::endpoints::web;

const MAX_HEADS: usize = 8192;
/// S3 allows 2 KiB of metadata.
const MAX_HEAD_BYTES: usize = 4096;

/// An object, and whether its checksums were asked for.
pub type HeadKey = (Resource, bool);

#[derive(Default)]
pub struct Heads {
    /// Each with its key as it was written.
    known: Lru<HeadKey, (Instant, String, HeaderMap), MAX_HEADS>,
    /// The last write through this peer.
    written: Option<Instant>,
}

impl Heads {
    pub fn get(&mut self, asked: &HeadKey, fresh_for: Duration) -> Option<HeaderMap> {
        self.known
            .get(&(folded(&asked.0), asked.1))
            .filter(|(since, key, _)| since.elapsed() < fresh_for && *key == asked.0.key)
            .map(|(.., head)| head.clone())
    }

    /// The answer to a question of that moment, unless a write may have overtaken it.
    pub fn put(&mut self, asked: HeadKey, since: Instant, head: &HeaderMap) {
        if self.written < Some(since)
            && let Some(head) = web::cached(head, MAX_HEAD_BYTES)
        {
            self.known.put((folded(&asked.0), asked.1), (since, asked.0.key, head));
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
