//! The hub endpoint before mirrors that serve files in Git LFS themselves, without the hub's `X-Linked` headers.

use serde_json::json;
use sha2::{Digest, Sha256};

use super::endpoint::hub;
use super::scripted::{Endpoint, Message};

const COMMIT: &str = "607a30d783dfa663caf39e06633721c8d4cfcd7e";
const PATH: &str = "dir/weights.bin";

/// Each repository has other bytes, so that the cache hides no fault.
fn weights(repository: &str) -> Vec<u8> {
    format!("the weights of {repository}").into()
}

/// The words in a repository's name select the mirror's behaviour. It has no descriptions, so the peer gets no snapshot.
fn mirror(request: &Message) -> Message {
    let path = request.path().strip_prefix("/hub/").unwrap();
    let (repository, rest) = match path.strip_prefix("api/models/") {
        Some(path) => path.split_once("/tree/").unwrap_or((path, "")),
        None => path.split_once("/resolve/").unwrap(),
    };
    let (has, mut body) = (|word: &str| repository.contains(word), weights(repository));
    let (oid, size) = (hex::encode(Sha256::digest(&body)), body.len());
    if path.starts_with("api/") {
        let entry = json!({"type": "file", "oid": COMMIT, "path": PATH, "size": size, "lfs": {"oid": oid}});
        return match rest == format!("{COMMIT}/dir") {
            true if has("down") => Message::new("503", ""),
            true if !has("unlisted") => Message::new("200", json!([entry]).to_string()),
            _ => Message::new("404\nX-Error-Code: EntryNotFound", ""),
        };
    }
    if has("flipped") {
        body[0] ^= 1;
    } else if has("truncated") {
        body.pop();
    }
    let tag = if has("rewritten") {
        "5f-1"
    } else if has("git") {
        COMMIT
    } else {
        oid.as_str()
    };
    let mut headers = format!("X-Repo-Commit: {COMMIT}\nETag: \"{tag}\"");
    if has("linked") {
        headers = format!("{headers}\nX-Linked-Etag: \"{oid}\"\nX-Linked-Size: {size}");
    }
    if !has("chunked") {
        return request.file(&headers, &body);
    }
    let chunks = [format!("{:x}\r\n", body.len()).into_bytes(), body, b"\r\n0\r\n\r\n".to_vec()].concat();
    Message::new(&format!("200\n{headers}\nTransfer-Encoding: chunked"), chunks)
}

async fn get(endpoint: &Endpoint, repository: &str, revision: &str, headers: &str) -> Message {
    endpoint.ask(&format!("GET /{repository}/resolve/{revision}/{PATH}\nHost: here\n{headers}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_verifies_a_mirrors_file_against_the_listing() {
    let (_hub, endpoint) = hub(mirror).await;
    let callers = [("org/a", "main", ""), ("org/b", COMMIT, "Authorization: Bearer good"), ("c", "main", "")];
    for (name, revision, headers) in callers {
        for kind in ["chunked", "rewritten", "rewritten-chunked"] {
            let repository = format!("{name}-{kind}");
            let answer = get(&endpoint, &repository, revision, headers).await;
            assert_eq!(
                (&*answer.outcome(), &answer.body),
                ("200 stored", &weights(&repository)),
                "{repository}"
            );
        }
    }
    for (name, revision, headers) in callers {
        for kind in ["chunked-truncated", "rewritten-flipped", "rewritten-truncated", "linked-flipped"] {
            let answer = get(&endpoint, &format!("{name}-{kind}"), revision, headers).await;
            let length = answer.header("content-length").map(|length| length.parse::<usize>().unwrap());
            let is_cut_off = length > Some(answer.body.len());
            assert!(answer.status() == 502 || is_cut_off, "{name}-{kind}: {}", answer.head);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_lists_a_directory_once_and_only_if_the_headers_say_too_little() {
    let (hub, endpoint) = hub(mirror).await;
    for (kind, status, listings) in [
        ("linked", 200, 0),
        ("git", 200, 0),
        ("rewritten", 200, 1),
        ("chunked-unlisted", 200, 1),
        ("rewritten-down", 502, 2),
    ] {
        for _ in 0..2 {
            assert_eq!(get(&endpoint, &format!("org/{kind}"), "main", "").await.status(), status, "{kind}");
        }
        let asked = hub.asked();
        assert_eq!(asked.iter().filter(|it| it.path().contains("/api/")).count(), listings, "{kind}");
    }
}
