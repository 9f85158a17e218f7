//! Pulls through the mirror of a node that has never seen the image, while the registry is down or has deleted it.

use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::sync::Arc;

use d7y_peer::Config;
use d7y_proto::local::{KeepImage, KeptDocument, PutLogin};
use d7y_transfer::{Open, Opened, Purpose};
use d7y_types::{FileRef, Sha256Digest};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;

use super::registry::digest;
use super::scripted::{Message, Scripted, ask};
use crate::SOON;
use crate::daemon::Scheduler;
use crate::mirror::LOGIN;
use crate::rig::{Cluster, Peer, loopback_origin, seed_with, until};

const CONFIG: &str = r#"{"rootfs": {"diff_ids": []}}"#;

/// The paths and bodies of an image with an index, in the order of a pull.
fn image() -> [(String, String); 4] {
    let layer = "layer".repeat(30_000);
    let blob = |body: &str| json!({"digest": digest(body), "size": body.len()});
    let manifest = json!({"config": blob(CONFIG), "layers": [blob(&layer)]}).to_string();
    let index = json!({"manifests": [blob(&manifest)]}).to_string();
    [("manifests", index), ("manifests", manifest), ("blobs", CONFIG.to_owned()), ("blobs", layer)]
        .map(|(kind, body)| (format!("{kind}/{}", digest(&body)), body))
}

/// Only `private` needs a password. `status` replaces the answers about the image, unless it is empty.
fn answer(request: &Message, status: &str) -> Message {
    let has_login = request.header("authorization").is_some_and(|login| LOGIN.ends_with(login));
    let found = image().into_iter().find(|(path, _)| request.path().ends_with(path));
    let is_list = request.path().ends_with("tags/list");
    match (status, found) {
        _ if (status.is_empty() || is_list) && request.path().contains("/private/") && !has_login => {
            Message::new("401\nWWW-Authenticate: Basic realm=\"r\"", "")
        }
        _ if is_list => Message::new("200", "{}"),
        ("", Some((_, body))) => request.file("Content-Type: application/json", body.as_bytes()),
        ("", None) => Message::new("404", ""),
        _ => Message::new(status, ""),
    }
}

struct Site {
    cluster: Cluster,
    scheduler: Scheduler,
    registry: Scripted,
    status: Arc<Mutex<&'static str>>,
}

impl Site {
    async fn start() -> Self {
        let status = Arc::new(Mutex::new(""));
        let now = status.clone();
        let registry = Scripted::start(move |request| answer(request, *now.lock()));
        Self { cluster: Cluster::new(), scheduler: Scheduler::start_with(|_| {}).await, registry, status }
    }

    async fn peer(&self, name: &str, change: impl FnOnce(&mut Config)) -> Peer {
        let set = |config: &mut Config| {
            (config.standalone, config.scheduler.address) = (false, self.scheduler.address.to_string());
            config.mirror.listen = Some((Ipv4Addr::LOCALHOST, 0).into());
            config.mirror.default_registry = self.registry.address.to_string();
            config.origin = loopback_origin();
            config.origin.retry.attempts = NonZeroU32::MIN;
            change(config);
        };
        let peer = self.cluster.start_with(name, &[], set).await;
        peer.wait_for_scheduler().await;
        peer
    }

    fn name_of(&self, repository: &str, body: &str) -> FileRef {
        let fields =
            ["d7y document 1".into(), format!("{}/{repository}", self.registry.address), digest(body)];
        FileRef::imported(Sha256Digest::of_fields(fields))
    }

    /// Stores a public document on the peer, as if a member had sent it long ago or just now.
    fn plant(&self, peer: &Peer, repository: &str, body: &str, is_old: bool) {
        let document = KeptDocument {
            repository: format!("{}/{repository}", self.registry.address),
            body: body.into(),
            is_public: true,
            served_at: if is_old { 0 } else { u64::MAX },
            is_hearsay: true,
        };
        let name = format!("traces/document-{}", self.name_of(repository, body).task().to_hex());
        std::fs::write(peer.store.join(name), document.encode_to_vec()).unwrap();
    }

    /// The kubelet's pull of the image by its digest. An empty password stands for no login.
    fn kubelet_pull(&self, repository: &str, password: &str) -> PutLogin {
        PutLogin {
            image: format!("{}/{repository}@{}", self.registry.address, digest(&image()[1].1)),
            username: if password.is_empty() { String::new() } else { "robot".into() },
            password: password.into(),
            ..PutLogin::default()
        }
    }

    /// True if the peer gives a member the document with this body.
    async fn gives(&self, peer: &Peer, repository: &str, body: &str) -> bool {
        let open = Open::new(self.name_of(repository, body));
        let mut stream = peer.opening("member", &Open { purpose: Purpose::Document, ..open }).await;
        matches!(stream.next(SOON).await.unwrap(), Opened::Index(_))
    }
}

/// The statuses of the first `parts` requests of a pull.
async fn pull(peer: &Peer, repository: &str, login: &str, parts: usize) -> Vec<u16> {
    let mut statuses = Vec::new();
    for (path, body) in image().into_iter().take(parts) {
        let answer =
            ask(peer.running.mirror.unwrap(), &format!("GET /v2/{repository}/{path}\n{login}")).await;
        assert!(answer.status() != 200 || answer.text() == body, "{path}");
        statuses.push(answer.status());
    }
    statuses
}

async fn wait_for_documents(peer: &Peer, count: usize) {
    let is_document = |name: String| name.starts_with("document-") && !name.contains('.');
    let stored = || {
        let entries = std::fs::read_dir(peer.store.join("traces")).unwrap().flatten();
        entries.filter(|entry| is_document(entry.file_name().to_string_lossy().into_owned())).count()
    };
    until("the peer has stored the documents", async || stored() == count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_pulls_a_public_image_that_only_the_seed_has() {
    let site = Site::start().await;
    let (seed, first) = (site.peer("seed", seed_with(|_| {})).await, site.peer("first", |_| {}).await);
    assert_eq!(pull(&first, "app", "", 4).await, [200; 4]);
    for (_, body) in &image()[..3] {
        until("the seed has the document", async || site.gives(&seed, "app", body).await).await;
    }
    first.stop().await;
    for status in ["503", "429", "404"] {
        *site.status.lock() = status;
        let node = site.peer(&format!("node-{status}"), |_| {}).await;
        assert_eq!(pull(&node, "app", "", 4).await, [200; 4], "{status}");
        assert_eq!(pull(&node, "other", "", 1).await[0].to_string(), status);
    }
    for status in ["401", "403"] {
        *site.status.lock() = status;
        let node = site.peer(&format!("node-{status}"), |_| {}).await;
        assert_eq!(pull(&node, "app", "", 1).await[0].to_string(), status);
        *site.status.lock() = "503";
        assert_eq!(pull(&node, "app", "", 1).await, [503], "the refusal holds");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_manifest_stays_on_its_node_and_needs_the_login() {
    let site = Site::start().await;
    let (first, second) = (site.peer("first", |_| {}).await, site.peer("second", |_| {}).await);
    assert_eq!(pull(&first, "private", LOGIN, 3).await, [200; 3]);
    wait_for_documents(&first, 3).await;
    for (_, body) in &image()[..3] {
        assert!(!site.gives(&first, "private", body).await);
    }
    *site.status.lock() = "503";
    assert_eq!(pull(&second, "private", LOGIN, 3).await, [503; 3]);
    assert_eq!(pull(&first, "private", "", 3).await, [503; 3]);
    *site.status.lock() = "404";
    assert_eq!(pull(&first, "private", "", 1).await, [404]);
    assert_eq!(pull(&first, "private", LOGIN, 3).await, [200; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kubelet_gets_a_private_image_only_with_the_login_of_the_last_pull() {
    let site = Site::start().await;
    *site.status.lock() = "503";
    for (name, accepted) in [("with-secret", "right"), ("with-own-login", "")] {
        let (node, earlier) = (site.peer(name, |_| {}).await, site.kubelet_pull("private", accepted));
        let documents = image()[1..3].iter().map(|(_, body)| body.clone().into_bytes()).collect();
        let kept = KeepImage {
            image: earlier.image.clone(),
            documents,
            login: (!accepted.is_empty()).then_some(earlier),
        };
        node.client.keep_image(kept, SOON).await.unwrap();
        wait_for_documents(&node, 2).await;
        for password in ["", "wrong", "right"] {
            let recalled = node.client.recall_image(site.kubelet_pull("private", password), SOON).await;
            assert_eq!(recalled.is_ok(), password == accepted, "{name} {password:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_public_document_serves_the_kubelet_and_not_the_mirror() {
    let site = Site::start().await;
    *site.status.lock() = "503";
    let node = site.peer("node", |_| {}).await;
    let strict = site
        .peer("strict", |config| config.mirror.offline.public_for = std::time::Duration::ZERO.into())
        .await;
    for (peer, expected) in [(&node, true), (&strict, false)] {
        image()[..3].iter().for_each(|(_, body)| site.plant(peer, "app", body, true));
        assert_eq!(pull(peer, "app", "", 1).await, [503]);
        assert_eq!(peer.client.recall_image(site.kubelet_pull("app", ""), SOON).await.is_ok(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_public_manifest_opens_no_private_blob() {
    let site = Site::start().await;
    let node = site.peer("node", |_| {}).await;
    assert_eq!(pull(&node, "private", LOGIN, 4).await, [200; 4]);
    wait_for_documents(&node, 3).await;
    // After a restart, the mirror does not know that the repository needs a login.
    node.stop().await;
    let (node, forged) = (site.peer("node", |_| {}).await, format!("{} ", image()[1].1));
    *site.status.lock() = "503";
    // No layer of `other` is on the node, so its manifest is served.
    for repository in ["private", "other"] {
        site.plant(&node, repository, &forged, false);
        let mirror = node.running.mirror.unwrap();
        let manifest = ask(mirror, &format!("GET /v2/{repository}/manifests/{}", digest(&forged))).await;
        assert!(repository == "private" || manifest.status() == 200);
        for (path, _) in &image()[2..] {
            let blob = ask(mirror, &format!("GET /v2/{repository}/{path}")).await;
            assert_ne!(blob.status(), 200, "{repository} {path}");
        }
    }
}
