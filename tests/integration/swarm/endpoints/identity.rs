//! A caller gets what the origin would have given that caller (`docs/explanation/file-identity.md`).

mod dated;
mod generated;
mod signed;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d7y_origin::{FileAccess, Origin, RangeUse, RegistryConfig, Sharing};
use d7y_peer::Config;
use d7y_transfer::{Open, Opened};
use d7y_types::{Content, FailureCode, FileRef, FileVersion, Sha256Digest};
use futures_util::StreamExt;

use super::scripted::{Message, Scripted};
use super::site::Site;
use crate::SOON;
use crate::files::content;
use crate::rig::{fallback_after, loopback_origin};

const BYTES: usize = 200_000;
const OLD: &str = "Last-Modified: Mon, 01 Jun 2020 10:00:00 GMT";
const UNSHARED: &str = "downloaded without sharing";

fn on_loopback(config: &mut Config) {
    config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
}

/// Bodies of one length that differ in every byte.
fn body(number: u8) -> Vec<u8> {
    content(BYTES).into_iter().map(|byte| byte ^ number).collect()
}

/// The same response without a length. With `cut`, the connection ends in the middle of it.
fn chunked(response: Message, cut: bool) -> Message {
    let sent = &response.body[..if cut { response.body.len() / 2 } else { response.body.len() }];
    let end = if cut { "\r\n" } else { "\r\n0\r\n\r\n" };
    Message {
        head: format!("{}\nTransfer-Encoding: chunked", response.head.trim_end()),
        body: [format!("{:x}\r\n", sent.len()).as_bytes(), sent, end.as_bytes()].concat(),
    }
}

/// The same response, of whose body only half arrives.
fn cut_off(response: Message) -> Message {
    Message {
        head: format!("{}\nContent-Length: {}", response.head.trim_end(), response.body.len()),
        body: response.body[..response.body.len() / 2].to_vec(),
    }
}

/// What `d7y get` writes, if it succeeds, and what it says.
async fn get(site: &Site, node: &str, args: &str) -> (Option<Vec<u8>>, String) {
    let said =
        site.sh(None, &format!("rm -f got; d7y get --peer {node}.yaml -o got {args} 2>&1 || true")).await;
    (std::fs::read(site.path("got")).ok(), said)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sign_in_page_never_replaces_the_file() {
    let origin = Scripted::start(|request| match (request.path(), request.header("authorization")) {
        ("/sign-in", _) => Message::new("200", "please sign in"),
        ("/long-sign-in", _) => chunked(Message::new("200", vec![b' '; 2 * BYTES]), false),
        ("/sized", None) => Message::new("302\nLocation: /long-sign-in", ""),
        (_, None) => Message::new("302\nLocation: /sign-in", ""),
        ("/sized", _) => request.file("ETag: \"1\"", &body(1)),
        ("/tagged", _) => chunked(Message::new("200\nETag: \"1\"", body(1)), false),
        ("/dated", _) => chunked(Message::new(&format!("200\n{OLD}"), body(1)), false),
        _ => chunked(Message::new("200", body(1)), false),
    });
    let site = Site::start().await;
    let _peers = site.swarm(on_loopback).await;
    for name in ["sized", "tagged", "dated", "bare"] {
        let (got, said) =
            get(&site, "one", &format!("http://{}/{name} -H 'Authorization: a'", origin.address)).await;
        assert!(got == Some(body(1)) && said.matches(UNSHARED).count() == 1, "{name}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_whose_headers_select_content_each_get_their_own() {
    let origin = Scripted::start(|request| {
        let chosen = request.header("authorization").or(request.header("accept")).unwrap_or("anonymous");
        let marks = match request.path() {
            "/bare" => "Vary: Authorization, Accept\nCache-Control: private, no-store".to_owned(),
            "/no-store" => format!("Vary: Authorization, Accept\nCache-Control: private, no-store\n{OLD}"),
            "/tagged" => "Vary: Authorization, Accept\nETag: \"1\"".to_owned(),
            _ => OLD.to_owned(),
        };
        request.file(&marks, format!("{chosen:16}").as_bytes())
    });
    let site = Site::start().await;
    let _peers = site.swarm(on_loopback).await;
    for name in ["bare", "no-store", "tagged", "dated"] {
        for (header, value) in
            [("Authorization", "a"), ("Authorization", "b"), ("Accept", "c"), ("Accept", "d")]
        {
            let (got, said) =
                get(&site, "one", &format!("http://{}/{name} -H '{header}: {value}'", origin.address)).await;
            assert_eq!(got, Some(format!("{value:16}").into_bytes()), "{name}: {said}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_file_is_downloaded_again() {
    let current = Arc::new(AtomicUsize::new(0));
    let shown = current.clone();
    // A smaller file that has only a date is never shared.
    let text = |number: usize| number.to_string().repeat(1 << 20);
    let origin = Scripted::start(move |request| {
        let number = shown.load(Ordering::Relaxed);
        let marks = match request.path() {
            "/latest" => return Message::new(&format!("302\nLocation: /releases/{number}"), ""),
            "/weak" => format!("ETag: W/\"{number}\""),
            "/weak-dated.bin" => format!("ETag: W/\"{number}\"\n{OLD}"),
            "/no-store" => format!("Cache-Control: no-store\n{OLD}"),
            "/bare" => String::new(),
            _ => OLD.to_owned(),
        };
        request.file(&marks, text(number).as_bytes())
    });
    let site = Site::start().await;
    let [_seed, one, _two] = site.swarm(on_loopback).await;
    for number in [1, 2] {
        current.store(number, Ordering::Relaxed);
        for (name, is_shared) in [
            ("latest", true),
            ("weak", false),
            ("weak-dated.bin", true),
            ("no-store", false),
            ("bare", false),
        ] {
            let (got, said) = get(&site, "one", &format!("http://{}/{name}", origin.address)).await;
            assert!(got == Some(text(number).into_bytes()), "{name}: {said}");
            assert_eq!(said.contains(UNSHARED), !is_shared, "{name}: {said}");
        }
        let curl = format!("curl -fs http://{}/weak-dated.bin", origin.address);
        assert!(site.sh(Some(&one), &curl).await == text(number));
    }
    assert_eq!(one.client.tasks(SOON).await.unwrap().len(), 4, "copies that were not shared are not kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_without_a_validator_are_never_joined() {
    let (site, _node) = Site::with_node(on_loopback).await;
    for (has_length, more, expected) in
        [(true, "", Some(body(2))), (false, "", Some(body(2))), (false, "-e none.sock", None)]
    {
        let made = AtomicUsize::new(0);
        let origin = Scripted::start(move |request| {
            let is_get = usize::from(request.method() == "GET");
            let number = made.fetch_add(is_get, Ordering::Relaxed) + is_get;
            let response = Message::new("200", body(number as u8));
            match (has_length, number == 1) {
                (true, true) => cut_off(response),
                (true, false) => response,
                (false, cut) => chunked(response, cut),
            }
        });
        let (got, said) = get(&site, "node", &format!("http://{}/export {more}", origin.address)).await;
        assert!(got == expected && said.contains("cannot be resumed"), "{has_length} {more}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_request_the_last_copy_is_served_in_an_outage_but_not_after_a_refusal() {
    let storage = Scripted::start(|request| Message::new(&request.path()[1..], ""));
    let failure = Arc::new(parking_lot::Mutex::new(None::<String>));
    let shown = failure.clone();
    let origin = Scripted::start(move |request| match shown.lock().as_deref() {
        Some(head) => Message::new(head, ""),
        None => request.file("ETag: \"1\"", &body(1)),
    });
    let site = Site::start().await;
    let without_retries = |config: &mut Config| {
        on_loopback(config);
        config.origin.retry.attempts = std::num::NonZeroU32::MIN;
        config.fetch.serve_outdated_files = true;
    };
    let _node = site.peer("node", &[], without_retries).await;
    let url = format!("http://{}/a", origin.address);
    assert!(get(&site, "node", &url).await.0 == Some(body(1)));
    let redirect = |status: u16| format!("302\nLocation: http://{}/{status}", storage.address);
    for (head, is_served) in [
        (redirect(403), false),
        (redirect(404), false),
        ("451".to_owned(), false),
        ("400".to_owned(), false),
        (redirect(502), true),
        ("503".to_owned(), true),
        ("408".to_owned(), true),
    ] {
        *failure.lock() = Some(head.clone());
        let (got, said) = get(&site, "node", &url).await;
        assert!(got == is_served.then(|| body(1)), "{head}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_withheld_after_a_redirect_are_named_as_the_cause() {
    let other = Scripted::start(|request| match request.path() {
        "/file" => request.file("ETag: \"1\"", &body(1)),
        "/page" => Message::new("200\nContent-Type: text/html", "<html>sign in</html>"),
        "/json" => Message::new("200\nContent-Type: application/json; charset=utf-8", r#"{"error":"login"}"#),
        status => Message::new(&status[1..], ""),
    });
    let at = other.address;
    let origin = Scripted::start(move |request| {
        Message::new(&format!("302\nLocation: http://{at}{}", request.target()), "")
    });
    let (site, _node) = Site::with_node(on_loopback).await;
    for (args, succeeds) in [
        ("401 -H 'X-Api-Key: a'", false),
        ("403 -H 'X-Api-Key: a' -e none.sock", false),
        ("page -H 'X-Api-Key: a'", false),
        ("page -H 'X-Api-Key: a' -e none.sock", false),
        ("page?Expires=1\\&Signature=a -H 'X-Api-Key: a'", true),
        ("page", true),
        ("json -H 'X-Api-Key: a'", false),
        ("json -H 'X-Api-Key: a' -e none.sock", false),
        ("json -H 'Authorization: a'", true),
        ("file -H 'X-Api-Key: a'", true),
    ] {
        let (got, said) = get(&site, "node", &format!("http://{}/{args}", origin.address)).await;
        assert_eq!(
            (got.is_some(), said.contains("headers were not sent")),
            (succeeds, !succeeds),
            "{args}: {said}"
        );
    }
    assert!(other.asked().iter().all(|request| request.header("x-api-key").is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_digest_decides_when_head_states_another_length() {
    let origin = Scripted::start(|request| match (request.method(), request.path()) {
        ("HEAD", "/bare") => Message::new("200", "another page"),
        ("HEAD", _) => Message::new("200\nETag: \"1\"", "another page"),
        _ => request.file("ETag: \"1\"", &body(1)),
    });
    let site = Site::start().await;
    site.serve("right", body(1));
    site.serve("wrong", body(2));
    let _peers = site.swarm(on_loopback).await;
    for (node, name, digest_of, expected) in [
        ("one", "bare", "right", Some(body(1))),
        ("two", "tagged", "right", Some(body(1))),
        ("one", "tagged", "wrong", None),
    ] {
        let digest = format!("--digest sha256:$(sha256sum www/{digest_of} | cut -c-64)");
        let (got, said) = get(&site, node, &format!("http://{}/{name} {digest}", origin.address)).await;
        assert!(got == expected, "{name} {digest_of}: {said}");
    }
}

/// As after an older seed has passed on the beginning of a sign-in page.
#[tokio::test(flavor = "multi_thread")]
async fn stored_pieces_of_another_response_are_not_continued() {
    let gets = AtomicUsize::new(0);
    let origin = Scripted::start(move |request| {
        match (request.method() == "GET").then(|| gets.fetch_add(1, Ordering::Relaxed)) {
            Some(0) => cut_off(request.file("ETag: \"1\"", &body(9).repeat(3))),
            Some(1) => Message::new("404", ""),
            _ => request.file("ETag: \"1\"", &body(1).repeat(3)),
        }
    });
    let site = Site::start().await;
    for expected in [None, Some(body(1).repeat(3))] {
        let node = site.peer("node", &[], on_loopback).await;
        let (got, said) = get(&site, "node", &format!("http://{}/a", origin.address)).await;
        assert!(got == expected, "{said}");
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn needless_headers_and_redirects_still_cost_the_origin_one_copy() {
    let site = Site::start().await;
    site.serve("a.bin", content(3 << 20));
    site.serve("b.bin", content(1 << 20));
    let _peers = site.swarm(|_| {}).await;
    for node in ["one", "two"] {
        for args in ["$HTTP/moved".to_owned(), format!("$HTTP/b.bin --rate 2MiB -H 'Authorization: {node}'")]
        {
            let (got, said) = get(&site, node, &args).await;
            assert!(got.is_some() && !said.contains(UNSHARED), "{said}");
        }
    }
    assert_eq!(
        [site.sent("a.bin").await, site.sent("b.bin").await],
        [3 << 20, (1 << 20) + 2],
        "and a byte for each node's check"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rate_limit_for_anonymous_requests_does_not_stop_a_caller_with_a_token() {
    let origin = Scripted::start(|request| match request.header("authorization") {
        Some(_) => request.file("ETag: \"1\"", b"file"),
        None => Message::new("429\nRetry-After: 3600", ""),
    });
    let mut config = loopback_origin();
    // A pause that long fails the next request at once.
    config.retry.max_retry_after = Duration::from_secs(3600).into();
    config.retry.attempts = std::num::NonZeroU32::MIN;
    let (client, url) = (Origin::new(config).unwrap(), format!("http://{}/a", origin.address));
    let access = FileAccess::with_headers([("Authorization", "a")]).unwrap();
    let identity = client.identify_file(&url, &access).await.unwrap();
    assert_eq!(identity.sharing, Sharing::SameHeaders);
    let mut file =
        client.download_file(&FileRef::new(url, identity.version), &access, 0, RangeUse::default()).unwrap();
    assert_eq!(file.next().await.unwrap().unwrap(), "file");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_file_is_given_to_no_member_by_its_name_or_digest() {
    let origin = Scripted::start(|request| match request.header("authorization") {
        Some(_) => request.file("ETag: \"1\"", &body(1)),
        None => Message::new("401", ""),
    });
    let site = Site::start().await;
    site.serve("secret", body(1));
    site.serve("bait", body(2));
    let one = site.peer("one", &[], on_loopback).await;
    let _two = site.peer("two", &[&one], fallback_after(Duration::from_secs(1))).await;
    let (url, digest) =
        (format!("http://{}/a", origin.address), "--digest sha256:$(sha256sum www/secret | cut -c-64)");
    for more in ["", digest, ""] {
        assert!(get(&site, "one", &format!("{url} -H 'Authorization: a' {more}")).await.0 == Some(body(1)));
    }
    let is_download = |asked: &&Message| asked.method() == "GET" && asked.header("range").is_none();
    assert_eq!(origin.asked().iter().filter(is_download).count(), 2, "the same headers find the copy again");
    let (got, said) = get(&site, "two", &format!("$HTTP/bait {digest}")).await;
    assert!(got.is_none(), "{said}");

    let access = FileAccess::with_headers([("Authorization", "a")]).unwrap();
    let version = Origin::new(loopback_origin()).unwrap().find_file(&url, &access).await.unwrap();
    let open = Open::new(Content::File(FileRef { is_private: true, ..FileRef::new(url, version) }));
    let mut stream = one.opening("member", &open).await;
    assert!(matches!(stream.next(SOON).await, Ok(Opened::Failed { code: FailureCode::Unauthorized, .. })));
}

/// Pieces are used before the digest is checked, so those that were read for one claim must not reach the caller of another.
#[test]
fn claims_of_a_digest_share_unchecked_pieces_only_for_the_same_url() {
    for (tag, one, other, expected) in [
        ("", "http://h/get?id=1", "http://h/get?id=2", false),
        ("", "http://h/get?filtered=1", "http://h/get", false),
        ("", "http://h/a?Expires=1&Signature=a", "http://h/a?Expires=2&Signature=b", true),
        ("http://hub", "http://storage/a?user=1", "http://storage/a?user=2", true),
        ("http://hub", "http://hub:9000/a?user=1", "http://hub:9000/a?user=2", true),
        ("http://hub", "http://hub/repo?FilePath=a", "http://hub/repo?FilePath=b", false),
    ] {
        let claim = |url: &str| {
            Content::File(FileRef {
                tag: tag.into(),
                digest: Some(Sha256Digest([1; 32])),
                ignored_parameters: FileRef::ignorable(url, &["filtered".into()]),
                ..FileRef::new(url.into(), FileVersion::default())
            })
        };
        assert_eq!(claim(one).is_at_same_place(&claim(other)), expected, "{one} and {other}");
    }
}
