//! The mirror before a registry that says what it is told to (OCI distribution specification 1.1).

use std::num::NonZeroU32;
use std::time::Duration;

use d7y_origin::RetryConfig;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::scripted::{Endpoint, Message, Scripted};

async fn mirror(registry: &Scripted) -> Endpoint {
    let sections = json!({"mirror": {"defaultRegistry": registry.address}});
    let with_quick_fallback = RetryConfig {
        attempts: NonZeroU32::MIN,
        max_retry_after: Duration::from_millis(1).into(),
        max_quota_wait: Duration::ZERO.into(),
        ..RetryConfig::default()
    };
    Endpoint::open_with(sections, |config| config.origin.retry = with_quick_fallback).await
}

pub fn digest(blob: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(blob)))
}

/// The status, and the code of the error.
pub fn refusal(answer: &Message) -> String {
    format!("{} {}", answer.status(), answer.json()["errors"][0]["code"].as_str().unwrap())
}

/// "Error codes". The registry is asked with a HEAD, whose answer has no code of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_refused_with_the_code_of_the_registrys_status() {
    let registry = Scripted::start(|request| {
        let status = request.path().split('/').nth(2).unwrap();
        Message::new(&format!("{status}\nRetry-After: 7"), "")
    });
    let endpoint = mirror(&registry).await;
    for (status, code) in [
        (401, "UNAUTHORIZED"),
        (403, "DENIED"),
        (404, "BLOB_UNKNOWN"),
        (429, "TOOMANYREQUESTS"),
        (503, "UNKNOWN"),
    ] {
        let answer = endpoint.ask(&format!("GET /v2/{status}/blobs/{}", digest("a"))).await;
        assert_eq!((refusal(&answer), answer.header("retry-after")), (format!("{status} {code}"), Some("7")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_pull_of_a_repository_reaches_no_registry() {
    let registry = Scripted::start(|_| Message::new("200", "{}"));
    let (endpoint, at) = (mirror(&registry).await, registry.address);
    for (request, status) in [
        ("PUT /v2/app/manifests/1\n\n{}".to_owned(), 405),
        (format!("DELETE /v2/app/blobs/{}", digest("a")), 405),
        ("GET /v2/_catalog".into(), 404),
        ("GET /v2/a/../../api/manifests/1".into(), 404),
        ("GET /v2/app/%2e%2e/%2e%2e/api/tags/list".into(), 404),
        ("GET /v2/app//a/tags/list".into(), 404),
        (format!("GET /v2/a/../../api/blobs/{}", digest("a")), 404),
        (format!("GET /v2/app/manifests/1?ns={at}/api"), 404),
        (format!("GET /v2/app/manifests/1?ns={at}%2Fapi%3F"), 404),
        (format!("GET /v2/app/manifests/1?ns=registry.example@{at}"), 404),
    ] {
        assert_eq!((endpoint.ask(&request).await.status(), &*registry.methods()), (status, ""), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_is_named_in_any_encoding_and_does_not_hear_its_name() {
    let (default, named) =
        (Scripted::start(|_| Message::new("404", "")), Scripted::start(|_| Message::new("200", "{}")));
    let (endpoint, port) = (mirror(&default).await, named.address.port());
    for (query, onward) in [
        (format!("ns=127.0.0.1%3A{port}"), ""),
        (format!("ns=127.0.0.1%3a{port}"), ""),
        // As the brackets of an IPv6 address come.
        (format!("ns=%3127.0.0.1%3A{port}"), ""),
        (format!("n=2&ns=127.0.0.1:{port}&last=a%2Bb"), "?n=2&last=a%2Bb"),
        (format!("dns=a&ns=127.0.0.1:{port}"), "?dns=a"),
    ] {
        assert_eq!(endpoint.ask(&format!("GET /v2/app/tags/list?{query}")).await.status(), 200, "{query}");
        assert_eq!(named.asked()[0].target(), format!("/v2/app/tags/list{onward}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_page_of_tags_and_referrers_is_of_the_registry_that_was_named() {
    let registry = Scripted::start(|request| {
        let next = format!("http://{}{}?last=a", request.header("host").unwrap(), request.path());
        Message::new(&format!("200\nLink: <{next}>; rel=\"next\""), request.target())
    });
    let (endpoint, at) =
        (Endpoint::open(json!({"mirror": {"defaultRegistry": "127.0.0.1:1"}})).await, registry.address);
    for list in ["tags/list".to_owned(), format!("referrers/{}", digest("a"))] {
        for first in [format!("/v2/{at}/app/{list}"), format!("/v2/app/{list}?ns={at}")] {
            let page = endpoint.ask(&format!("GET {first}")).await;
            let next = page.header("link").unwrap().strip_suffix(">; rel=\"next\"").unwrap();
            assert_eq!(
                endpoint.ask(&format!("GET {}", &next[1..])).await.text(),
                format!("/v2/app/{list}?last=a")
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_other_machines_reach_leads_to_no_port_of_this_one() {
    let registry = Scripted::start(|_| Message::new("200", "{}"));
    let endpoint = Endpoint::open_with(json!({"mirror": {}}), |config| {
        config.mirror.listen = Some(([0, 0, 0, 0], 0).into());
        config.origin.registries.clear();
    });
    let endpoint = endpoint.await;
    for path in ["manifests/1".to_owned(), "tags/list".to_owned(), format!("blobs/{}", digest("{}"))] {
        let answer = endpoint.ask(&format!("GET /v2/app/{path}?ns={}", registry.address)).await;
        assert_eq!((&*refusal(&answer), &*registry.methods()), ("403 DENIED", ""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_is_negotiated_with_the_registry_and_comes_with_the_headers_of_the_specification() {
    let kept = [
        ("content-type", "application/vnd.oci.image.index.v1+json"),
        ("docker-content-digest", "sha256:1"),
        ("link", "</v2/app/referrers/sha256:1?n=2>; rel=\"next\""),
        ("oci-filters-applied", "artifactType"),
    ];
    let head = kept.map(|(name, value)| format!("{name}: {value}\n")).concat();
    let registry = Scripted::start(move |_| Message::new(&format!("200\n{head}Set-Cookie: a=b"), "{ }"));
    let endpoint = mirror(&registry).await;
    for (method, body) in [("GET", "{ }"), ("HEAD", "")] {
        let answer = endpoint
            .ask(&format!("{method} /v2/app/manifests/1\nAccept: a/one\nAccept: a/two\nCookie: c=d"))
            .await;
        assert_eq!(kept.map(|(name, _)| (name, answer.header(name).unwrap_or_default())), kept);
        assert_eq!(
            (&*answer.text(), answer.header("content-length"), answer.header("set-cookie")),
            (body, Some("3"), None)
        );
        // Docker Hub counts a GET as a pull, and a HEAD not.
        let [asked] = &registry.asked()[..] else { panic!("one request") };
        assert_eq!((asked.method(), asked.header("cookie")), (method, None));
        assert!(asked.head.contains("a/one") && asked.head.contains("a/two"), "{}", asked.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_length_of_a_blob_is_taken_from_a_manifest_that_was_given_and_is_within_reason() {
    let entry = |blob, size: u64| json!({"digest": digest(blob), "size": size});
    let layers = [json!({"digest": "sha512:0", "size": 1}), entry("layer", 5), entry("huge", 1 << 50)];
    let manifest = json!({"config": entry("config", 6), "layers": layers}).to_string();
    let registry = Scripted::start(move |request| match request.path() {
        "/v2/app/manifests/1" => Message::new("200", &*manifest),
        "/v2/refused/manifests/1" => Message::new("403", &*manifest),
        path if path.contains("/absurd/") => {
            Message::new(&format!("200\nContent-Length: {}", 1u64 << 50), "")
        }
        _ => Message::new("403", ""),
    });
    let endpoint = mirror(&registry).await;
    for name in ["app", "refused"] {
        endpoint.ask(&format!("GET /v2/{name}/manifests/1")).await;
    }
    for (name, blob, expected) in [
        ("app", "layer", Ok("5")),
        ("app", "config", Ok("6")),
        ("app", "huge", Err(403)),
        ("refused", "layer", Err(403)),
        ("absurd", "layer", Err(404)),
    ] {
        let answer = endpoint.ask(&format!("HEAD /v2/{name}/blobs/{}", digest(blob))).await;
        let length = if answer.status() == 200 {
            Ok(answer.header("content-length").unwrap())
        } else {
            Err(answer.status())
        };
        assert_eq!(length, expected, "{blob} of {name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_smallest_blobs_are_given_and_one_with_other_bytes_is_not() {
    let registry = Scripted::start(|request| match request.path().ends_with(&digest("")) {
        true => Message::new("200", ""),
        false => request.file("", b"{}"),
    });
    let endpoint = mirror(&registry).await;
    for blob in ["", "{}"] {
        let answer = endpoint.ask(&format!("GET /v2/app/blobs/{}", digest(blob))).await;
        assert_eq!((answer.status(), &*answer.text()), (200, blob));
        assert_eq!(answer.header("docker-content-digest"), Some(&*digest(blob)));
    }
    assert_eq!(refusal(&endpoint.ask(&format!("GET /v2/app/blobs/{}", digest("[]"))).await), "502 UNKNOWN");
}
