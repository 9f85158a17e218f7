//! One server that is a registry, both hubs and their storage, with one private file.
//!
//! The repository `private` has the file and needs a login. `copy` has it too, and is public. `fork` is public and lists the file's
//! digest, but does not have its bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_types::{Compression, Format, LayerRef, Sha256Digest};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::endpoints::scripted::{Message, SILENT, Scripted};
use crate::endpoints::site::COMMIT;
use crate::layer::TestLayer;

/// robot:hunter2
pub const LOGIN: &str = "Basic cm9ib3Q6aHVudGVyMg==";
pub const XET_HASH: &str = "5e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e75e7a";

pub struct PrivateOrigin {
    pub server: Scripted,
    pub content: Arc<Content>,
}

pub struct Content {
    /// A layer's blob, so that every endpoint can name it.
    pub bytes: Vec<u8>,
    pub digest: Sha256Digest,
    diff_id: Sha256Digest,
    /// While it is set, `private` sends the first half of the file, and nothing after that.
    pub stalls: AtomicBool,
}

impl PrivateOrigin {
    pub fn start(bytes: usize) -> Self {
        let TestLayer { blob, diff_id, .. } = TestLayer::noise(1, bytes);
        let digest = Sha256Digest(Sha256::digest(&blob).into());
        let content = Arc::new(Content { bytes: blob, digest, diff_id, stalls: AtomicBool::new(false) });
        let served = content.clone();
        Self { server: Scripted::start(move |request| served.answer(request)), content }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.server.address)
    }

    pub fn layer(&self, repository: &str) -> LayerRef {
        LayerRef {
            registry: self.server.address.to_string(),
            repository: repository.into(),
            digest: self.content.digest,
            diff_id: self.content.diff_id,
            size: self.content.bytes.len() as u64,
            compression: Compression::Gzip,
            format: Format::Tar,
        }
    }
}

impl Content {
    /// The path and query that the hub signs for a repository. With `file` of `shared.bin`, all repositories have one path.
    pub fn signed(&self, repository: &str, file: &str) -> String {
        let directory = if file == "shared.bin" { "all" } else { repository };
        format!(
            "/storage/{directory}/blobs/{}?Expires=4000000000&Signature={repository}&Key-Pair-Id=k",
            self.digest
        )
    }

    fn answer(&self, request: &Message) -> Message {
        let parts: Vec<_> = request.path().split('/').skip(1).collect();
        if parts[0] != "storage"
            && parts.contains(&"private")
            && request.header("authorization") != Some(LOGIN)
        {
            return Message::new("401\nWWW-Authenticate: Basic realm=\"test\"", "");
        }
        match parts[..] {
            ["v2", ""] => Message::new("200", "{}"),
            ["v2", _, "manifests", tag @ ("own" | "foreign")] => self.manifest(tag),
            ["v2", repository, "blobs", _] => self.file(request, repository),
            ["storage", ..] => {
                let signature =
                    request.target().split(['?', '&']).find_map(|it| it.strip_prefix("Signature="));
                self.file(request, signature.unwrap_or_default())
            }
            ["hub", "org", repository, "resolve", _, file] => self.redirect(request, repository, file),
            ["ms", "api", "v1", "models", "org", repository, "repo"] => {
                self.redirect(request, repository, "own.bin")
            }
            ["hub", "api", "models", "org", _, "revision", _] => {
                Message::new("200", json!({"sha": COMMIT}).to_string())
            }
            ["hub", "api", "models", "org", _, "tree", ..] => self.listing(),
            _ => Message::new("404", ""),
        }
    }

    fn file(&self, request: &Message, repository: &str) -> Message {
        let hex = self.digest.to_hex();
        let mut answer =
            request.file(&format!("ETag: \"{}\"\nX-Linked-Etag: \"{hex}\"", &hex[..32]), &self.bytes);
        match repository {
            "private" if self.stalls.load(Ordering::Relaxed) && request.method() == "GET" => {
                if request.header("range").is_some_and(|range| !range.starts_with("bytes=0-")) {
                    return Message::new(SILENT, "");
                }
                answer.head += &format!("\nContent-Length: {}", answer.body.len());
                answer.body.truncate(self.bytes.len() / 2);
                answer
            }
            "private" | "copy" => answer,
            _ => Message::new("404", ""),
        }
    }

    fn manifest(&self, tag: &str) -> Message {
        let mut layer = json!({"digest": self.digest.to_string(), "size": self.bytes.len()});
        if tag == "foreign" {
            layer["urls"] = json!(["https://elsewhere.example/layer"]);
        }
        let head = "200\nContent-Type: application/vnd.oci.image.manifest.v1+json";
        Message::new(head, json!({"schemaVersion": 2, "layers": [layer]}).to_string())
    }

    fn redirect(&self, request: &Message, repository: &str, file: &str) -> Message {
        let (host, hex, size) = (request.header("host").unwrap(), self.digest.to_hex(), self.bytes.len());
        let location = format!("http://{host}{}", self.signed(repository, file));
        let link = format!(
            "X-Repo-Commit: {COMMIT}\nX-Linked-Etag: \"{hex}\"\nX-Linked-Size: {size}\nX-Xet-Hash: {XET_HASH}"
        );
        Message::new(&format!("302\nLocation: {location}\n{link}"), "")
    }

    fn listing(&self) -> Message {
        let size = self.bytes.len();
        let lfs = json!({"oid": self.digest.to_hex(), "size": size, "pointerSize": 1});
        let entry = json!({"type": "file", "oid": COMMIT, "path": "own.bin", "size": size, "lfs": lfs, "xetHash": XET_HASH});
        Message::new("200", json!([entry]).to_string())
    }
}
