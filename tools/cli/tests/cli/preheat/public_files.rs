//! Models and URLs that the manager looks up itself, as it does for the console.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tokio::io::AsyncBufReadExt;

use super::*;

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// Serves a hub, and returns its URL and the counter that `answer` gets.
async fn hub(answer: fn(&str, &str, &AtomicUsize) -> Vec<u8>) -> (String, Arc<AtomicUsize>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, downloads) =
        (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
    let (counted, storage) = (downloads.clone(), url.replace("127.0.0.1", "localhost"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut head) = (tokio::io::BufReader::new(socket), String::new());
            while socket.read_line(&mut head).await.is_ok_and(|read| read > 2) {}
            let _ = socket.write_all(&answer(&head.to_lowercase(), &storage, &counted)).await;
        }
    });
    (url, downloads)
}

/// The public model `org/model` has one small file and one in LFS. Counts the downloads of the large one.
fn answer(head: &str, storage: &str, downloads: &AtomicUsize) -> Vec<u8> {
    let weights = vec![7_u8; 200_000];
    let digest = Sha256Digest(Sha256::digest(&weights).into()).to_hex();
    let (is_head, path) = (head.starts_with("head "), head.split(' ').nth(1).unwrap_or_default());
    // The siblings of a large repository are incomplete.
    let siblings = json!([{ "rfilename": "config.json" }]);
    let tree = json!([{ "type": "file", "path": "config.json" }, { "type": "file", "path": "weights" }]);
    let (mut status, mut headers, mut body) = match path.replace(COMMIT, "main").as_str() {
        "/api/models/org/model/revision/main" => {
            (200, String::new(), json!({ "sha": COMMIT, "siblings": siblings }).to_string().into_bytes())
        }
        "/api/models/org/model/tree/main?recursive=true&expand=false" => {
            (200, String::new(), tree.to_string().into_bytes())
        }
        "/org/model/resolve/main/config.json" => (200, "etag: \"c\"\r\n".to_owned(), b"{}".to_vec()),
        "/org/model/resolve/main/weights" => {
            let headers = format!(
                "location: {storage}/lfs\r\nx-linked-etag: \"{digest}\"\r\nx-linked-size: 200000\r\n"
            );
            (302, headers, Vec::new())
        }
        "/lfs" => (200, "etag: \"w\"\r\naccept-ranges: bytes\r\n".to_owned(), weights),
        _ => (404, String::new(), Vec::new()),
    };
    let range = head.lines().find_map(|line| line.strip_prefix("range: bytes=")?.split_once('-'));
    if let Some((first, last)) = range.filter(|_| status == 200) {
        let (first, last) =
            (first.parse::<usize>().unwrap(), last.parse().unwrap_or(usize::MAX).min(body.len() - 1));
        headers += &format!("content-range: bytes {first}-{last}/{}\r\n", body.len());
        (status, body) = (206, body[first..=last].to_vec());
    }
    downloads.fetch_add(usize::from(!is_head && body.len() > 1000), Ordering::Relaxed);
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\nx-repo-commit: {COMMIT}\r\n{headers}content-length: {}\r\n\r\n",
        body.len()
    );
    [head.into_bytes(), if is_head { Vec::new() } else { body }].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_or_url_is_preheated_by_name_and_shows_as_complete() {
    let (hub, downloads) = hub(answer).await;
    let site = Site::alone_with(|config| config.hub.endpoint.clone_from(&hub)).await;
    site.add_scheduler("").await;
    let mut node = site.node_config("", "a");
    node.origin.registries = ["127.0.0.1", "localhost"].map(d7y_origin::RegistryConfig::new).into();
    let socket = node.local.socket.display().to_string();
    d7y_peer::start(node, tasks()).await.unwrap();
    let small = format!("{hub}/org/model/resolve/main/config.json");
    site.wait("peers", |peers| peers[0].is_object()).await;
    for name in ["hf://org/model", &small] {
        let args = json!({ "type": "file", "url": name, "scope": "all_peers" });
        let job = post(site.rest, "jobs", &json!({ "type": "preheat", "args": args }).to_string()).await;
        let ended = site.wait(&format!("jobs/{}", job["id"]), |job| job["state"] != "PENDING").await;
        assert_eq!(ended["state"], "SUCCESS", "{ended}");
        site.until(&["stat", name], |rows| rows[0]["whole"] == 1 && rows[0]["partial"] == 0).await;
    }
    let files = &site.wait("jobs/1", |_| true).await["progress"]["layers"];
    assert_eq!(
        (&files[0]["name"], &files[0]["tracked"]),
        (&json!("hf://org/model/config.json"), &json!(false))
    );

    let (before, output) = (downloads.load(Ordering::Relaxed), site.directory.path().join("weights"));
    let mut get = command(["get", "hf://org/model/weights", "--hf-base-url", &hub, "-e", &socket, "-o"]);
    run(get.arg(&output).env_clear(), "").check(0, &[]);
    assert!(std::fs::read(&output).unwrap() == [7; 200_000]);
    assert_eq!(downloads.load(Ordering::Relaxed), before, "`d7y get` uses the preheated file");
}

/// A repository in Git's SHA-256 format, behind a CDN that omits lengths, weakens ETags and refuses the first signed URL.
fn mirrored(head: &str, storage: &str, signed: &AtomicUsize) -> Vec<u8> {
    let (commit, oid) = ("c".repeat(64), "d".repeat(64));
    let digest = Sha256Digest(Sha256::digest(vec![7_u8; 200_000]).into()).to_hex();
    let tree = json!([
        { "type": "file", "path": "config.json", "oid": oid, "size": 2 },
        { "type": "file", "path": "weights", "oid": oid, "size": 200_000, "lfs": { "oid": digest } },
    ]);
    let path = head.split(' ').nth(1).unwrap_or_default().replace(&commit, "main");
    let (status, headers, body) = match path.split_once('?').unwrap_or((path.as_str(), "")) {
        ("/lfs", "signature=0") => (403, String::new(), "expired".to_owned()),
        ("/lfs", _) => return answer(&head.replace(&path, "/lfs"), storage, &AtomicUsize::new(0)),
        ("/api/models/org/model/revision/main", _) => {
            (200, String::new(), json!({ "sha": commit }).to_string())
        }
        ("/api/models/org/model/tree/main", _) => (200, String::new(), tree.to_string()),
        ("/org/model/resolve/main/config.json", _) => {
            (200, format!("etag: W/\"{oid}\"\r\n"), "{}".to_owned())
        }
        ("/org/model/resolve/main/weights", _) => {
            let location = format!("{storage}/lfs?signature={}", signed.fetch_add(1, Ordering::Relaxed));
            let linked = format!("x-linked-etag: \"{digest}\"\r\nx-linked-size: 200000");
            (302, format!("location: {location}\r\n{linked}\r\n"), "moved".to_owned())
        }
        _ => (404, String::new(), "none".to_owned()),
    };
    let chunks = if head.starts_with("head ") {
        String::new()
    } else {
        format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
    };
    let framing = "connection: close\r\ntransfer-encoding: chunked";
    format!("HTTP/1.1 {status} X\r\n{framing}\r\nx-repo-commit: {commit}\r\n{headers}\r\n{chunks}")
        .into_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sha256_repository_behind_a_cdn_is_preheated_and_verified() {
    let (hub, _) = hub(mirrored).await;
    let site = Site::alone_with(|config| config.hub.endpoint.clone_from(&hub)).await;
    site.add_scheduler("").await;
    let mut node = site.node_config("", "a");
    node.origin.registries = ["127.0.0.1", "localhost"].map(d7y_origin::RegistryConfig::new).into();
    let socket = node.local.socket.display().to_string();
    d7y_peer::start(node, tasks()).await.unwrap();
    site.wait("peers", |peers| peers[0].is_object()).await;
    for name in ["hf://org/model", "hf://org/model/config.json"] {
        site.check(&[name, "--hf-base-url", &hub, "--scope", "all-peers"], 0, &[]);
    }
    let args = json!({ "type": "file", "url": "hf://org/model", "scope": "all_peers" });
    let job = post(site.rest, "jobs", &json!({ "type": "preheat", "args": args }).to_string()).await;
    let ended = site.wait(&format!("jobs/{}", job["id"]), |job| job["state"] != "PENDING").await;
    assert_eq!(ended["state"], "SUCCESS", "{ended}");

    // Only the listing shows that the tag of this file is its sha256.
    let mut get = command(["get", "hf://org/model/weights", "--hf-base-url", &hub, "-e", &socket]);
    get.args(["--digest", &Sha256Digest([1; 32]).to_string(), "-o"]).arg(site.directory.path().join("out"));
    run(get.env_clear(), "").fails(1, "is listed with the digest");
}
