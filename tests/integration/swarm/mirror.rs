//! Whole blobs for programs that ask a registry.

use std::os::unix::fs::FileExt;

use d7y_chassis::{HumanDuration, Secret};
use d7y_origin::RegistryConfig;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_peer::{Config, Role};
use d7y_types::{FileRef, LayerRef};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::endpoints::scripted::{self, Message};
use crate::files::content;
use crate::rig::{Cluster, FROM_ORIGIN, Peer, SEED_KEY, seed_with, total, until};
use crate::{SOON, blob_requests};

/// robot:hunter2
pub const LOGIN: &str = "Authorization: Basic cm9ib3Q6aHVudGVyMg==";

impl Peer {
    pub async fn ask(&self, method: &str, path: &str, headers: &[&str]) -> Message {
        let request = format!("{method} {path}\nHost: d7y\n{}", headers.join("\n"));
        scripted::ask(self.running.mirror.unwrap(), &request).await
    }
}

pub fn mirrored(registry: &FakeRegistry) -> impl Fn(&mut Config) {
    let host = registry.host();
    move |config| {
        config.mirror.listen = Some(([127, 0, 0, 1], 0).into());
        config.mirror.default_registry = host.clone();
        config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
    }
}

/// Writes a Docker configuration with [`LOGIN`] for this registry.
pub fn write_login(cluster: &Cluster, registry: &FakeRegistry) -> std::path::PathBuf {
    let login = cluster.directory.path().join("config.json");
    let auths = serde_json::json!({ "auths": { registry.host(): { "auth": "cm9ib3Q6aHVudGVyMg==" } } });
    std::fs::write(&login, auths.to_string()).unwrap();
    login
}

pub fn path(blob: &LayerRef) -> String {
    format!("/v2/{}/blobs/{}", blob.repository, blob.digest)
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_come_once_from_their_registry_and_in_parts_where_that_is_asked() {
    let registry = FakeRegistry::start().await;
    let content = content(5_000_001);
    let blob = registry.add_blob("team/app", content.clone());
    registry.add_image("team/app", "1", std::slice::from_ref(&blob));
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let mut nodes = Vec::new();
    for name in ["one", "two"] {
        nodes.push(cluster.start_with(name, &[&seed], mirrored(&registry)).await);
    }
    let named = format!("{}?ns={}", path(&blob), registry.host().replace(':', "%3A"));
    let first = join_all([nodes[0].ask("GET", &path(&blob), &[]), nodes[1].ask("GET", &named, &[])]).await;
    for answer in first {
        assert_eq!(answer.status(), 200, "{}", answer.head);
        assert!(answer.body == content, "{} bytes", answer.body.len());
    }
    assert_eq!(total(&nodes, FROM_ORIGIN).await, 0.0);
    seed.assert_metric(FROM_ORIGIN, content.len() as f64).await;

    let node = &nodes[0];
    let part = node.ask("GET", &path(&blob), &["Range: bytes=4000000-4100000"]).await;
    assert!(part.status() == 206 && part.body == content[4_000_000..=4_100_000], "{}", part.head);
    let beyond = node.ask("GET", &path(&blob), &["Range: bytes=5000001-"]).await;
    assert_eq!(beyond.status(), 416);
    let head = node.ask("HEAD", &path(&blob), &[]).await;
    assert!(head.head.contains("content-length: 5000001") && head.body.is_empty(), "{}", head.head);
    for range in ["Range: bytes=5-9", "Range: bytes=5000001-"] {
        let head = node.ask("HEAD", &path(&blob), &[range]).await;
        assert!(head.status() == 200 && head.head.contains("content-length: 5000001"), "{}", head.head);
    }
    let manifest = node.ask("GET", "/v2/team/app/manifests/1", &["Accept: application/json"]).await;
    assert!(
        manifest.status() == 200 && manifest.body.starts_with(b"{\"schemaVersion\""),
        "{}",
        manifest.head
    );
    assert_eq!(node.ask("GET", "/v2/", &[]).await.status(), 200);
    assert_eq!(node.ask("POST", "/v2/team/app/blobs/uploads/", &[]).await.status(), 405);
    let missing = path(&LayerRef { digest: d7y_types::Sha256Digest([9; 32]), ..blob });
    assert_eq!(node.ask("GET", &missing, &[]).await.status(), 404);
}

/// Whoever reaches the mirror is nobody to the registry, whatever this peer is logged in with.
#[tokio::test(flavor = "multi_thread")]
async fn clients_get_what_their_own_login_opens() {
    let access = Access::Token { login: Login::Password("robot", "hunter2"), uses: 1000 };
    for access in [access, Access::Basic("robot", "hunter2")] {
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        let content = content(300_000);
        let blob = registry.add_blob("team/app", content.clone());
        let cluster = Cluster::new();
        let login = write_login(&cluster, &registry);
        let node = cluster
            .start_with("node", &[], |config| {
                mirrored(&registry)(config);
                config.origin.docker_config = Some(login);
            })
            .await;
        let stranger = node.ask("GET", &path(&blob), &[]).await;
        assert_eq!(stranger.status(), 401, "{}", stranger.head);
        let manifest = node.ask("GET", "/v2/team/app/manifests/1", &[]).await;
        assert!(
            manifest.status() == 401 && manifest.head.contains("www-authenticate: "),
            "{}",
            manifest.head
        );
        assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
        let header = match registry.seen().iter().any(|seen| seen.target.starts_with("/token")) {
            true => token(&registry).await,
            false => LOGIN.to_owned(),
        };
        let known = node.ask("GET", &path(&blob), &[&header]).await;
        assert!(known.status() == 200 && known.body == content, "{}", known.head);
        let requests = blob_requests(&registry);
        assert_eq!(node.ask("GET", &path(&blob), &[]).await.status(), 401, "though it is here");
        assert!(blob_requests(&registry) > requests, "the registry has said so");
    }
}

/// As Podman shows it. This node has no login of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_clients_password_opens_a_registry_that_wants_tokens() {
    let access = Access::Token { login: Login::Password("robot", "hunter2"), uses: 1000 };
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    let blob = registry.add_blob("team/app", content(300_000));
    let cluster = Cluster::new();
    let node = cluster.start_with("node", &[], mirrored(&registry)).await;
    let known = node.ask("GET", &path(&blob), &[LOGIN]).await;
    assert!(known.status() == 200 && known.body == content(300_000), "{}", known.head);
}

/// As Docker and containerd get one, for the challenge that the mirror passes on.
pub async fn token(registry: &FakeRegistry) -> String {
    let request = format!("GET /token?service=test&scope=repository:team/app:pull\nHost: d7y\n{LOGIN}");
    let answer = scripted::ask(registry.host().parse().unwrap(), &request).await;
    format!("Authorization: Bearer {}", answer.json()["token"].as_str().unwrap())
}

/// Somebody's own registry says that it has what another one has.
#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_given_by_the_name_of_a_registry_that_has_it() {
    let (alices, bobs) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let content = content(3_000_000);
    let blob = alices.add_blob("team/app", content.clone());
    bobs.add_blob("team/app", content.clone());
    bobs.change_blob(&blob, vec![7; content.len()]);
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let by = |registry: &FakeRegistry| format!("{}?ns={}", path(&blob), registry.host());
    for name in ["one", "two"] {
        let node = cluster.start_with(name, &[&seed], mirrored(&alices)).await;
        let forged = node.ask("GET", &by(&bobs), &[]).await;
        assert!(forged.body != content, "{name} has it from the swarm: {}", forged.head);
        let good = node.ask("GET", &by(&alices), &[]).await;
        assert!(good.status() == 200 && good.body == content, "{name}: {}", good.head);
        let forged = node.ask("GET", &by(&bobs), &[]).await;
        assert!(forged.status() != 200 && forged.body != content, "{name} has it here: {}", forged.head);
    }
    // Once it has the blob, nobody reads it there.
    bobs.change_blob(&blob, content.clone());
    let later = cluster.start_with("later", &[&seed], mirrored(&alices)).await;
    let known = later.ask("GET", &by(&bobs), &[]).await;
    assert!(known.status() == 200 && known.body == content, "{}", known.head);
    assert_eq!(later.metric(FROM_ORIGIN).await, 0.0);
}

/// A registry that responds, behind a slow link and then behind a firewall that drops its blobs.
#[tokio::test(flavor = "multi_thread")]
async fn only_containerd_is_sent_away_and_only_from_a_stalled_blob() {
    let registry = FakeRegistry::start().await;
    // Each is one piece, so a client gets nothing until the peer has all of it.
    let contents = [50_000, 50_001].map(content);
    let blobs = contents.clone().map(|content| registry.add_blob("team/app", content));
    registry.add_image("team/app", "1", &blobs);
    let cluster = Cluster::new();
    let node = cluster
        .start_with("node", &[], |config| {
            mirrored(&registry)(config);
            config.mirror.offline.after = HumanDuration::from_secs(2);
        })
        .await;
    node.ask("GET", "/v2/team/app/manifests/1", &["Accept: application/json"]).await;
    let [slow, stalled] = blobs.each_ref().map(|blob| format!("{}?ns={}", path(blob), registry.host()));

    registry.always(Turn::Drip(700));
    let answer = node.ask("GET", &slow, &[]).await;
    assert!(answer.status() == 200 && answer.body == contents[0], "{}", answer.head);

    let (hold, plain) = (registry.withhold(0..contents[1].len()), path(&blobs[1]));
    let (docker, containerd) = tokio::join!(node.ask("GET", &plain, &[]), async {
        // By the second refusal, the other client has waited for longer than the limit.
        let answers = [node.ask("GET", &stalled, &[]).await, node.ask("GET", &stalled, &[]).await];
        drop(hold);
        answers
    });
    for answer in containerd {
        let text = String::from_utf8_lossy(&answer.body);
        assert!(answer.status() == 502 && text.contains("no data arrives"), "{} {text}", answer.head);
    }
    assert!(docker.status() == 200 && docker.body == contents[1], "{}", docker.head);
    assert_eq!(node.ask("GET", &stalled, &[]).await.status(), 200);
}

/// The mirror's clients then pull from the registry, so a read by their node would add one copy each.
#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_blob_costs_two_copies_for_all_nodes() {
    let (registry, content) = (FakeRegistry::start().await, content(3_000_000));
    let blob = registry.add_blob("team/app", content.clone());
    registry.add_image("team/app", "1", std::slice::from_ref(&blob));
    registry.always(Turn::Flip(5000));
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    for name in ["one", "two", "three"] {
        let node = cluster.start_with(name, &[&seed], mirrored(&registry)).await;
        node.ask("GET", "/v2/team/app/manifests/1", &["Accept: application/json"]).await;
        let mut answer = node.ask("GET", &path(&blob), &[]).await;
        // The first client may get bytes before the digest is known.
        if answer.status() == 200 {
            node.wait_for_metric("d7y_peer_layers_opened_total{outcome=\"failed\"}", 1.0).await;
            answer = node.ask("GET", &path(&blob), &[]).await;
        }
        assert_eq!((answer.status(), node.metric(FROM_ORIGIN).await), (502, 0.0), "{name}");
        assert_eq!(seed.metric(FROM_ORIGIN).await, 2.0 * content.len() as f64, "{name}");
    }
}

/// The client may have the beginning of the first reply when the seed finds the mismatch, and reads the blob again.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_reply_of_the_registry_never_comes_whole() {
    let (registry, content) = (FakeRegistry::start().await, content(6_000_001));
    let blob = registry.add_blob("team/app", content.clone());
    registry.add_image("team/app", "1", std::slice::from_ref(&blob));
    let mut wrong = content.clone();
    wrong[5000] ^= 1;
    registry.change_blob(&blob, wrong.clone());
    let cluster = Cluster::new();
    let seed = cluster.start_with("seed", &[], seed_with(mirrored(&registry))).await;
    seed.ask("GET", "/v2/team/app/manifests/1", &["Accept: application/json"]).await;
    let hold = registry.withhold(content.len() - 1..content.len());
    let mut client = TcpStream::connect(seed.running.mirror.unwrap()).await.unwrap();
    let request = format!("GET {} HTTP/1.1\r\nHost: d7y\r\nConnection: close\r\n\r\n", path(&blob));
    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = vec![0; 10_000];
    timeout(SOON, client.read_exact(&mut received)).await.unwrap().unwrap();
    assert!(received.windows(6000).any(|body| body == &wrong[..6000]));
    registry.change_blob(&blob, content.clone());
    drop(hold);
    timeout(SOON, client.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(received.len() < content.len(), "the response is complete");
    let index = seed.store.join("layers").join(FileRef::of_blob(&blob).task().to_hex()).join("index");
    until("the second reply is stored", async || index.exists()).await;
    assert!(seed.ask("GET", &path(&blob), &[]).await.body == content);
    seed.assert_metric(FROM_ORIGIN, 2.0 * content.len() as f64).await;
}

/// A node hashes the first copy itself, unless it trusts the seed's signature. Later clients rely on either.
#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_changes_on_disk_never_comes_whole() {
    let (registry, content) = (FakeRegistry::start().await, content(3_000_001));
    let blob = registry.add_blob("team/app", content.clone());
    let cluster = Cluster::new();
    for (name, key, offset) in [("trusting", SEED_KEY, 200), ("doubting", &"22".repeat(32), 3_000_000)] {
        let signing = seed_with(|config| config.index_trust.signing_key = Secret::new(key));
        let seed = cluster.start_with(&format!("{name}-seed"), &[], signing).await;
        let node = cluster.start_with(name, &[&seed], mirrored(&registry)).await;
        let copy = node.store.join("layers").join(FileRef::of_blob(&blob).task().to_hex());
        for _ in 0..3 {
            assert!(node.ask("GET", &path(&blob), &[]).await.body == content, "{name}");
            until("the copy is stored", async || copy.join("index").exists()).await;
        }
        let device = std::fs::OpenOptions::new().write(true).open(copy.join("device")).unwrap();
        device.write_all_at(&[!content[offset]], offset as u64).unwrap();
        let damaged = node.ask("GET", &path(&blob), &[]).await;
        assert!(damaged.body.len() < content.len(), "{name}: {}", damaged.head);
        assert!(node.ask("GET", &path(&blob), &[]).await.body == content, "{name}: the copy is replaced");
    }
}
