//! Ranges of a blob that the registry redirects to its storage.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_origin::{Login, Origin};
use d7y_types::{ByteRange, LayerRef};

use crate::{content, origin};

const PART: ByteRange = ByteRange { offset: 100, length: 50 };

struct Redirecting {
    registry: FakeRegistry,
    storage: FakeRegistry,
    layer: LayerRef,
}

impl Redirecting {
    async fn start() -> Self {
        let (registry, storage) = (FakeRegistry::start().await, FakeRegistry::start().await);
        let layer = registry.add_blob("app", content(1000));
        storage.add_blob("app", content(1000));
        let path = format!("v2/app/blobs/{}?X-Amz-Signature=1&X-Amz-Credential=2", layer.digest);
        registry.always(Turn::Redirect(format!("http://{}/{path}", storage.host())));
        Self { registry, storage, layer }
    }

    /// Reads this many ranges, and returns the requests that the registry and the storage have had so far.
    async fn read(&self, origin: &Origin, times: usize) -> [usize; 2] {
        for _ in 0..times {
            let part = origin.read_data(&self.layer, PART).await.unwrap();
            assert!(part.is_from_storage && part.bytes == content(1000)[100..150]);
        }
        [&self.registry, &self.storage].map(|server| server.seen().len())
    }
}

#[tokio::test]
async fn a_redirect_is_kept_until_its_url_expires() {
    let (site, origin) = (Redirecting::start().await, origin());
    assert_eq!(site.read(&origin, 5).await, [1, 5]);
    site.storage.then([Turn::status(403)]);
    assert_eq!(site.read(&origin, 5).await, [2, 11]);
}

#[tokio::test]
async fn a_url_that_works_only_once_is_not_tried_again() {
    let (site, origin) = (Redirecting::start().await, origin());
    site.storage.then([Turn::Serve, Turn::status(403)]);
    assert_eq!(site.read(&origin, 5).await, [5, 6]);
}

#[tokio::test]
async fn a_kept_redirect_serves_neither_a_proof_nor_another_login() {
    let (site, origin) = (Redirecting::start().await, origin());
    site.read(&origin, 2).await;
    site.registry.always(Turn::status(404));
    let visitor = origin.for_visitor(&site.layer.registry, Some(Login::shown("Bearer other")));
    assert!(visitor.read_data(&site.layer, PART).await.is_err());
    assert!(origin.read_part(&site.layer, PART).await.is_err());
    assert!(origin.read_sized_part(&site.layer, PART).await.is_err());
}
