//! Ranges over real connections, from servers that misbehave in every request after the first few.

use std::sync::{Arc, LazyLock};

use d7y_origin::{BodyStream, FileAccess, RangedBlob};
use d7y_types::FileRef;
use futures_util::TryStreamExt;
use futures_util::future::join_all;

use super::*;
use crate::files::version;
use crate::scripted::{Asked, Reply, Script, Server};

static LARGE: LazyLock<Bytes> = LazyLock::new(|| content(1_000_003).repeat(36).into());

fn served(asked: &Asked) -> Reply {
    Reply::file(asked, &LARGE)
}

/// The first response is slow until the server has had so many `requests`, so that the client has a reason to make them.
fn server(requests: usize, script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Server {
    Server::start(move |it| if it.number == 0 { served(it).slow_until(requests) } else { script(it) })
}

async fn open_blob(origin: &Origin, server: &Server) -> BodyStream {
    RangedBlob::open(origin, &server.blob(LARGE.len()), 0, None).await.unwrap().into_stream()
}

fn open_file(origin: &Origin, server: &Server) -> BodyStream {
    let file = FileRef::new(server.url("/file"), version(Some(LARGE.len())));
    origin.download_file(&file, &FileAccess::default(), 0, Default::default()).unwrap()
}

/// Checks the bytes, and returns the number of copies that have arrived.
async fn copies(origin: &Origin, download: BodyStream, what: &str) -> f64 {
    let check = async |at: usize, part: Bytes| {
        assert!(LARGE[at..].starts_with(&part), "{what}: other bytes at {at}");
        Ok(at + part.len())
    };
    assert_eq!(download.try_fold(0, check).await.expect(what), LARGE.len(), "{what}");
    origin.stats().hosts.iter().map(|host| host.bytes).sum::<u64>() as f64 / LARGE.len() as f64
}

#[tokio::test]
async fn what_one_request_would_deliver_arrives_at_one_copy() {
    // Requests 1 and 2 belong to the probe, so no range has begun.
    check_faults(1.05, |number| vec![(1, number % 2 == 0), (2, number % 2 == 0)]).await;
}

/// The download falls back to its first response, which repeats what the ranges have brought (`docs/adr/0053`).
#[tokio::test]
async fn a_fault_after_ranges_have_begun_repeats_only_those_ranges() {
    check_faults(1.25, |number| vec![(3 + number % 5, number % 2 == 1)]).await;
}

/// `starts` gives the cases for a fault's number: the first faulty request, and whether the content is a blob.
async fn check_faults(most_copies: f64, starts: fn(usize) -> Vec<(usize, bool)>) {
    let faults: [(&str, Script); 12] = [
        ("none", served),
        ("401", |_| Reply::status(401)),
        ("404", |_| Reply::status(404)),
        ("416", |_| Reply::status(416)),
        ("429", |_| Reply::status(429).with("retry-after", "0")),
        ("503", |_| Reply::status(503)),
        ("a loop", |it| Reply::redirect(307, &it.target)),
        ("ranges are ignored", |_| Reply::whole(&LARGE)),
        ("another range", |_| Reply::part(&LARGE, 0..1 << 20)),
        ("another length", |it| Reply::file(it, &LARGE.slice(1..))),
        ("no body", |it| served(it).cut(0)),
        ("no response", |it| served(it).after(usize::MAX)),
    ];
    let check = async |(what, fault): (&str, Script), from: usize, is_blob: bool| {
        let server = server(from + 1, move |it| if it.number < from { served(it) } else { fault(it) });
        let origin = Origin::new(impatient_with_heads()).unwrap();
        let download = if is_blob { open_blob(&origin, &server).await } else { open_file(&origin, &server) };
        let what = format!("{what} from request {from} on, blob: {is_blob}");
        let copies = copies(&origin, download, &what).await;
        let most = if what.starts_with("none") { 1.05 } else { most_copies };
        assert!(copies <= most && server.asked().len() > from, "{what}: {copies} copies");
        assert_eq!(server.seen("range")[0], "-", "{what}");
    };
    let mut cases = Vec::new();
    for (number, fault) in faults.into_iter().enumerate() {
        for (from, is_blob) in starts(number) {
            cases.push(check(fault, from, is_blob));
        }
    }
    join_all(cases).await;
}

/// A response that never comes is given up after seconds instead of half a minute.
fn impatient_with_heads() -> OriginConfig {
    OriginConfig {
        timeouts: Timeouts { response: Duration::from_secs(3), ..Timeouts::default() },
        ..config()
    }
}

#[tokio::test]
async fn ranges_with_the_right_head_and_other_bytes_are_not_used() {
    let shifted: Bytes = [&[0], &LARGE[..LARGE.len() - 1]].concat().into();
    let (server, origin) = (server(2, move |it| Reply::file(it, &shifted)), origin());
    assert!(copies(&origin, open_file(&origin, &server), "shifted").await < 1.01);
}

#[tokio::test]
async fn no_range_is_open_and_a_redirect_within_the_host_is_reused() {
    let script = Arc::new(|it: &Asked| match it.header("range") {
        _ if it.target != "/signed" => Reply::redirect(307, "/signed"),
        Some(range) if range.ends_with('-') => Reply::status(416),
        Some(_) => served(it),
        None => served(it).slow_until(8),
    });
    let (server, origin) = (Server::start(move |it| script(it)), origin());
    copies(&origin, open_blob(&origin, &server).await, "redirected").await;
    let asked = server.asked();
    assert!(asked.len() >= 8 && asked[1..].iter().all(|it| it.target == "/signed"), "{asked:?}");
    assert!(server.seen("range")[2..].iter().all(|range| !range.ends_with('-')), "{asked:?}");
}

#[tokio::test]
async fn ranges_go_to_the_storage_and_an_expired_url_is_renewed_at_the_registry() {
    let storage =
        server(9, |it| if it.target == "/0" && it.number > 3 { Reply::status(403) } else { served(it) });
    let signed = storage.url("/");
    let (registry, origin) =
        (Server::start(move |it| Reply::redirect(307, &format!("{signed}{}", it.number))), origin());
    assert!(copies(&origin, open_blob(&origin, &registry).await, "expired").await <= 1.05);
    let requests = (registry.asked().len(), storage.asked().len());
    assert!(requests.0 > 1 && requests.0 + 4 <= requests.1, "{requests:?}");
}

/// A response that is slow for long enough to make the client try ranges.
fn tempting(asked: &Asked) -> Reply {
    served(asked).slow_until(asked.number + 2).slow_for(1 << 20)
}

#[tokio::test]
async fn a_buffering_proxy_and_an_announced_quota_get_one_request() {
    let check = async |(name, value, is_blob)| {
        let server =
            Server::start(move |it| if it.number == 0 { tempting(it).with(name, value) } else { served(it) });
        let origin = origin();
        let download = if is_blob { open_blob(&origin, &server).await } else { open_file(&origin, &server) };
        copies(&origin, download, name).await;
        assert_eq!(server.seen("range"), ["-"], "{name}");
    };
    let cases =
        [("server", "nginx/1.22.1", true), ("server", "nginx", false), ("ratelimit-limit", "60", true)];
    join_all(cases.map(check)).await;
}

#[tokio::test]
async fn a_range_is_not_repeated_before_the_reset_of_a_quota() {
    let server =
        server(7, |it| if it.number < 6 { served(it) } else { Reply::status(429).with("retry-after", "60") });
    let origin =
        Origin::new(OriginConfig { retry: Default::default(), timeouts: Timeouts::default(), ..config() })
            .unwrap();
    copies(&origin, open_blob(&origin, &server).await, "quota").await;
    let refused = &server.seen("range")[6..];
    assert!((1..refused.len()).all(|at| !refused[..at].contains(&refused[at])), "{refused:?}");
}
