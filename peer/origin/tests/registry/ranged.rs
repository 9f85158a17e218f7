//! The requests that storage and other servers get for large content, over real connections.

use std::sync::LazyLock;

use d7y_origin::{BodyStream, FileAccess, RangedBlob};
use d7y_types::{ByteRange, FileRef};
use futures_util::TryStreamExt;
use futures_util::future::join_all;

use super::*;
use crate::files::version;
use crate::scripted::{Asked, Reply, Script, Server};

static LARGE: LazyLock<Bytes> = LazyLock::new(|| content(1_000_003).repeat(20).into());
const SIGNED: &str = "/data?X-Amz-Signature=1&X-Amz-Credential=2";

fn served(asked: &Asked) -> Reply {
    Reply::file(asked, &LARGE)
}

/// A registry or hub that redirects to a storage with this script.
fn with_storage(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> (Server, Server) {
    let storage = Server::start(script);
    let signed = storage.url(SIGNED);
    (Server::start(move |it| Reply::redirect(307, &format!("{signed}&n={}", it.number))), storage)
}

async fn open(origin: &Origin, server: &Server, is_blob: bool, from: usize) -> BodyStream {
    if is_blob {
        return RangedBlob::open(origin, &server.blob(LARGE.len()), from as u64, None)
            .await
            .unwrap()
            .into_stream();
    }
    let file = FileRef::new(server.url("/file"), version(Some(LARGE.len())));
    origin.download_file(&file, &FileAccess::default(), from as u64, Default::default()).unwrap()
}

/// Checks the bytes, and returns the number of copies that have arrived.
async fn copies(origin: &Origin, server: &Server, is_blob: bool, from: usize) -> f64 {
    let check = async |at: usize, part: Bytes| {
        assert!(LARGE[at..].starts_with(&part), "other bytes at {at}");
        Ok(at + part.len())
    };
    let end = open(origin, server, is_blob, from).await.try_fold(from, check).await;
    assert_eq!(end.map_err(|error| error.to_string()), Ok(LARGE.len()), "{:?}", server.asked());
    origin.stats().iter().map(|host| host.bytes).sum::<u64>() as f64 / (LARGE.len() - from) as f64
}

fn are_closed(ranges: &[String]) -> bool {
    ranges.len() > 1 && ranges.iter().all(|range| !range.ends_with('-'))
}

#[tokio::test]
async fn storage_gets_closed_ranges_from_the_first_request() {
    for (is_blob, from) in [(true, 0), (false, 0), (true, 77), (false, 77)] {
        let (registry, storage) = with_storage(served);
        assert_eq!(copies(&origin(), &registry, is_blob, from).await, 1.0);
        assert_eq!(registry.seen("range"), [if from == 0 { "-" } else { "bytes=77-" }]);
        assert!(are_closed(&storage.seen("range")), "{:?}", storage.asked());
    }
}

#[tokio::test]
async fn any_other_server_gets_one_request() {
    for is_blob in [true, false] {
        let mirror = Server::start(served);
        let there = mirror.url("/v2/app/blobs/sha256:00");
        let redirecting = Server::start(move |_| Reply::redirect(307, &there));
        for server in [&mirror, &redirecting] {
            assert_eq!(copies(&origin(), server, is_blob, 0).await, 1.0);
        }
        assert_eq!(mirror.seen("range"), ["-", "-"]);
    }
}

#[tokio::test]
async fn storage_is_known_by_its_headers_or_by_a_redirect_within_the_registry() {
    for is_blob in [true, false] {
        let (bucket, origin) = (Server::start(|it| served(it).with("x-amz-request-id", "1")), origin());
        copies(&origin, &bucket, is_blob, 0).await;
        copies(&origin, &bucket, is_blob, 0).await;
        let ranges = bucket.seen("range");
        assert!(ranges[0] == "-" && are_closed(&ranges[1..]), "{ranges:?}");
    }
    let registry = Server::start(|it| match it.target == "/artifacts-downloads/namespaces/a" {
        true => served(it),
        false => Reply::redirect(307, "/artifacts-downloads/namespaces/a"),
    });
    assert_eq!(copies(&origin(), &registry, true, 0).await, 1.0);
    assert!(are_closed(&registry.seen("range")[1..]));
    assert!(registry.asked()[1..].iter().all(|it| it.target == "/artifacts-downloads/namespaces/a"));
}

#[tokio::test]
async fn a_proxy_before_a_bucket_may_refuse_every_range() {
    for (status, is_blob) in [(400, true), (416, false), (403, false), (501, true)] {
        let proxy = Server::start(move |it| match it.header("range") {
            Some(_) => Reply::status(status),
            None => served(it).with("x-amz-request-id", "1"),
        });
        let origin = origin();
        assert!(copies(&origin, &proxy, is_blob, 0).await < 1.1);
        // The host is known as storage now.
        copies(&origin, &proxy, is_blob, 77).await;
    }
}

#[tokio::test]
async fn the_setting_puts_a_host_into_either_class() {
    let with = |server: &Server, class| {
        Origin::new(OriginConfig { parallel_ranges: [(server.host.clone(), class)].into(), ..config() })
            .unwrap()
    };
    for is_blob in [true, false] {
        let server = Server::start(served);
        assert_eq!(copies(&with(&server, true), &server, is_blob, 0).await, 1.0);
        assert!(are_closed(&server.seen("range")));
        let (registry, cache) = with_storage(|it| served(it).with("x-amz-request-id", "1"));
        for named in [&registry, &cache] {
            assert_eq!(copies(&with(named, false), &registry, is_blob, 0).await, 1.0);
        }
        assert_eq!(cache.seen("range"), ["-", "-"]);
    }
}

/// The registry is asked once more, and its new URL serves a response as it would for containerd.
#[tokio::test]
async fn what_one_request_would_deliver_arrives_despite_faults_of_ranges() {
    let faults: [(&str, Script); 11] = [
        ("400", |_| Reply::status(400)),
        ("403", |_| Reply::status(403)),
        ("416", |_| Reply::status(416)),
        ("501", |_| Reply::status(501)),
        ("ranges are ignored", |_| Reply::whole(&LARGE)),
        ("404", |_| Reply::status(404)),
        ("429", |_| Reply::status(429).with("retry-after", "0")),
        ("503", |_| Reply::status(503)),
        ("another range", |_| Reply::part(&LARGE, 0..1 << 20)),
        ("another length", |it| Reply::file(it, &LARGE.slice(1..))),
        ("no body", |it| served(it).cut(0)),
    ];
    let check = async |(what, fault): (&'static str, Script), from: usize, is_blob: bool| {
        let is_faulty = move |it: &Asked| {
            it.range(LARGE.len()).is_some_and(|it| it.start >= from && it.end < LARGE.len())
        };
        let (registry, _storage) = with_storage(move |it| if is_faulty(it) { fault(it) } else { served(it) });
        let copies = copies(&origin(), &registry, is_blob, 0).await;
        assert!(copies < 1.2, "{what} from byte {from} on, blob: {is_blob}: {copies} copies");
        assert!(!is_blob || registry.asked().len() <= 2, "{what}: {:?}", registry.asked());
    };
    for is_blob in [true, false] {
        join_all(faults[..5].iter().map(|fault| check(*fault, 0, is_blob))).await;
        join_all(faults.map(|fault| check(fault, 1, is_blob))).await;
    }
}

#[tokio::test]
async fn ranges_that_break_off_or_are_refused_for_a_moment_cost_the_registry_nothing() {
    let faults: [Script; 2] = [|it| served(it).cut(5000), |_| Reply::status(503)];
    for fault in faults {
        let (registry, _storage) =
            with_storage(move |it| if (2..5).contains(&it.number) { fault(it) } else { served(it) });
        assert_eq!((copies(&origin(), &registry, true, 0).await, registry.asked().len()), (1.0, 1));
    }
}

#[tokio::test]
async fn parallel_reads_renew_an_expired_url_once() {
    let expired = |it: &Asked| it.number > 0 && it.target.ends_with("n=0");
    let (hub, _storage) =
        with_storage(move |it| if expired(it) { Reply::status(403).after(9) } else { served(it) });
    let file = FileRef::new(hub.url("/file"), version(Some(LARGE.len())));
    let parts = origin().file_parts(&file, &FileAccess::default()).unwrap();
    let read = async |offset| parts.read(ByteRange::new(offset, 10)).await.unwrap();
    read(1).await;
    join_all((1..9).map(read)).await;
    assert_eq!(hub.asked().len(), 2);
}

/// Hugging Face refuses a request for all of a very large file, and may sign a URL for only the range that it was asked for.
#[tokio::test]
async fn a_hub_serves_only_bounded_ranges() {
    let storage = Server::start(|it| match it.range(LARGE.len()) {
        _ if it.target.ends_with("&only") => Reply::status(403),
        Some(range) if range.len() <= 16 << 20 => served(it),
        _ => Reply::status(400),
    });
    let signed = storage.url(SIGNED);
    let hub = Server::start(move |it| {
        Reply::redirect(302, &format!("{signed}{}", it.header("range").map_or("", |_| "&only")))
    });
    for from in [0, 77] {
        assert_eq!(copies(&origin(), &hub, false, from).await, 1.0);
    }
}

#[tokio::test]
async fn parts_come_three_at_a_time_from_a_server_that_is_no_storage() {
    for is_blob in [true, false] {
        // The first response shows that the registry needs no login, and the next ones wait for a fifth request.
        let server = Server::start(|it| served(it).after(if it.number == 0 { 0 } else { 5 }));
        let (origin, part) = (origin(), ByteRange::new(5, 10));
        let file = FileRef::new(server.url("/file"), version(Some(LARGE.len())));
        let read = async || match is_blob {
            true => origin.read_part(&server.blob(LARGE.len()), part).await.unwrap(),
            false => origin.read_file_range(&file, &FileAccess::default(), part).await.unwrap(),
        };
        read().await;
        let sent = || origin.stats()[0].requests;
        let release = async {
            while server.asked().len() < 4 {
                tokio::task::yield_now().await;
            }
            assert_eq!(sent(), 4);
            crate::origin().find_file(&file.url, &FileAccess::default()).await.unwrap();
        };
        tokio::join!(join_all((0..8).map(|_| read())), release);
    }
}

#[tokio::test]
async fn content_length_beside_chunks_is_ignored() {
    let server = Server::start(|_| Reply::whole(&content(30_000)).chunked().with("content-length", "1000"));
    let (origin, url, access) = (origin(), server.url("/file"), FileAccess::default());
    let file = FileRef::new(url.clone(), origin.find_file(&url, &access).await.unwrap());
    let parts = origin.download_file(&file, &access, 0, Default::default()).unwrap();
    assert!(parts.try_collect::<Vec<_>>().await.unwrap().concat() == content(30_000));
    assert_reads(&origin, &server.blob(30_000), &content(30_000)).await;
}
