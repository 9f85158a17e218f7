//! `d7y get hf://` against a hub that enforces Hugging Face's limits: paged listings, incomplete `siblings`, and a fixed window
//! for `/resolve/` requests (<https://huggingface.co/docs/hub/rate-limits>).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_origin::RegistryConfig;
use d7y_peer::Config;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::scripted::{Message, Scripted};
use super::site::{Site, tool};
use crate::rig::seed_with;

/// Branches and tags, and the digit that their commit repeats.
const REVISIONS: [(&str, &str); 4] = [("main", "a"), ("v1", "b"), ("refs/pr/1", "c"), ("a/b", "d")];
const FIVE_MINUTES: Duration = Duration::from_secs(300);

/// Every repository of this hub has the same paths. Those named `gated` need the token `hf_good`. In place of a file, `portal`
/// sends a sign-in page, `sso` redirects to one, and `short` sends fewer bytes than it lists.
struct Hub {
    /// Files that end with `.bin` are in Git LFS.
    paths: Vec<String>,
    page_entries: usize,
    has_batch_api: bool,
    has_tree_api: bool,
    resolves_per_window: usize,
    window: Duration,
    /// The start of the current window, and the resolves in it.
    used: Option<(Instant, usize)>,
    rate_limited: usize,
    /// Statuses for the next requests to the hub.
    faults: Vec<&'static str>,
}

impl Hub {
    fn new(large_files: usize) -> Self {
        let large = (0..large_files).map(|number| format!("weights/{number}.bin"));
        Self {
            paths: large.chain(["config.json".into(), "sub/a b+c.txt".into()]).collect(),
            page_entries: 3,
            has_batch_api: true,
            has_tree_api: true,
            resolves_per_window: 5000,
            window: FIVE_MINUTES,
            used: None,
            rate_limited: 0,
            faults: Vec::new(),
        }
    }

    fn start(self) -> (Scripted, Arc<Mutex<Self>>) {
        let state = Arc::new(Mutex::new(self));
        let shared = state.clone();
        (Scripted::start(move |request| shared.lock().answer(request)), state)
    }

    fn answer(&mut self, request: &Message) -> Message {
        let decode = |part: &str| part.replace("%2F", "/").replace("%20", " ").replace("%2B", "+");
        let parts: Vec<_> = request.path().split('/').skip(1).map(decode).collect();
        let parts: Vec<_> = parts.iter().map(String::as_str).collect();
        let parts = match &parts[..] {
            ["storage", path @ ..] => {
                // Other clients keep their token, because this storage has the hub's address.
                let is_d7y = request.header("user-agent").is_some_and(|agent| agent.starts_with("d7y"));
                assert!(!is_d7y || request.header("authorization").is_none());
                return request.file("ETag: \"stored\"", &large(&path.join("/")));
            }
            ["sign-in"] | ["hub", "org", "portal", "resolve", ..] => {
                return Message::new("200\nContent-Type: text/html", "<html>sign in</html>");
            }
            ["hub", "org", "sso", "resolve", ..] => {
                let host = request.header("host").unwrap();
                return Message::new(&format!("302\nLocation: http://{host}/sign-in"), "");
            }
            ["hub", "org", "short", "resolve", commit, ..] => {
                return request.file(&format!("ETag: \"1\"\nX-Repo-Commit: {commit}"), b"short");
            }
            ["hub", rest @ ..] => rest,
            _ => return not_found("EntryNotFound"),
        };
        if let Some(status) = self.faults.pop() {
            return Message::new(status, "");
        }
        if request.path().contains("/gated") && request.header("authorization") != Some("Bearer hf_good") {
            return Message::new("401\nX-Error-Code: GatedRepo", "");
        }
        if request.path().contains("/old/") {
            return Message::new(
                &format!("307\nLocation: {}", request.target().replace("/old/", "/model/")),
                "",
            );
        }
        match parts {
            ["api", _, "org", _, "revision", revision] => self.describe(revision),
            ["api", _, "org", _] => self.describe("main"),
            ["api", _, "org", _, "tree", ..] if !self.has_tree_api => Message::new("404", ""),
            ["api", _, "org", _, "tree", _, directory @ ..] => self.page(request, &directory.join("/")),
            [.., "info", "lfs", "objects", "batch"] if self.has_batch_api => self.batch(request),
            ["api", "resolve-cache", name, commit, path @ ..] => {
                small(request, name, commit, &path.join("/"))
            }
            [kind @ ("datasets" | "spaces"), "org", _, "resolve", revision, path @ ..] => {
                self.resolve(request, kind, revision, &path.join("/"))
            }
            ["org", _, "resolve", revision, path @ ..] => {
                self.resolve(request, "models", revision, &path.join("/"))
            }
            _ => not_found("RepoNotFound"),
        }
    }

    fn describe(&self, revision: &str) -> Message {
        let Some(commit) = commit(revision) else { return not_found("RevisionNotFound") };
        let listed = if self.has_tree_api { 1 } else { self.paths.len() };
        let siblings: Vec<_> = self.paths[..listed].iter().map(|path| json!({"rfilename": path})).collect();
        Message::new("200", json!({"id": "org/model", "sha": commit, "siblings": siblings}).to_string())
    }

    fn page(&self, request: &Message, directory: &str) -> Message {
        assert!(request.target().to_ascii_lowercase().contains("recursive=true"));
        let file = |path: &String| match path.strip_suffix(".bin") {
            Some(_) => {
                let size = large(path).len();
                json!({"type": "file", "oid": "1", "path": path, "size": size, "lfs": {"oid": oid(path), "size": size, "pointerSize": 1}})
            }
            None => json!({"type": "file", "oid": "1", "path": path, "size": SMALL_BYTES}),
        };
        let folder = json!({"type": "directory", "oid": "1", "path": "weights", "size": 0});
        let files = self.paths.iter().filter(|path| path.starts_with(directory)).map(file);
        let entries: Vec<_> = std::iter::once(folder).chain(files).collect();
        let cursor = request.target().split_once("cursor=").map_or(0, |(_, cursor)| cursor.parse().unwrap());
        let end = entries.len().min(cursor + self.page_entries);
        let next = format!(
            "http://{}{}?recursive=true&cursor={end}",
            request.header("host").unwrap(),
            request.path()
        );
        let link = if end < entries.len() { format!("Link: <{next}>; rel=\"next\"") } else { String::new() };
        Message::new(&format!("200\n{link}"), json!(entries[cursor..end]).to_string())
    }

    fn batch(&self, request: &Message) -> Message {
        let asked = request.json();
        let objects = asked["objects"].as_array().unwrap();
        if objects.len() > 100 || asked["operation"] != "download" {
            return Message::new("413", "");
        }
        let paths: HashMap<_, _> = self.paths.iter().map(|path| (oid(path), path)).collect();
        let sign = |object: &Value| {
            let path = paths[object["oid"].as_str().unwrap()];
            json!({"oid": object["oid"], "size": object["size"], "actions": {"download": {"href": signed(request, path)}}})
        };
        Message::new("200", json!({"objects": objects.iter().map(sign).collect::<Vec<_>>()}).to_string())
    }

    fn resolve(&mut self, request: &Message, kind: &str, revision: &str, path: &str) -> Message {
        let current = self.used.filter(|(start, _)| start.elapsed() < self.window);
        let (start, used) = current.unwrap_or_else(|| (Instant::now(), 0));
        if used == self.resolves_per_window {
            self.rate_limited += 1;
            let seconds = self.window.saturating_sub(start.elapsed()).as_secs();
            return Message::new(&format!("429\nRateLimit: \"resolvers\";r=0;t={seconds}"), "");
        }
        self.used = Some((start, used + 1));
        let Some(commit) = commit(revision) else { return not_found("RevisionNotFound") };
        if !self.paths.iter().any(|known| known == path) {
            return not_found("EntryNotFound");
        }
        let head = match path.strip_suffix(".bin") {
            Some(_) => {
                let (url, size) = (signed(request, path), large(path).len());
                format!("302\nLocation: {url}\nX-Linked-Etag: \"{}\"\nX-Linked-Size: {size}", oid(path))
            }
            None => {
                format!("307\nLocation: /hub/api/resolve-cache/{kind}/{commit}/{}", path.replace(' ', "%20"))
            }
        };
        Message::new(&format!("{head}\nX-Repo-Commit: {commit}"), "")
    }
}

const SMALL_BYTES: usize = 64;

/// The content names the kind of repository and the commit, so that a mix-up shows.
fn small(request: &Message, kind: &str, commit: &str, path: &str) -> Message {
    let content = format!("{:SMALL_BYTES$}", format!("{kind} {commit} {path}"));
    let tag = hex::encode(Sha256::digest(&content));
    request.file(&format!("ETag: \"{tag:.40}\"\nX-Repo-Commit: {commit}"), content.as_bytes())
}

fn large(path: &str) -> Vec<u8> {
    path.repeat(10).into()
}

fn oid(path: &str) -> String {
    hex::encode(Sha256::digest(large(path)))
}

fn signed(request: &Message, path: &str) -> String {
    format!("http://{}/storage/{path}?Expires=1&Signature=good", request.header("host").unwrap())
}

fn commit(revision: &str) -> Option<String> {
    let mut commits = REVISIONS.iter().map(|(name, digit)| (*name, digit.repeat(40)));
    commits.find(|(name, commit)| *name == revision || commit == revision).map(|(_, commit)| commit)
}

fn not_found(code: &str) -> Message {
    Message::new(&format!("404\nX-Error-Code: {code}"), "")
}

fn allow(hub: &Scripted) -> impl Fn(&mut Config) {
    let host = hub.address.to_string();
    move |config| config.origin.registries.push(RegistryConfig::new(host.clone()))
}

fn get(hub: &Scripted, node: &str) -> String {
    format!("d7y get --peer {node}.yaml --hf-base-url http://{}/hub", hub.address)
}

/// Twenty nodes, 300 files and 5,000 resolves in the full run. The short run has the same limit for each node and file.
/// Its 101 large files leave one for the last batch, as can happen to any download whose URLs have grown too old.
/// The test runner names this test in `RUNS_ALONE`.
#[tokio::test(flavor = "multi_thread")]
async fn many_nodes_with_one_token_stay_within_the_resolve_limit() {
    let (nodes, files): (usize, usize) = d7y_skip::size((2, 103), (20, 300));
    let limited = Hub { page_entries: 50, resolves_per_window: nodes * files * 5 / 6, ..Hub::new(files - 2) };
    let ((hub, state), site) = (limited.start(), Site::start().await);
    let seed = site.peer("seed", &[], seed_with(allow(&hub))).await;
    let (mut peers, mut scripts) = (Vec::new(), Vec::new());
    for name in (0..nodes).map(|number| format!("node{number}")) {
        peers.push(site.peer(&name, &[&seed], allow(&hub)).await);
        let get = get(&hub, &name);
        scripts.push(format!(
            "HF_TOKEN=hf_good {get} hf://org/gated -o {name}.out; find {name}.out -type f | wc -l"
        ));
    }
    let began = Instant::now();
    let counts = join_all(scripts.iter().map(|script| site.sh(None, script))).await;
    assert_eq!(counts, vec![files.to_string(); nodes]);
    let asked = hub.asked();
    let count = |part: &str| asked.iter().filter(|request| request.path().contains(part)).count();
    assert_eq!(
        (count("/resolve/"), state.lock().rate_limited),
        (2 * nodes, 0),
        "only the two small files are resolved"
    );
    // Unused URLs are requested again after a minute.
    let renewals = began.elapsed().as_secs() as usize / 60;
    assert!(
        count("/objects/batch") <= nodes * (files.div_ceil(100) + renewals),
        "{}",
        count("/objects/batch")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn get_waits_for_the_rate_window_and_retries_server_errors() {
    let (window, faults) = (Duration::from_secs(1), vec!["503", "429\nRetry-After: 0", "502"]);
    let limited = Hub { has_batch_api: false, resolves_per_window: 3, window, faults, ..Hub::new(4) };
    let (hub, state) = limited.start();
    let (site, _node) = Site::with_node(allow(&hub)).await;
    let get = get(&hub, "node");
    let said = site.sh(None, &format!("{get} hf://org/model -o out 2>&1; find out -type f | wc -l")).await;
    assert!(said.ends_with("\n6") && said.contains("429 Too Many Requests; retrying in"), "{said}");
    assert!(state.lock().rate_limited <= 3, "each file is refused at most once");
    state.lock().faults = vec!["429\nRetry-After: 86400"];
    let said = site.sh(None, &format!("! {get} hf://org/model -o out 2>&1")).await;
    assert!(said.contains("rate limit is used up"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn get_does_not_repeat_a_download_that_the_peer_gave_up_on_429() {
    let origin = Scripted::start(|request| {
        if request.method() == "HEAD" || request.header("range") == Some("bytes=0-0") {
            request.file("ETag: \"1\"", b"file")
        } else {
            Message::new("429", "")
        }
    });
    let one_attempt = |config: &mut Config| {
        allow(&origin)(config);
        config.origin.retry.attempts = std::num::NonZeroU32::MIN;
    };
    let (site, _node) = Site::with_node(one_attempt).await;
    let said =
        site.sh(None, &format!("! d7y get --peer node.yaml http://{}/a -o out 2>&1", origin.address)).await;
    assert!(origin.methods().contains("GET") && !said.contains("directly from the origin"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn get_lists_one_directory_and_warns_without_the_tree_api() {
    let (hub, state) = Hub::new(4).start();
    let (site, _node) = Site::with_node(allow(&hub)).await;
    let get = get(&hub, "node");
    let listed = site.sh(None, &format!("{get} hf://org/model/weights/ -o part; ls part | xargs")).await;
    assert_eq!(listed, "0.bin 1.bin 2.bin 3.bin");
    state.lock().has_tree_api = false;
    let said = site.sh(None, &format!("{get} hf://org/model -o all 2>&1; find all -type f | wc -l")).await;
    assert!(said.ends_with("\n6") && said.contains("may be incomplete"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn get_refuses_a_hub_file_without_a_commit_or_with_another_length() {
    let (hub, _) = Hub::new(0).start();
    let (site, _node) = Site::with_node(allow(&hub)).await;
    let get = get(&hub, "node");
    for (args, expected) in [
        ("portal", "without X-Repo-Commit"),
        ("sso", "without X-Repo-Commit"),
        ("short", "with 64 bytes, but sent 5"),
        ("short -e none.sock", "with 64 bytes, but sent 5"),
    ] {
        let script =
            format!("if {get} -o out hf://org/{args} 2>&1; then false; fi; test ! -e out/config.json");
        let said = site.sh(None, &script).await;
        assert!(said.contains(expected), "{args}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn get_names_the_server_that_a_mirror_redirects_to() {
    let hub = Scripted::start(|_| Message::new("404", ""));
    let to = format!("http://{}", hub.address);
    let head = format!("308\nLocation: {to}/a?secret");
    let mirror = Scripted::start(move |_| Message::new(&head, ""));
    let (site, _node) = Site::with_node(allow(&mirror)).await;
    for name in ["org/model", "org/model/config.json"] {
        let said = site.sh(None, &format!("! {} hf://{name} 2>&1", get(&mirror, "node"))).await;
        assert!(said.contains("308") && said.contains(&format!("redirects to {to};")), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn get_agrees_with_hf_download_on_names_revisions_and_tokens() {
    let Some(_) = tool("python/bin/hf") else { return };
    let (hub, _) = Hub::new(2).start();
    let (site, _node) = Site::with_node(allow(&hub)).await;
    let (get, commit) = (get(&hub, "node"), "b".repeat(40));
    site.sh(None, "mkdir saved; echo hf_good > saved/token").await;
    // The environment, the arguments of hf and of d7y, and whether both succeed.
    let rows = [
        ("HUGGING_FACE_HUB_TOKEN=hf_good", "org/gated --revision refs/pr/1", "org/gated@refs/pr/1", true),
        (
            "HF_TOKEN= HF_HOME='~/saved'",
            "org/gated --repo-type dataset --revision a/b",
            "datasets/org/gated@a%2Fb",
            true,
        ),
        ("HF_TOKEN=hf_good HF_HUB_DISABLE_IMPLICIT_TOKEN=1", "org/gated", "org/gated", false),
        ("", "org/old --revision v1", "org/old@v1", true),
        ("HF_TOKEN=hf_bad", "org/gated --token hf_good", "org/gated --hf-token hf_good", true),
        ("HF_TOKEN=hf_bad HF_HOME=saved", "org/gated", "org/gated", false),
        ("HF_TOKEN_PATH=saved/token", "org/gated --repo-type space", "spaces/org/gated", true),
        ("", &format!("org/model --revision {commit}"), &format!("org/model --hf-revision {commit}"), true),
        ("", "org/model --revision missing", "org/model@missing", false),
        ("", "org/portal config.json", "org/portal/config.json", false),
        ("", "org/sso config.json", "org/sso/config.json", false),
    ];
    for (row, (environment, theirs, ours, succeeds)) in rows.iter().enumerate() {
        let environment = format!("{environment} HF_ENDPOINT=http://{}/hub", hub.address);
        let hf = format!("{environment} HF_HUB_DISABLE_TELEMETRY=1 hf download {theirs} --local-dir hf{row}");
        let d7y = format!("{environment} {get} hf://{ours} -o d7y{row}");
        let script = match succeeds {
            true => format!("{hf}; {d7y}; test -s d7y{row}/config.json; diff -r -x .cache hf{row} d7y{row}"),
            false => format!("if {hf} || {d7y}; then false; fi"),
        };
        site.sh(None, &format!("export HF_HUB_DISABLE_UPDATE_CHECK=1; {script}")).await;
    }
}
