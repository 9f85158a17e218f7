//! Access traces: records them for the peer, which prefetches by them, and reads them into the page cache.
//!
//! `Prefetcher` is the owner. `traces` records the chunks that a starting container reads, and `page_cache` replays an image's trace.

mod page_cache;
mod traces;

use std::collections::HashSet;
use std::sync::Arc;

use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use crate::parts::Parts;

pub struct Prefetcher {
    parts: Arc<Parts>,
    /// The manifests of the images that are being read into the page cache.
    warming: Mutex<HashSet<Sha256Digest>>,
}

impl Prefetcher {
    pub fn new(parts: &Arc<Parts>) -> Self {
        Self { parts: Arc::clone(parts), warming: Mutex::default() }
    }
}
