//! Files by their URL. Sections are those of RFC 9110.

use std::sync::LazyLock;

use bytes::Bytes;
use d7y_origin::{
    BodyStream, DirectFile, FileAccess, Origin, OriginConfig, RangeUse, RegistryConfig, SignedUrl, file_url,
};
use d7y_types::{ByteRange, FileRef, FileVersion};
use futures_util::StreamExt;

use crate::scripted::{Asked, MODIFIED, NOBODY, Reply, Script, Server, TAG};
use crate::{config, content, everything, kind, origin};

pub const BYTES: usize = 100_003;
pub static FILE: LazyLock<Bytes> = LazyLock::new(|| content(BYTES));

pub fn version(bytes: Option<usize>) -> FileVersion {
    let bytes = bytes.map(|bytes| bytes as u64);
    FileVersion { entity_tag: TAG.into(), modified: MODIFIED.into(), bytes, step: None }
}

pub fn file(asked: &Asked) -> Reply {
    Reply::file(asked, &FILE)
}

/// An origin whose configuration names the server.
pub fn naming(server: &Server) -> Origin {
    Origin::new(OriginConfig { registries: vec![RegistryConfig::new(&server.host)], ..config() }).unwrap()
}

/// The number of bytes that came, and the kind of their end. Fails where one is not that of `expected` at its place.
async fn drain(mut stream: BodyStream, expected: &[u8]) -> (usize, String) {
    let (mut at, mut outcome) = (0, Ok(()));
    while let Some(next) = stream.next().await {
        assert!(outcome.is_ok(), "a stream went on after {outcome:?}");
        outcome = next.map(|bytes| {
            assert!(!bytes.is_empty() && expected[at..].starts_with(&bytes), "other bytes at {at}");
            at += bytes.len();
        });
    }
    (at, kind(&outcome))
}

fn open(server: &Server, bytes: Option<usize>, from: usize) -> BodyStream {
    let file = FileRef::new(server.url("/file"), version(bytes));
    origin().download_file(&file, &FileAccess::default(), from as u64, RangeUse::default()).unwrap()
}

/// The first answer breaks off after 30,000 bytes.
fn broken_then(asked: &Asked, then: Reply) -> Reply {
    if asked.number == 0 { file(asked).chunked().cut(30_000) } else { then }
}

#[tokio::test]
async fn the_version_is_what_a_head_says() {
    let known = version(Some(BYTES));
    let table: [(&str, Script, FileVersion); 6] = [
        ("all", file, known.clone()),
        (
            "a weak tag alone (8.8.1)",
            |it| file(it).unnamed().with("etag", "W/\"one\""),
            FileVersion { bytes: known.bytes, ..FileVersion::default() },
        ),
        ("no name", |it| file(it).unnamed(), FileVersion { bytes: known.bytes, ..FileVersion::default() }),
        ("no length", |it| file(it).chunked(), version(None)),
        ("the length of the head's own body", |it| file(it).with("content-length", "0"), version(None)),
        (
            "busy at first",
            |it| if it.number < 2 { Reply::status(503).with("retry-after", "0") } else { file(it) },
            known,
        ),
    ];
    for (what, script, expected) in table {
        let server = Server::start(script);
        let found = origin().find_file(&server.url("/file"), &FileAccess::default()).await;
        assert_eq!(found.unwrap(), expected, "{what}");
        assert!(server.asked().iter().all(|asked| asked.method == "HEAD"), "{what}");
    }
}

#[tokio::test]
async fn where_a_head_is_refused_one_byte_tells_the_version() {
    let table: [(u16, Script, Option<usize>); 7] = [
        (401, file, Some(BYTES)),
        (404, file, Some(BYTES)),
        (500, file, Some(BYTES)),
        (403, file, Some(BYTES)),
        (405, |_| Reply::whole(&FILE), Some(BYTES)),
        (501, |it| file(it).with("content-range", "bytes 0-0/*"), None),
        (400, |it| Reply::file(it, &Bytes::new()), None),
    ];
    for (status, get, bytes) in table {
        let server =
            Server::start(move |it| if it.method == "HEAD" { Reply::status(status) } else { get(it) });
        let found = origin().find_file(&server.url("/file"), &FileAccess::default()).await;
        assert_eq!(found.unwrap(), version(bytes), "{status}");
        assert_eq!(server.seen("range"), ["-", "bytes=0-0"], "{status}");
    }
}

#[tokio::test]
async fn refusals_are_told_apart_repeated_only_where_that_may_help_and_show_no_query() {
    for (status, expected, requests) in [
        (401, "no-access", 2),
        (403, "no-access", 2),
        (404, "no-file", 2),
        (410, "no-file", 2),
        (451, "refused 451", 2),
        (429, "rate-limited", 3),
        (500, "refused 500", 6),
    ] {
        let server = Server::start(move |_| Reply::status(status));
        let found =
            origin().find_file(&server.url("/file?key=secret"), &FileAccess::default()).await.map(drop);
        assert_eq!((kind(&found).as_str(), server.asked().len()), (expected, requests), "{status}");
        let said = everything(&found.unwrap_err());
        assert!(!said.contains("secret") && !said.contains("mirror"), "{said}");
    }
}

#[tokio::test]
async fn a_read_begins_at_any_byte_whatever_the_origin_makes_of_ranges() {
    let table: [(&str, Script); 7] = [
        ("as asked", file),
        ("ignored (14.2)", |_| Reply::whole(&FILE)),
        ("chunked", |it| file(it).chunked()),
        ("ended by the close", |it| file(it).without("content-length")),
        ("a part with 200", |it| file(it).with_status(200)),
        ("from a block's beginning", |it| {
            Reply::part(&FILE, it.range(BYTES).map_or(0, |range| range.start / 4096 * 4096)..BYTES)
        }),
        // Weights and archives are stored so: the coding is part of the file (8.4), as for curl.
        ("said to be compressed", |it| file(it).with("content-encoding", "gzip")),
    ];
    for (what, script) in table {
        for (bytes, from) in [(Some(BYTES), 0), (Some(BYTES), BYTES - 1), (None, 0), (None, 50_001)] {
            let server = Server::start(script);
            let read = drain(open(&server, bytes, from), &FILE[from..]).await;
            assert_eq!(read, (BYTES - from, "ok".into()), "{what}, {from} of {bytes:?}");
            let range = if from == 0 { "-".to_owned() } else { format!("bytes={from}-") };
            assert_eq!(
                (server.seen("range"), server.seen("accept-encoding")),
                (vec![range], vec!["identity".into()])
            );
        }
    }
}

#[tokio::test]
async fn nobody_is_asked_for_what_lies_behind_the_last_byte() {
    let server = Server::start(file);
    assert_eq!(drain(open(&server, Some(BYTES), BYTES), &FILE).await, (0, "ok".into()));
    assert!(server.asked().is_empty());
}

#[tokio::test]
async fn a_read_that_breaks_off_goes_on_where_it_stood() {
    let table: [(&str, Script); 4] = [
        ("cut", |it| file(it).cut(30_000)),
        ("cut between chunks", |it| file(it).chunked().cut(30_000)),
        ("cut, and then no ranges", |it| Reply::whole(&FILE).cut((it.number + 1) * 30_000)),
        ("less than was asked for (15.3.7)", |it| {
            let from = it.range(BYTES).map_or(0, |range| range.start);
            broken_then(it, Reply::part(&FILE, from..BYTES.min(from + 30_000)))
        }),
    ];
    for (what, script) in table {
        for bytes in [Some(BYTES), None] {
            let server = Server::start(script);
            assert_eq!(
                drain(open(&server, bytes, 0), &FILE).await,
                (BYTES, "ok".into()),
                "{what}, {bytes:?}"
            );
            // More connections than attempts: each has brought something.
            assert_eq!(server.seen("range"), ["-", "bytes=30000-", "bytes=60000-", "bytes=90000-"], "{what}");
        }
    }
}

/// Sections 14.4 and 15.3.7: a part need say neither the file's length nor that it is short.
#[tokio::test]
async fn a_file_of_unknown_length_ends_where_the_next_part_is_refused() {
    let table: [(&str, Script, &str); 5] = [
        ("with its length", file, "ok"),
        ("without", |_| Reply::status(416), "ok"),
        ("all of it again", |_| Reply::whole(&FILE).chunked(), "ok"),
        ("with another length", |it| Reply::file(it, &FILE.slice(..9)), "changed"),
        ("its last part again", |_| open_ended(90_000), "truncated"),
    ];
    for (what, at_the_end, expected) in table {
        let server = Server::start(move |it| match it.range(BYTES).map_or(0, |range| range.start) {
            BYTES => at_the_end(it),
            from => open_ended(from),
        });
        assert_eq!(drain(open(&server, None, 0), &FILE).await, (BYTES, expected.into()), "{what}");
    }
}

fn open_ended(from: usize) -> Reply {
    let end = BYTES.min(from + 30_000);
    Reply::part(&FILE, from..end).with("content-range", format!("bytes {from}-{}/*", end - 1))
}

#[tokio::test]
async fn nothing_is_joined_to_what_came_but_the_rest_of_the_same_version() {
    let table: [(&str, Script, &str, usize); 11] = [
        ("no validator", |it| file(it).unnamed(), "changed", 1),
        ("another weak tag", |it| file(it).with("etag", "W/\"two\""), "changed", 1),
        ("another tag", |it| file(it).with("etag", "\"two\""), "changed", 1),
        ("another date", |it| file(it).with("last-modified", "Mon, 07 Nov 1994 08:49:37 GMT"), "changed", 1),
        ("longer", |it| Reply::file(it, &FILE.repeat(2).into()).unnamed(), "changed", 1),
        ("too short for the range", |it| Reply::file(it, &FILE.slice(..30_000)).unnamed(), "changed", 1),
        ("a page in its place", |_| Reply::new(200, "please log in"), "changed", 1),
        ("deleted", |_| Reply::status(404), "no-file", 1),
        ("a gap", |_| Reply::part(&FILE, 30_001..BYTES), "protocol ContentRange", 3),
        ("a part of no place", |it| file(it).without("content-range"), "protocol ContentRange", 3),
        ("never more", |it| file(it).cut(0), "truncated", 3),
    ];
    for (what, then, expected, attempts) in table {
        let server = Server::start(move |it| broken_then(it, then(it)));
        assert_eq!(drain(open(&server, Some(BYTES), 0), &FILE).await, (30_000, expected.into()), "{what}");
        assert_eq!(server.asked().len(), 1 + attempts, "{what}");
    }
}

#[tokio::test]
async fn a_plain_get_resumes_only_with_a_strong_validator() {
    let table: [(Script, usize, &str); 3] = [
        (file, BYTES, "ok"),
        (|it| file(it).unnamed(), 30_000, "truncated"),
        (|it| file(it).unnamed().with("etag", "W/\"one\""), 30_000, "truncated"),
    ];
    for (script, bytes, end) in table {
        let server =
            Server::start(move |it| if it.number == 0 { script(it).cut(30_000) } else { script(it) });
        let stream = origin().open_url(&server.url("/file"), &FileAccess::default()).unwrap();
        assert_eq!(drain(stream, &FILE).await, (bytes, end.into()));
        assert_eq!(server.asked().len(), if end == "ok" { 2 } else { 1 });
    }
}

#[tokio::test]
async fn a_body_without_a_length_of_its_own_is_held_to_that_of_the_version() {
    let server = Server::start(|_| Reply::whole(&FILE).chunked());
    let (received, end) = drain(open(&server, Some(BYTES - 1), 0), &FILE).await;
    assert!(received < BYTES && end == "too-long", "{received} bytes, {end}");
    assert_eq!(drain(open(&server, Some(BYTES + 1), 0), &FILE).await, (BYTES, "truncated".into()));
}

#[tokio::test]
async fn a_part_is_these_bytes_or_an_error() {
    let table: [(&str, Script, _, &str); 5] = [
        ("as asked", file, 10..30_000, "ok"),
        ("bit by bit", |it| file(it).cut(5000), 10..30_000, "ok"),
        ("all of it, without ranges", |_| Reply::whole(&FILE), 0..BYTES, "ok"),
        ("its beginning, without ranges", |_| Reply::whole(&FILE), 0..10, "protocol IgnoresRange"),
        ("beyond its end", file, BYTES - 1..BYTES + 1, "changed"),
    ];
    for (what, script, range, expected) in table {
        let (server, part) = (Server::start(script), ByteRange::new(range.start as u64, range.len() as u64));
        let (file, access) = (FileRef::new(server.url("/file"), version(Some(BYTES))), FileAccess::default());
        let read = origin().read_file_range(&file, &access, part).await;
        assert_eq!(kind(&read.map(|bytes| assert!(bytes == FILE[range], "{what}"))), expected, "{what}");
    }
}

/// Section 15.4. Another port is another origin (4.3.1).
#[tokio::test]
async fn the_callers_headers_follow_redirects_until_one_leaves_the_origin() {
    for status in [301, 302, 303, 307, 308] {
        let storage =
            Server::start(move |it| Reply::redirect(status, it.target.split_once("?to=").unwrap().1));
        let away = storage.url("/signed?to=");
        let server = Server::start(move |it| match it.target.as_str() {
            "/old/file" => Reply::redirect(status, "../new"),
            "/new" => Reply::redirect(status, &format!("{away}http://{}/back", it.header("host").unwrap())),
            _ => file(it),
        });
        let access = FileAccess::with_headers([("Authorization", "Bearer a"), ("X-Key", "b")]).unwrap();
        let file = FileRef::new(server.url("/old/file"), version(Some(BYTES)));
        assert_eq!(
            drain(origin().download_file(&file, &access, 5, RangeUse::default()).unwrap(), &FILE[5..]).await,
            (BYTES - 5, "ok".into())
        );
        assert_eq!(server.seen("authorization"), ["Bearer a", "Bearer a", "-"], "{status}");
        assert_eq!(server.seen("x-key"), ["b", "b", "-"], "{status}");
        assert_eq!(
            ["authorization", "x-key", "range"].map(|name| storage.seen(name).concat()),
            ["-", "-", "bytes=5-"]
        );
    }
}

#[tokio::test]
async fn cookies_of_a_redirect_last_for_one_download() {
    let server = Server::start(|it| match it.header("cookie") {
        Some("mine=a; seen=1") => file(it),
        _ => Reply::redirect(302, "/file").with("set-cookie", "seen=1; Path=/"),
    });
    let (origin, access) = (origin(), FileAccess::with_headers([("Cookie", "seen=0; mine=a")]).unwrap());
    let file = FileRef::new(server.url("/file"), version(Some(BYTES)));
    for _ in 0..2 {
        assert_eq!(
            drain(origin.download_file(&file, &access, 0, RangeUse::default()).unwrap(), &FILE).await,
            (BYTES, "ok".into())
        );
    }
    assert_eq!(server.seen("cookie"), ["seen=0; mine=a", "mine=a; seen=1"].repeat(2));
}

#[tokio::test]
async fn a_signed_url_that_has_expired_is_asked_for_anew() {
    let storage = Server::start(|it| if it.target == "/0" { Reply::status(403) } else { file(it) });
    let signed = storage.url("/");
    let server = Server::start(move |it| Reply::redirect(302, &format!("{signed}{}", it.number)));
    assert_eq!(drain(open(&server, Some(BYTES), 0), &FILE).await, (BYTES, "ok".into()));
}

#[tokio::test]
async fn the_target_of_a_redirect_is_kept_until_it_is_refused() {
    let expired: [Script; 3] =
        [|_| Reply::status(403), |_| Reply::status(400), |_| Reply::new(200, "this link has expired")];
    for expired in expired {
        // Each URL is valid for four responses, and each response breaks off.
        let storage = Server::start(move |it| match it.target == "/0" && it.number >= 4 {
            true => expired(it),
            false => file(it).cut(15_000),
        });
        let signed = storage.url("/");
        let server = Server::start(move |it| Reply::redirect(302, &format!("{signed}{}", it.number)));
        assert_eq!(drain(open(&server, Some(BYTES), 0), &FILE).await, (BYTES, "ok".into()));
        assert_eq!((server.asked().len(), storage.asked().len()), (2, 8));
    }
}

#[tokio::test]
async fn retry_after_of_a_files_origin_is_obeyed() {
    for status in [429, 503] {
        let server = Server::start(move |_| Reply::status(status).with("retry-after", "3600"));
        // A pause longer than `origin.timeouts.noProgress` ends the read without another request.
        let mut config = config();
        config.retry.max_retry_after = std::time::Duration::from_secs(3600).into();
        let origin = Origin::new(config).unwrap();
        let wanted = FileRef::new(server.url("/file"), version(Some(BYTES)));
        assert_eq!(
            drain(
                origin.download_file(&wanted, &FileAccess::default(), 0, RangeUse::default()).unwrap(),
                &FILE
            )
            .await
            .0,
            0
        );
        assert!(origin.find_file(&wanted.url, &FileAccess::default()).await.is_err());
        assert_eq!(server.asked().len(), 1, "{status}");
    }
}

#[tokio::test]
async fn errors_about_files_name_the_cause_and_no_registry() {
    let table: [(Script, &str); 8] = [
        (|_| Reply::status(200).with("x-folded", "a\r\n b"), "sent an invalid HTTP response"),
        (|_| Reply::redirect(302, "/file"), "more than 20 times"),
        (|_| Reply::redirect(302, "http://me:secret@127.0.0.1:1/"), "contains a user name or password"),
        (|_| Reply::status(301).with("x-amz-bucket-region", "eu-west-1"), "in the region eu-west-1"),
        (|_| Reply::status(302), "missing or invalid URL"),
        (|it| file(it).chunked().cut(0), "at byte 0 of 100002"),
        (|_| Reply::whole(&FILE).chunked(), "more than the expected"),
        (|it| file(it).with_status(206), "a different range"),
    ];
    let failure = async |url: String| {
        let wanted = FileRef::new(url, version(Some(BYTES - 1)));
        let mut stream =
            origin().download_file(&wanted, &FileAccess::default(), 0, RangeUse::default()).unwrap();
        loop {
            if let Err(error) = stream.next().await.unwrap() {
                break d7y_types::chain(&error);
            }
        }
    };
    let mut errors = vec![(failure(format!("http://{NOBODY}/file")).await, "check the URL and the network")];
    for (script, words) in table {
        let server = Server::start(script);
        errors.push((failure(server.url("/file")).await, words));
    }
    for (said, words) in errors {
        assert!(said.contains(words), "{said}");
        assert!(["registry", "blob", "manifest", "image"].iter().all(|word| !said.contains(word)), "{said}");
    }
}

#[tokio::test]
async fn redirects_that_are_not_followed() {
    let table: [(Script, &str, usize); 4] = [
        (|_| Reply::redirect(302, "/file"), "redirect FileLimit(20)", 21),
        (|_| Reply::status(302), "redirect Location", 1),
        (|_| Reply::redirect(302, "file:///etc/passwd"), "redirect Location", 1),
        (|_| Reply::redirect(302, "http://me:secret@127.0.0.1/"), "redirect Credentials", 1),
    ];
    for (script, expected, requests) in table {
        let server = Server::start(script);
        assert_eq!(drain(open(&server, Some(BYTES), 0), &FILE).await, (0, expected.into()));
        assert_eq!(server.asked().len(), requests, "{expected}");
    }
}

#[tokio::test]
async fn cve_2025_59346_a_strangers_url_reaches_nothing_of_this_machine_but_what_is_named() {
    let inner = Server::start(file);
    let to = inner.url("/file");
    let named =
        Server::start(move |it| if it.target == "/on" { Reply::redirect(302, &to) } else { file(it) });
    let origin = naming(&named);
    for (url, expected) in [
        (named.url("/file"), "ok"),
        (named.url("/on"), "address"),
        (inner.url("/file"), "address"),
        (inner.url("/file").replace("127.0.0.1", "localhost"), "address"),
        (inner.url("/file").replace("127.0.0.1", "2130706433"), "address"),
    ] {
        assert_eq!(
            kind(&origin.find_file(&url, &FileAccess::of_stranger()).await.map(drop)),
            expected,
            "{url}"
        );
    }
    assert!(inner.asked().is_empty());
}

#[tokio::test]
async fn a_file_of_the_proxy_is_taken_only_from_its_url_and_under_its_name() {
    let table: [(&str, Script, &str); 4] = [
        ("as it was", file, "ok"),
        ("its date alone", |it| file(it).without("etag"), "changed"),
        ("no name", |it| file(it).unnamed(), "changed"),
        ("moved", |it| if it.number == 0 { Reply::redirect(302, "/moved") } else { file(it) }, "changed"),
    ];
    let access = FileAccess::with_headers([("Cookie", "a")]).unwrap();
    for (what, script, expected) in table {
        let server = Server::start(script);
        let file = FileRef { is_proxied: true, ..FileRef::new(server.url("/file"), version(Some(BYTES))) };
        assert_eq!(
            drain(origin().download_file(&file, &access, 0, RangeUse::default()).unwrap(), &FILE).await.1,
            "address"
        );
        assert_eq!(
            drain(naming(&server).download_file(&file, &access, 0, RangeUse::default()).unwrap(), &FILE)
                .await
                .1,
            expected,
            "{what}"
        );
        assert_eq!(server.seen("cookie"), ["-"], "{what}");
    }
}

/// RFC 3986, section 3.2.1, and RFC 7617: the escapes are the URL's, not the password's.
#[test]
fn a_login_in_a_url_is_sent_as_it_was_meant() {
    use base64::prelude::{BASE64_STANDARD, Engine};
    for (login, meant) in
        [("me%40example:a%2Fb", "me@example:a/b"), ("me:a+b&c==", "me:a+b&c=="), ("token", "token:")]
    {
        let expected = ("http://h/".to_owned(), Some(format!("Basic {}", BASE64_STANDARD.encode(meant))));
        assert_eq!(file_url(&format!("http://{login}@h/")).unwrap(), expected, "{login}");
    }
}

#[test]
fn a_url_that_is_refused_is_shown_without_its_secrets() {
    for url in
        ["ftp://me:secret@files.example/a", "http://me:se/cret@files.example/a", "files.example/a?secret"]
    {
        let said = everything(&file_url(url).unwrap_err());
        assert!(said.contains("files.example/a") && !said.contains("cret"), "{said}");
    }
}

#[tokio::test]
async fn a_direct_part_resumes_after_a_refusal() {
    let server = Server::start(|it| match it.number {
        0 => file(it).cut(30_000),
        1 => Reply::status(403),
        _ => file(it),
    });
    let (url, range, mut kept) = (server.url("/file"), ByteRange::new(1000, 50_000), Vec::new());
    let wanted = FileRef::new(url.clone(), version(Some(BYTES)));
    let direct = DirectFile::new(&origin(), wanted, FileAccess::default(), SignedUrl::new(url, None));
    assert!(direct.resume_part(range, &mut kept).await.is_err());
    assert!(direct.resume_part(range, &mut kept).await.unwrap() == FILE[1000..51_000]);
    assert_eq!(server.seen("range").last().unwrap(), "bytes=31000-50999");
}
