//! The index, manifest and config of the images that this manager has resolved last, which `grants` gives to peers.

use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_origin::image::Image;
use d7y_types::Sha256Digest;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

const MAX_IMAGES: NonZeroUsize = NonZeroUsize::new(128).expect("not zero");
/// For all documents of one image. Usual ones have a few KiB.
const MAX_IMAGE_BYTES: usize = 1 << 20;

type Bodies = Arc<OnceCell<Vec<Vec<u8>>>>;

/// The documents of recently resolved images, by the digests of their root and their manifest.
#[derive(Debug)]
pub(crate) struct KnownDocuments(Mutex<LruCache<[Sha256Digest; 2], Bodies>>);

impl Default for KnownDocuments {
    fn default() -> Self {
        Self(LruCache::new(MAX_IMAGES).into())
    }
}

impl KnownDocuments {
    pub(super) fn add(&self, image: Image) {
        let _ = self.of(image.root, image.manifest).set(bodies_of(image));
    }

    pub(super) fn of(&self, root: Sha256Digest, manifest: Sha256Digest) -> Bodies {
        self.0.lock().get_or_insert([root, manifest], Arc::default).clone()
    }
}

pub(super) fn bodies_of(image: Image) -> Vec<Vec<u8>> {
    let fits = image.documents.iter().map(Vec::len).sum::<usize>() <= MAX_IMAGE_BYTES;
    if fits { image.documents } else { Vec::new() }
}
