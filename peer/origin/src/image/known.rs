//! Manifests that were read before. Docker Hub counts each GET of a manifest as a pull, but not a HEAD.

use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_types::Sha256Digest;
use http::HeaderValue;
use lru::LruCache;
use parking_lot::Mutex;

use super::name::{ImageName, Version};
use crate::origin::Origin;
use crate::registry::fetch::{MANIFEST_TYPES, PassthroughRequest};

/// Together at most 32 MiB. An image for several platforms takes two entries.
const MAX_MANIFESTS: NonZeroUsize = NonZeroUsize::new(512).expect("not zero");
const MAX_MANIFEST_BYTES: usize = 64 << 10;

impl Origin {
    /// The same origin, which reads a manifest again only if a HEAD does not confirm its digest.
    #[must_use]
    pub fn remembering_manifests(self) -> Self {
        Self { known_manifests: Some(Arc::new(Mutex::new(LruCache::new(MAX_MANIFESTS)))), ..self }
    }

    /// The HEAD carries this caller's login, so it also checks the caller's access.
    pub(super) async fn unchanged_manifest(&self, name: &ImageName, version: &Version) -> Option<Vec<u8>> {
        let (digest, bytes) = self.known_manifests.as_ref()?.lock().get(&key(name, version)).cloned()?;
        let (path, accept) = (format!("manifests/{version}"), vec![HeaderValue::from_static(MANIFEST_TYPES)]);
        let question = PassthroughRequest { path, query: None, accept, head: true };
        let origin = self.clone().hurried();
        let answer = Box::pin(origin.pass_on(&name.registry, &name.repository, &question)).await.ok()?;
        let current: Sha256Digest =
            answer.headers.get("docker-content-digest")?.to_str().ok()?.parse().ok()?;
        (answer.status.is_success() && current == digest).then_some(bytes)
    }

    pub(super) fn remember_manifest(
        &self,
        name: &ImageName,
        version: &Version,
        digest: Sha256Digest,
        bytes: Vec<u8>,
    ) {
        if let Some(known) = self.known_manifests.as_ref().filter(|_| bytes.len() <= MAX_MANIFEST_BYTES) {
            known.lock().put(key(name, version), (digest, bytes));
        }
    }
}

fn key(name: &ImageName, version: &Version) -> String {
    format!("{}/{} {version}", name.registry, name.repository)
}
