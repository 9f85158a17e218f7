//! Indexes that are pushed beside their layer (`docs/reference/formats/published.md`; distribution specification, "Push").

use std::collections::HashMap;

use bytes::Bytes;
use d7y_origin::{Login, Origin};
use d7y_types::{Compression, Format, LayerRef, Sha256Digest};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::scripted::{Asked, Reply, Script, Server};
use crate::{kind, origin};

const LOGIN: &str = "Basic bWU6c2VjcmV0";
const INDEX: &str = "application/vnd.d7y.index.v1";
const PACK: &str = "application/vnd.d7y.pack.v1";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// A registry that takes pushes of who is logged in, unless `instead` answers.
fn registry(instead: impl Fn(&Asked) -> Option<Reply> + Send + Sync + 'static) -> Server {
    let kept = Mutex::new(HashMap::<String, Bytes>::new());
    Server::start(move |asked| {
        if let Some(reply) = instead(asked) {
            return reply;
        }
        if asked.header("authorization") != Some(LOGIN) {
            return challenge();
        }
        let (path, query) = asked.target.split_once('?').unwrap_or((&asked.target, ""));
        let name = match (asked.method.as_str(), path) {
            ("GET", _) => {
                return kept.lock().get(path).map_or(Reply::status(404), |it| Reply::file(asked, it));
            }
            ("POST", "/v2/app/blobs/uploads/") => return Reply::redirect(202, "session?state=1"),
            ("PUT", "/v2/app/blobs/uploads/session")
                if query == format!("state=1&digest=sha256%3A{}", digest(&asked.body).to_hex()) =>
            {
                format!("/v2/app/blobs/{}", digest(&asked.body))
            }
            ("PUT", _) if asked.header("content-type") == Some(MANIFEST) => path.to_owned(),
            _ => return Reply::status(400),
        };
        kept.lock().insert(name, asked.body.clone().into());
        Reply::status(201)
    })
}

fn challenge() -> Reply {
    Reply::status(401).with("www-authenticate", "Basic realm=\"registry\"")
}

fn digest(bytes: &[u8]) -> Sha256Digest {
    Sha256Digest(Sha256::digest(bytes).into())
}

fn descriptor(media_type: &str, blob: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": digest(blob), "size": blob.len() })
}

fn publisher(registry: &Server) -> (Origin, LayerRef) {
    let layer = LayerRef {
        registry: registry.host.clone(),
        repository: "app".into(),
        digest: Sha256Digest([1; 32]),
        diff_id: Sha256Digest([2; 32]),
        size: 1000,
        compression: Compression::Gzip,
        format: Format::Tar,
    };
    let login = Login::Password { user: "me".into(), password: "secret".into() };
    (origin().logged_in(&registry.host, login), layer)
}

#[tokio::test]
async fn what_is_published_is_the_documented_artifact_and_is_found_by_its_layer() {
    let registry = registry(|_| None);
    let (origin, layer) = publisher(&registry);
    assert_eq!(origin.published_index(&layer, 100).await.unwrap(), None);
    let first = origin.publisher().push_blob(&layer, b"first".into()).await.unwrap();
    let second = origin.publisher().push_blob(&layer, b"second".into()).await.unwrap();
    let manifest = origin.publisher().push_index(&layer, b"index".into(), &[first, second]).await.unwrap();
    origin.publisher().publish(&layer, manifest).await.unwrap();
    let put = registry.asked().pop().unwrap();
    assert_eq!(put.target, format!("/v2/app/manifests/d7y-{}", layer.task().to_hex()));
    let config = format!("{{\"layer\":\"{}\"}}", layer.digest);
    let expected = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": descriptor("application/vnd.d7y.index.config.v1+json", config.as_bytes()),
        "layers": [descriptor(INDEX, b"index"), descriptor(PACK, b"first"), descriptor(PACK, b"second")],
    });
    assert_eq!(serde_json::from_slice::<Value>(&put.body).unwrap(), expected);
    assert_eq!(origin.published_index(&layer, 5).await.unwrap().unwrap(), b"index");
    assert_eq!(origin.published_index(&layer, 4).await.unwrap(), None, "it is longer than allowed");
}

#[tokio::test]
async fn whatever_else_has_the_tag_is_no_index_and_none_of_its_blobs_is_read() {
    let of = |blob| json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor("x", b"{}"), "layers": [blob] });
    for (document, requests) in [
        (of(descriptor(INDEX, b"index")), 2),
        (of(descriptor(PACK, b"index")), 1),
        (of(descriptor(INDEX, b"")), 1),
        (json!({ "schemaVersion": 2, "manifests": [] }), 1),
        (json!("a page"), 1),
    ] {
        let text = document.to_string();
        let registry = Server::start(move |it| {
            Reply::new(200, if it.number == 0 { text.clone() } else { "index".into() })
        });
        let (origin, layer) = publisher(&registry);
        let found = origin.published_index(&layer, 100).await.unwrap();
        assert_eq!((found.is_some(), registry.asked().len()), (requests == 2, requests), "{document}");
    }
}

#[tokio::test]
async fn a_registry_that_fails_is_not_one_without_an_index() {
    let registry = Server::start(|_| Reply::status(500));
    let (origin, layer) = publisher(&registry);
    assert_eq!(kind(&origin.published_index(&layer, 100).await.map(drop)), "refused 500");
}

#[tokio::test]
async fn an_upload_at_another_host_is_shown_no_login_even_when_it_asks() {
    let table: [(Script, bool); 2] = [(|_| Reply::status(201), true), (|_| challenge(), false)];
    for (script, is_taken) in table {
        let storage = Server::start(script);
        let to = storage.url("/upload");
        let registry = registry(move |it| it.header("authorization").map(|_| Reply::redirect(202, &to)));
        let (origin, layer) = publisher(&registry);
        assert_eq!(origin.publisher().push_blob(&layer, b"blob".into()).await.is_ok(), is_taken);
        assert_eq!(
            (storage.seen("authorization").concat(), &*storage.asked()[0].body),
            ("-".into(), &b"blob"[..])
        );
    }
}

#[tokio::test]
async fn no_manifest_names_a_blob_that_was_not_taken() {
    type Instead = fn(&Asked) -> Option<Reply>;
    let table: [(Instead, &str, usize); 6] = [
        (|it| (it.number == 2).then(|| Reply::status(503)), "ok", 8),
        (|_| Some(challenge()), "unauthorized 401", 2),
        (|it| (it.method == "PUT").then(|| Reply::status(403)), "unauthorized 403", 3),
        (|it| (it.body == b"index").then(|| Reply::status(413)), "refused 413", 5),
        (|it| (it.body == b"index").then(|| Reply::status(500)), "refused 500", 9),
        (|_| Some(Reply::status(202)), "redirect Location", 1),
    ];
    for (instead, expected, requests) in table {
        let registry = registry(instead);
        let (origin, layer) = publisher(&registry);
        let publisher = origin.publisher();
        let publish = async {
            publisher.publish(&layer, publisher.push_index(&layer, b"index".into(), &[]).await?).await
        };
        let end = kind(&publish.await);
        let has_manifest = registry.asked().iter().any(|asked| asked.target.contains("/manifests/"));
        assert_eq!(
            (end.as_str(), registry.asked().len(), has_manifest),
            (expected, requests, expected == "ok")
        );
    }
}
