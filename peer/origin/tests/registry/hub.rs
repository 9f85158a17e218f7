//! Hubs of models: where a file is, and who is shown the token.

use std::io::Write;
use std::sync::Arc;

use d7y_origin::{FileAccess, Hub, HubEntry, HubFile, RangeUse, Resolved};
use d7y_types::{ByteRange, FileRef, FileVersion, Sha256Digest};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderValue, Method};

use crate::files::{BYTES, FILE, file, naming, version};
use crate::scripted::{Reply, Script, Server};
use crate::{kind, origin};

const PATH: &str = "/org/model/resolve/main/dir/weights.bin";
const COMMIT: &str = "607a30d783dfa663caf39e06633721c8d4cfcd7e";
const DIGEST: Sha256Digest = Sha256Digest([0xab; 32]);
const SIGNED: &str = "https://storage.test/ab?signature=1";
static TOKEN: HeaderValue = HeaderValue::from_static("Bearer token");

fn hub(endpoint: &str) -> Hub {
    Hub::new(endpoint, Arc::new(origin().forwarder().unwrap())).unwrap()
}

/// As Hugging Face answers for a file in Git LFS.
fn large(storage: &str) -> Reply {
    let reply =
        Reply::redirect(302, storage).with("x-repo-commit", COMMIT).with("etag", "\"of the redirect\"");
    reply.with("x-linked-etag", format!("\"{}\"", DIGEST.to_hex())).with("x-linked-size", "5000000000")
}

/// The file, or the status that is left to the client.
async fn resolve(server: &Server, token: Option<&HeaderValue>) -> Result<HubFile, u16> {
    let hub = hub(&server.url("/"));
    match hub.resolve(hub.url(PATH).unwrap(), token, None).await.unwrap() {
        Resolved::File(found) => Ok(*found),
        Resolved::Other(answer) => Err(answer.status().as_u16()),
    }
}

#[tokio::test]
async fn a_large_file_is_its_signed_url_and_its_digest_without_the_token() {
    let server = Server::start(|it| match it.target.as_str() {
        PATH => Reply::redirect(307, "/renamed/model/resolve/main/dir/weights.bin"),
        _ => large(SIGNED).with("x-xet-hash", "cd"),
    });
    let found = resolve(&server, Some(&TOKEN)).await.unwrap();
    let HubFile { file, access, xet_hash, .. } = &found;
    assert_eq!((&*file.url, file.digest, file.version.bytes), (SIGNED, Some(DIGEST), Some(5_000_000_000)));
    assert!(!file.version.is_named(), "the storage has other tags than the hub");
    assert!(!access.has_headers() && !file.is_private);
    assert_eq!((&*file.title, &file.tag), ("hf://org/model/dir/weights.bin", &server.url("")));
    assert_eq!(xet_hash.as_ref().unwrap(), "cd");
    assert_eq!(found.pin(PATH).unwrap(), format!("/org/model/resolve/{COMMIT}/dir/weights.bin"));
    assert_eq!(server.seen("authorization"), ["Bearer token"; 2]);
    assert!(server.asked().iter().all(|asked| asked.method == "HEAD"));
}

#[tokio::test]
async fn a_small_file_is_read_at_the_hub_and_private_where_a_token_was_shown() {
    for (token, sent) in [(Some(&TOKEN), "Bearer token"), (None, "-")] {
        let server = Server::start(|it| file(it).with("x-repo-commit", COMMIT));
        let HubFile { file, access, .. } = resolve(&server, token).await.unwrap();
        assert_eq!((&file.url, &file.version), (&server.url(PATH), &version(Some(BYTES))));
        assert_eq!((file.digest, file.is_private), (None, token.is_some()));
        let first = naming(&server)
            .download_file(&file, &access, 0, RangeUse::default())
            .unwrap()
            .next()
            .await
            .unwrap()
            .unwrap();
        assert!(FILE.starts_with(&first));
        assert_eq!(server.seen("authorization"), [sent; 2]);
    }
}

#[tokio::test]
async fn a_large_file_on_the_hubs_own_host_keeps_the_commit_and_digest_of_its_redirect() {
    let serving = |first: fn() -> Reply| {
        Server::start(move |it| if it.target == PATH { first() } else { Reply::new(200, "weights") })
    };
    let server = serving(|| large("/storage/ab"));
    let found = resolve(&server, Some(&TOKEN)).await.unwrap();
    assert_eq!((&*found.file.url, found.file.digest), (&*server.url("/storage/ab"), Some(DIGEST)));
    assert!(found.pin(PATH).unwrap().contains(COMMIT) && found.access.has_headers());

    // Without a digest, nothing shows that the target is the file.
    let server = serving(|| Reply::redirect(302, "/login").with("x-repo-commit", COMMIT));
    assert_eq!(resolve(&server, None).await.err(), Some(200));
}

fn sha256_commit() -> String {
    "c".repeat(64)
}

/// A file at the hub itself, whose ETag has the form of a sha256.
fn tagged() -> Reply {
    Reply::new(200, "{}").with("x-repo-commit", COMMIT).with("etag", format!("\"{}\"", DIGEST.to_hex()))
}

/// The hub's answer, and whether it shows the digest by itself and beside a listing that has it.
#[tokio::test]
async fn a_tag_is_a_sha256_only_where_the_hub_says_so() {
    let table: [(&str, Script, [bool; 2]); 8] = [
        ("linked", |_| large(SIGNED), [true, true]),
        ("weak", |_| large(SIGNED).with("x-linked-etag", format!("W/\"{}\"", DIGEST.to_hex())), [true, true]),
        ("plain", |_| tagged(), [false, true]),
        ("a CDN's hash", |_| tagged().with("etag", "d".repeat(64)), [false, false]),
        ("a mirror's tag", |_| tagged().with("etag", "\"5f-2\""), [false, false]),
        ("SHA-256, plain", |_| tagged().with("x-repo-commit", sha256_commit()), [false, true]),
        ("SHA-256, linked", |_| large(SIGNED).with("x-repo-commit", sha256_commit()), [false, true]),
        (
            "SHA-256, Xet",
            |_| large(SIGNED).with("x-repo-commit", sha256_commit()).with("x-xet-hash", "cd"),
            [true, true],
        ),
    ];
    for (what, script, expected) in table {
        let server = Server::start(script);
        let hub = hub(&server.url("/"));
        for (listed, is_shown) in [None, Some(DIGEST)].into_iter().zip(expected) {
            let resolved = hub.resolve(hub.url(PATH).unwrap(), None, listed).await.unwrap();
            assert_eq!(resolved.commit_to_list().is_none(), is_shown, "{what}");
            let digest = if let Resolved::File(found) = resolved { found.file.digest } else { None };
            assert_eq!(digest, is_shown.then_some(DIGEST), "{what}");
        }
    }
}

#[tokio::test]
async fn a_small_file_is_described_by_its_redirect_and_needs_no_listing() {
    for commit in [COMMIT.to_owned(), sha256_commit()] {
        let server = Server::start(move |it| match it.target.as_str() {
            PATH => Reply::redirect(307, "/api/resolve-cache/a")
                .with("x-repo-commit", &commit)
                .with("x-linked-etag", "a".repeat(commit.len()))
                .with("x-linked-size", "2"),
            _ => Reply::new(200, "{}").chunked(),
        });
        let found = resolve(&server, None).await.unwrap();
        assert_eq!((found.file.digest, found.file.version.bytes), (None, Some(2)));
        assert_eq!(Resolved::File(Box::new(found)).commit_to_list(), None);
    }
}

#[test]
fn only_the_lfs_part_of_an_entry_has_its_sha256() {
    for (fields, expected) in [
        (r#""oid": "HEX""#, None),
        (r#""lfs": {"oid": "HEX"}"#, Some(DIGEST)),
        (r#""lfs": {"sha256": "HEX"}"#, Some(DIGEST)),
    ] {
        let text = format!(r#"{{"path": "a", {fields}}}"#).replace("HEX", &DIGEST.to_hex());
        assert_eq!(serde_json::from_str::<HubEntry>(&text).unwrap().digest(), expected, "{fields}");
    }
}

/// All bytes in chunks, whatever range was requested.
fn chunked(bytes: usize) -> Reply {
    Reply::new(200, FILE.slice(..bytes)).chunked().with("x-repo-commit", COMMIT)
}

fn gzipped(bytes: usize) -> Reply {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&FILE[..bytes]).unwrap();
    Reply::new(200, encoder.finish().unwrap()).with("content-encoding", "gzip").with("x-repo-commit", COMMIT)
}

#[tokio::test]
async fn the_length_of_a_compressed_response_is_not_the_files() {
    let server = Server::start(|_| gzipped(BYTES).with("etag", "\"a\""));
    assert_eq!(resolve(&server, None).await.err(), Some(200));
    let version = origin().find_file(&server.url(PATH), &FileAccess::default()).await.unwrap();
    assert_eq!(version.bytes, None);
}

#[tokio::test]
async fn a_listed_file_without_a_length_is_counted() {
    let table: [(&str, Script, &str); 15] = [
        ("right", |_| chunked(BYTES - 1), "ok"),
        (
            "weak",
            |_| chunked(BYTES - 1).without("x-repo-commit").with("etag", format!("W/\"{COMMIT}\"")),
            "ok",
        ),
        ("short", |_| chunked(BYTES - 2), "changed"),
        ("short once", |it| chunked(BYTES - 1 - usize::from(it.number == 0)), "ok"),
        ("long", |_| chunked(BYTES), "too-long"),
        ("a sign-in page", |_| chunked(BYTES - 1).without("x-repo-commit"), "changed"),
        ("gzip with its own length", |_| gzipped(BYTES - 1), "ok"),
        ("gzip in chunks", |_| gzipped(BYTES - 1).chunked(), "ok"),
        (
            "gzip that breaks once",
            |it| gzipped(BYTES - 1).cut(if it.number == 0 { 100 } else { usize::MAX }),
            "ok",
        ),
        ("gzip, long", |_| gzipped(BYTES), "too-long"),
        (
            "gzip after a redirect",
            |it| match it.target.as_str() {
                PATH => Reply::redirect(307, "/cdn").with("x-repo-commit", COMMIT),
                _ => gzipped(BYTES - 1).without("x-repo-commit"),
            },
            "ok",
        ),
        (
            "gzip, whose range is of no use",
            |it| match (it.number, it.header("range")) {
                (0, _) => chunked(100),
                (_, Some(_)) => Reply::part(&FILE, 100..200)
                    .unnamed()
                    .with("content-encoding", "gzip")
                    .with("x-repo-commit", COMMIT),
                _ => gzipped(BYTES - 1),
            },
            "ok",
        ),
        ("gzip of another server", |_| gzipped(BYTES - 1).without("x-repo-commit").chunked(), "changed"),
        ("invalid gzip", |_| chunked(BYTES - 1).with("content-encoding", "gzip"), "protocol ContentEncoding"),
        ("brotli", |_| chunked(BYTES - 1).with("content-encoding", "br"), "protocol ContentEncoding"),
    ];
    for (what, script, expected) in table {
        let server = Server::start(script);
        let listed = FileVersion { bytes: Some(BYTES as u64 - 1), ..FileVersion::default() };
        let file = FileRef::new(server.url(PATH), listed);
        let stream = origin().download_file(&file, &FileAccess::default(), 0, RangeUse::default()).unwrap();
        let read = stream.try_collect::<Vec<_>>().await;
        let read = read.map(|parts| assert!(parts.concat() == FILE[..BYTES - 1], "{what}"));
        assert_eq!(kind(&read), expected, "{what}");
    }
}

#[tokio::test]
async fn a_new_signed_url_that_storage_refuses_is_tried_twice() {
    for (refusals, expected) in [(1, "ok"), (2, "no-access")] {
        let storage =
            Server::start(move |it| if it.number < refusals { Reply::status(403) } else { file(it) });
        let listed = FileVersion { bytes: Some(BYTES as u64), ..FileVersion::default() };
        let file = FileRef {
            digest: Some(DIGEST),
            ..FileRef::new(storage.url("/ab?Expires=1&Signature=a"), listed)
        };
        let stream = origin().download_file(&file, &FileAccess::default(), 0, RangeUse::default()).unwrap();
        assert_eq!(kind(&stream.try_collect::<Vec<_>>().await.map(drop)), expected);
        assert_eq!(storage.asked().len(), 2);
    }
}

#[tokio::test]
async fn a_signed_url_that_storage_refuses_is_replaced() {
    let storage = Server::start(|it| if it.target.ends_with("=0") { Reply::status(403) } else { file(it) });
    let signed = storage.url("/ab?signature=");
    let hub = Server::start(move |it| large(&format!("{signed}{}", it.number)));
    let file =
        FileRef::new(hub.url(PATH), FileVersion { bytes: Some(BYTES as u64), ..FileVersion::default() });
    let read = origin().read_file_range(&file, &FileAccess::default(), ByteRange::new(5, 10)).await;
    assert_eq!(read.unwrap(), FILE[5..15]);
}

#[tokio::test]
async fn a_hub_cannot_have_this_machine_read() {
    let inner = Server::start(file);
    let to = inner.url("/secret");
    let server = Server::start(move |_| large(&to));
    let HubFile { file, access, .. } = resolve(&server, Some(&TOKEN)).await.unwrap();
    let read = origin().download_file(&file, &access, 0, RangeUse::default()).unwrap().next().await.unwrap();
    assert_eq!((kind(&read.map(drop)), inner.asked().len()), ("address".into(), 0));
}

#[tokio::test]
async fn what_is_not_surely_a_file_is_left_to_the_client() {
    let table: [(&str, Script, u16); 8] = [
        ("gated", |_| large(SIGNED).with_status(403), 403),
        ("no commit", |_| large(SIGNED).without("x-repo-commit"), 302),
        ("elsewhere without a sha256", |_| large(SIGNED).with("x-linked-etag", COMMIT), 302),
        ("no size", |_| large(SIGNED).without("x-linked-size"), 302),
        ("a size that is none", |_| large(SIGNED).with("x-linked-size", "-1"), 302),
        ("no URL to follow", |_| large("file:///etc/passwd"), 302),
        ("no tag", |it| file(it).with("x-repo-commit", COMMIT).without("etag"), 200),
        ("empty", |_| Reply::whole(&FILE.slice(..0)).with("x-repo-commit", COMMIT), 200),
    ];
    for (what, script, status) in table {
        assert_eq!(resolve(&Server::start(script), None).await.err(), Some(status), "{what}");
    }
}

#[tokio::test]
async fn a_commit_that_is_a_path_pins_nothing() {
    let server = Server::start(|_| large(SIGNED).with("x-repo-commit", "../../../other/model/resolve/main"));
    assert_eq!(resolve(&server, None).await.unwrap().pin(PATH), None);
}

#[tokio::test]
async fn the_token_follows_redirects_below_the_endpoint_only_and_not_for_ever() {
    for (to, expected, requests) in [
        ("/hubris/a", "ok", 1),
        ("/hub/../a", "ok", 1),
        ("//storage.test/hub/a", "ok", 1),
        ("/hub/a", "redirect TooMany", 6),
    ] {
        let server = Server::start(move |_| Reply::redirect(302, to));
        let hub = hub(&server.url("/hub"));
        let answer = hub.ask(Method::GET, hub.url("/a").unwrap(), Some(&TOKEN)).await;
        let left = answer.map(|(url, answer)| assert_eq!(hub.storage_of(&url, &answer), url.join(to).ok()));
        assert_eq!((kind(&left).as_str(), server.asked().len()), (expected, requests), "{to}");
    }
}

#[tokio::test]
async fn no_path_leads_out_of_the_hub() {
    for (endpoint, path, expected) in [
        ("https://hub.test/", "/a?b=c", Some("https://hub.test/a?b=c")),
        ("https://hub.test", "@other.test/a", None),
        ("https://hub.test", ".other.test/a", None),
        ("https://hub.test", ":444/a", None),
        ("https://hub.test/hf", "/a/../b", Some("https://hub.test/hf/b")),
        ("https://hub.test/hf", "/../admin", None),
        ("https://hub.test/hf", "/%2e%2E/admin", None),
        ("https://hub.test/hf", "/..\\admin", None),
    ] {
        assert_eq!(hub(endpoint).url(path).as_ref().map(url::Url::as_str), expected, "{endpoint} {path}");
    }
    for endpoint in
        ["hub.test", "ftp://hub.test", "https://me@hub.test", "https://hub.test?a", "https://hub.test#a"]
    {
        assert!(Hub::parse(endpoint).is_err(), "{endpoint}");
    }
}

#[tokio::test]
async fn titles_at_modelscope() {
    let hub = hub("https://hub.test");
    for (path, expected) in [
        ("/api/v1/models/org/name/repo?Revision=master&FilePath=a%2Fb.bin", Some("ms://org/name/a/b.bin")),
        ("/api/v1/datasets/org/name/repo?FilePath=a", Some("ms://datasets/org/name/a")),
        ("/api/v1/models/org/name/repo?Revision=master", None),
        ("/api/v1/models/org/name/repo/files?FilePath=a", None),
    ] {
        assert_eq!(hub.title_at_modelscope(&hub.url(path).unwrap()).as_deref(), expected, "{path}");
    }
}

#[tokio::test]
async fn a_storage_is_believed_where_one_byte_tells_digest_and_length() {
    let table: [(&str, Script, bool); 4] = [
        ("both", |it| file(it).with("x-linked-etag", DIGEST.to_hex()), true),
        ("no digest", file, false),
        (
            "no length",
            |it| file(it).with("x-linked-etag", DIGEST.to_hex()).with("content-range", "bytes 0-0/*"),
            false,
        ),
        ("a refusal", |_| Reply::new(403, "expired").with("x-linked-etag", DIGEST.to_hex()), false),
    ];
    let hub = hub("https://hub.test");
    for (what, script, is_believed) in table {
        let storage = Server::start(script);
        let found = hub.stored(storage.url("/ab").parse().unwrap()).await;
        let expected = (Some(DIGEST), Some(BYTES as u64), "https://hub.test".to_owned());
        assert_eq!(
            found.map(|it| (it.digest, it.version.bytes, it.tag)),
            is_believed.then_some(expected),
            "{what}"
        );
        assert_eq!(storage.seen("range"), ["bytes=0-0"], "{what}");
    }
}

#[tokio::test]
async fn only_a_short_redirect_is_kept_between_reads() {
    for (query_bytes, requests) in [(2000, 3), (20_000, 4)] {
        let server = Server::start(move |it| match it.target.as_str() {
            "/a" => Reply::redirect(302, &format!("/a?{}", "a".repeat(query_bytes))),
            _ => file(it),
        });
        let (origin, url, access) = (origin(), server.url("/a"), FileAccess::default());
        let version = origin.find_file(&url, &access).await.unwrap();
        let (parts, before) =
            (origin.file_parts(&FileRef::new(url, version), &access).unwrap(), server.asked().len());
        for offset in [10, 20] {
            parts.read(ByteRange::new(offset, 10)).await.unwrap();
        }
        assert_eq!(server.asked().len() - before, requests);
    }
}

#[tokio::test]
async fn ranges_of_a_file_with_only_a_digest_share_a_url_that_is_bound_to_no_range() {
    let storage = Server::start(|it| match &it.target[1..] {
        bound if bound == "any" || Some(bound) == it.header("range") => file(it),
        _ => Reply::status(403),
    });
    let signed = storage.url("/");
    let hub = Server::start(move |it| {
        Reply::redirect(302, &format!("{signed}{}", it.header("range").unwrap_or("any")))
    });
    let version = FileVersion { bytes: Some(BYTES as u64), ..Default::default() };
    let (unnamed, access) = (FileRef::new(hub.url("/a"), version), FileAccess::default());
    assert!(!origin().file_parts(&unnamed, &access).unwrap().has_one_content());
    let parts = origin().file_parts(&FileRef { digest: Some(DIGEST), ..unnamed }, &access).unwrap();
    assert!(parts.has_one_content());
    for offset in 1..=10 {
        assert_eq!(parts.read(ByteRange::new(offset, 10)).await.unwrap().len(), 10);
    }
    assert_eq!((hub.asked().len(), storage.asked().len()), (2, 11));
}
