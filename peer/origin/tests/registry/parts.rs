//! Ranges of a blob that the registry redirects to its storage.

use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_origin::{Login, Origin};
use d7y_types::{ByteRange, LayerRef};

use crate::scripted::{Reply, Server};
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
async fn a_late_refusal_of_the_old_url_does_not_end_the_reuse_of_the_new_one() {
    // Requests 2 and 3 find the first URL expired, and neither is answered until both have arrived. The one for byte 500 is answered
    // only after request 5, when the new URL has been kept.
    let storage = Server::start(|it| match it.range(1000).unwrap().start {
        _ if it.number < 2 || !it.target.ends_with("n=0") => Reply::file(it, &content(1000)),
        500 => Reply::status(403).after(6),
        _ => Reply::status(403).after(4),
    });
    let signed = storage.url("/blob?X-Amz-Signature=1&X-Amz-Credential=2");
    let registry = Server::start(move |it| Reply::redirect(307, &format!("{signed}&n={}", it.number)));
    let (origin, layer) = (origin(), registry.blob(1000));
    let read = async |offset: u64| origin.read_data(&layer, ByteRange::new(offset, 50)).await.unwrap();
    read(0).await;
    read(0).await;
    tokio::join!(read(500), async {
        read(0).await;
        // A sample does not try the new URL.
        origin.read_part(&layer, PART).await.unwrap();
    });
    let before = registry.asked().len();
    for _ in 0..5 {
        read(0).await;
    }
    assert_eq!(registry.asked().len(), before);
}

#[tokio::test]
async fn a_kept_redirect_is_requested_with_the_referer_of_the_first_request() {
    let (site, origin) = (Redirecting::start().await, origin());
    assert_eq!(site.read(&origin, 3).await, [1, 3]);
    let asked = format!("http://{}/v2/app/blobs/{}", site.registry.host(), site.layer.digest);
    for seen in site.storage.seen() {
        assert_eq!(seen.referer.as_ref(), Some(&asked));
    }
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
