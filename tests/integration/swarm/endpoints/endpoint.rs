//! The hubs' endpoint, asked as their clients ask, before hubs that say what they are told to.

use d7y_chassis::config::ByteSize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::scripted::{Endpoint, Message, Scripted};
use super::site::COMMIT;
use crate::files::content;

const BYTES: usize = 200_000;
const XET_HASH: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const GOOD: &str = "Host: here\nAuthorization: Bearer good";

/// Both hubs below `/hub`, with their storage beside it.
pub(super) async fn hub(
    script: impl Fn(&Message) -> Message + Send + Sync + 'static,
) -> (Scripted, Endpoint) {
    let hub = Scripted::start(script);
    let endpoint = format!("http://{}/hub", hub.address);
    let sections =
        json!({"hub": {"endpoint": endpoint, "modelscopeEndpoint": endpoint, "xetFrom": "100KiB"}});
    (hub, Endpoint::open_with(sections, |config| config.store.limit = ByteSize::mib(64)).await)
}

/// Files in Xet, of which those of `org/gated` are for one token.
fn models(request: &Message) -> Message {
    let weights = content(BYTES);
    let stored = |bytes: usize, place: &str| {
        let head = format!(
            "302\nLocation: {place}\nX-Repo-Commit: {COMMIT}\nX-Linked-Etag: \"{}\"\nX-Linked-Size: {bytes}\nX-Xet-Hash: {XET_HASH}",
            if bytes == BYTES { hex::encode(Sha256::digest(&weights)) } else { format!("{bytes:064x}") }
        );
        Message::new(&head, "")
    };
    let is_known = request.header("authorization") == Some("Bearer good");
    match request.path().rsplit_once('/').unwrap() {
        ("/storage", "ranged") => request.file("", &weights),
        ("/storage", _) => Message::new("200", &*weights),
        (folder, _)
            if !is_known && (folder.contains("/gated/") || request.header("authorization").is_some()) =>
        {
            Message::new("401\nX-Error-Code: GatedRepo", "")
        }
        (_, "large") => stored(BYTES, "/storage/ranged"),
        (_, "small") => stored((100 << 10) - 1, "/storage/ranged"),
        (_, "huge") => stored(1 << 30, "/storage/ranged"),
        (_, "unranged") => stored(BYTES, "/storage/whole"),
        _ => Message::new(&format!("404\nX-Error-Code: EntryNotFound\nX-Repo-Commit: {COMMIT}"), "none"),
    }
}

/// The path of a URL that the endpoint has given for itself.
fn here(url: &str) -> String {
    url.strip_prefix("http://here").unwrap_or_else(|| panic!("{url} leads elsewhere")).to_owned()
}

/// Up to the reconstruction, as hf_xet goes: its path, and the headers to ask for it with.
async fn by_xet(endpoint: &Endpoint, repository: &str, headers: &str) -> (String, String) {
    let head = endpoint.ask(&format!("HEAD /org/{repository}/resolve/main/large\n{headers}")).await;
    let token =
        endpoint.ask(&format!("GET {}\n{headers}", here(head.header("x-xet-refresh-route").unwrap()))).await;
    let said = token.json();
    let (server, bearer) = (said["casUrl"].as_str().unwrap(), said["accessToken"].as_str().unwrap());
    let names = ["x-xet-cas-url", "x-xet-access-token", "x-xet-token-expiration", "cache-control"];
    assert_eq!(
        names.map(|name| token.header(name).unwrap()),
        [server, bearer, &said["exp"].to_string(), "no-store"]
    );
    let path = format!("{}/v1/reconstructions/{}", here(server), head.header("x-xet-hash").unwrap());
    (path, format!("Host: here\nAuthorization: Bearer {bearer}"))
}

/// The path of the one xorb of a reconstruction, and its last byte.
fn xorb_of(reconstruction: &Value) -> (String, u64) {
    let place = &reconstruction["fetch_info"][reconstruction["terms"][0]["hash"].as_str().unwrap()][0];
    (here(place["url"].as_str().unwrap()), place["url_range"]["end"].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn xet_is_offered_here_for_what_this_peer_can_give_and_else_left_to_the_hub() {
    let (_hub, endpoint) = hub(models).await;
    // Whether the client hears of Xet, of this peer as its server, and of the storage.
    for (name, outcome, expected) in [
        ("large", "200", [true, true, false]),
        ("small", "200", [false, false, false]),
        ("huge", "302 too-large", [true, false, true]),
        ("unranged", "302 ranges", [true, false, true]),
    ] {
        let head = endpoint.ask(&format!("HEAD /org/gated/resolve/main/{name}\n{GOOD}")).await;
        let heard = ["x-xet-hash", "x-xet-refresh-route", "location"].map(|name| head.header(name).is_some());
        assert_eq!((&*head.outcome(), heard), (outcome, expected), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_comes_by_xet_at_the_commit_that_was_found_with_a_token_or_without() {
    for (repository, headers) in [("gated", GOOD), ("open", "Host: here")] {
        let (hub, endpoint) = hub(models).await;
        let (path, headers) = by_xet(&endpoint, repository, headers).await;
        hub.asked();
        let (xorb, last) =
            xorb_of(&endpoint.ask(&format!("GET {path}\n{headers}\nRange: bytes=1000-")).await.json());
        assert_eq!(hub.asked()[0].path(), format!("/hub/org/{repository}/resolve/{COMMIT}/large"));
        let answer = endpoint.ask(&format!("GET {xorb}\nRange: bytes=0-{last}")).await;
        let weights = content(BYTES);
        let (first, second) = weights[1000..].split_at(128 << 10);
        // 67,928 bytes are left for the second chunk.
        let expected = [&[0, 0, 0, 2, 0, 0, 0, 2], first, &[0, 0x58, 9, 1, 0, 0x58, 9, 1], second].concat();
        assert!(answer.status() == 206 && answer.body == expected, "{}", answer.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_xet_nothing_is_served_but_whole_xorbs_of_what_was_offered() {
    let (_hub, endpoint) = hub(models).await;
    let (path, headers) = by_xet(&endpoint, "gated", GOOD).await;
    let (xorb, last) = xorb_of(&endpoint.ask(&format!("GET {path}\n{headers}")).await.json());
    let ticket = xorb.rsplit_once('/').unwrap().0;
    // In base64: /../storage/ranged, and /org/gated/resolve/main/huge.
    let (outside, huge) = ("Ly4uL3N0b3JhZ2UvcmFuZ2Vk", "L29yZy9nYXRlZC9yZXNvbHZlL21haW4vaHVnZQ");
    for (request, expected) in [
        (format!("GET {xorb}"), 200),
        (format!("GET {xorb}\nRange: bytes=1-{last}"), 416),
        (format!("GET {xorb}\nRange: bytes=0-{}", last - 1), 416),
        (format!("GET {ticket}/{BYTES}-{BYTES}"), 416),
        (format!("GET {ticket}/all"), 416),
        ("GET /-/xet/xorbs/none/0-9".into(), 403),
        // Clients try it first, and go back to v1 on a 404.
        (format!("GET {}\n{headers}", path.replace("/v1/", "/v2/")), 404),
        (format!("GET /-/xet/{outside}/v1/reconstructions/{XET_HASH}\n{headers}"), 404),
        (format!("GET /-/xet/{huge}/v1/reconstructions/{XET_HASH}\n{headers}"), 404),
        (format!("GET /-/xet/!/v1/reconstructions/{XET_HASH}\n{headers}"), 404),
        (format!("GET {path}\n{}", headers.replace("here", &"h".repeat(300))), 404),
    ] {
        assert_eq!(endpoint.ask(&request).await.status(), expected, "{request:.200}");
    }
}

/// Loaders look for many files that a model need not have, and requests are rationed.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_costs_the_hub_one_request_and_keeps_the_headers_that_clients_go_by() {
    let (hub, endpoint) = hub(models).await;
    for (headers, expected) in
        [(GOOD, (404, Some("EntryNotFound"), Some(COMMIT))), ("Host: here", (401, Some("GatedRepo"), None))]
    {
        let answer =
            endpoint.ask(&format!("HEAD /org/gated/resolve/main/adapter_config.json\n{headers}")).await;
        assert_eq!(
            (answer.status(), answer.header("x-error-code"), answer.header("x-repo-commit")),
            expected
        );
        assert_eq!(hub.methods(), "HEAD");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_and_next_pages_within_a_hub_lead_here_and_others_where_they_led() {
    let (hub, endpoint) = hub(|request| {
        let to = request.header("x-to").unwrap();
        Message::new(&format!("307\nLocation: {to}\nLink: <{to}>; rel=\"next\""), "")
    })
    .await;
    let at = format!("http://{}", hub.address);
    let (beside, elsewhere) = (format!("{at}/hubby/a"), "https://cdn.example/hub/a");
    for (endpoint_path, to, expected) in [
        ("", &*format!("{at}/hub/api/b?cursor=1"), "/api/b?cursor=1"),
        ("", "/hub/api/b", "/api/b"),
        ("", "b", "/api/b"),
        ("", &beside, &beside),
        ("", elsewhere, elsewhere),
        ("/-/modelscope", &format!("{at}/hub/api/b?cursor=1"), "/-/modelscope/api/b?cursor=1"),
        ("/-/modelscope", "/hubby/a", &beside),
        ("/-/modelscope", elsewhere, elsewhere),
    ] {
        let answer = endpoint.ask(&format!("GET {endpoint_path}/api/a\nHost: here\nX-To: {to}")).await;
        assert_eq!(answer.header("location"), Some(expected), "{endpoint_path} to {to}");
    }
    for (to, expected) in
        [(&*format!("{at}/hub/api/b?cursor=1"), "http://here/api/b?cursor=1"), (&beside, &beside)]
    {
        let answer = endpoint.ask(&format!("GET /api/a\nHost: here\nX-To: {to}")).await;
        assert_eq!(answer.header("link"), Some(&*format!("<{expected}>; rel=\"next\"")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_loses_its_hashes_of_xet_and_nothing_else() {
    let entry = json!({"path": "xetHash", "size": u64::MAX, "lfs": {"oid": "1"}});
    let mut with_hash = entry.clone();
    with_hash["xetHash"] = XET_HASH.into();
    let listing = json!([with_hash, 7]).to_string();
    let (_hub, endpoint) = hub(move |request| match request.path().rsplit('/').next().unwrap() {
        _ if request.header("accept-encoding").is_some() => {
            Message::new("200\nContent-Encoding: gzip", "packed")
        }
        "main" => Message::new("200\nETag: \"1\"", &*listing),
        "page" => Message::new("200", "<html>"),
        "cut" => Message::new("200\nContent-Length: 100", "[]"),
        "endless" => Message::new("200", vec![b' '; (8 << 20) + 1]),
        _ => Message::new("404", "none"),
    })
    .await;
    for request in [
        "GET /api/models/org/a/tree/main\nAccept-Encoding: gzip",
        "POST /api/models/org/a/paths-info/main\n\npaths=a",
    ] {
        let answer = endpoint.ask(request).await;
        assert_eq!((answer.json(), answer.header("etag")), (json!([entry, 7]), None), "{request}");
        assert_eq!(answer.header("content-length"), Some(&*answer.body.len().to_string()));
    }
    // More of them than there is room for at once.
    let others = [("page", 200, "<html>"), ("gone", 404, "none"), ("cut", 502, "was truncated")].repeat(9);
    for (revision, status, text) in others.into_iter().chain([("endless", 502, "8 MiB")]) {
        let answer = endpoint.ask(&format!("GET /api/models/org/a/tree/{revision}")).await;
        assert!(answer.status() == status && answer.text().contains(text), "{revision}: {}", answer.head);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn modelscopes_storage_is_read_without_the_token_and_left_to_the_client_where_it_names_no_digest() {
    let tag = format!("\"{}\"", hex::encode(Sha256::digest("weights")));
    let said = format!("X-Linked-Etag: {tag}");
    let (hub, endpoint) = hub(move |request| match request.target().split_once("FilePath=") {
        Some((_, name)) => Message::new(&format!("302\nLocation: /storage/{name}"), ""),
        None if request.path() == "/storage/known" => request.file(&said, b"weights"),
        None if request.path() == "/storage/refused" => Message::new(&format!("403\n{said}"), "refused"),
        None => request.file("", b"weights"),
    })
    .await;
    let get = async |name: &str| {
        let path = format!("/-/modelscope/api/v1/models/org/a/repo?FilePath={name}");
        endpoint.ask(&format!("GET {path}\nCookie: m_session_id=token\nRange: bytes=2-")).await
    };
    let known = get("known").await;
    assert_eq!(
        (&*known.outcome(), &*known.text(), known.header("x-linked-etag")),
        ("206 stored", "ights", Some(&*tag))
    );
    for name in ["unknown", "refused"] {
        assert_eq!(
            get(name).await.header("location"),
            Some(&*format!("http://{}/storage/{name}", hub.address))
        );
    }
    for asked in hub.asked() {
        assert_eq!(asked.head.contains("token"), asked.path().starts_with("/hub/"), "{}", asked.head);
    }
}
