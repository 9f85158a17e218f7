//! `d7y preheat` against a manager, a scheduler and a node in this process.

mod gate;
mod later;
mod logins;
mod manifests;
mod not_shared;
mod offline;
mod owners;
mod progress;
mod public_files;
mod saved_login;
mod unknown;
mod warm_up;

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use d7y_chassis::{HumanDuration, Secret};
use d7y_identity::{ClusterConfig, ClusterSecret};
use d7y_manager_client::ManagerConfig;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_types::{Compression, LayerRef, Sha256Digest};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::daemons::{ANY_PORT, manager_config, peer_config, tasks};
use crate::program::{Ended, command, d7y, d7y_with, run};

const PASSWORD: &str = "correct horse battery";

pub struct Site {
    pub rest: SocketAddr,
    grpc: SocketAddr,
    token: String,
    pub directory: tempfile::TempDir,
}

impl Site {
    /// One cluster, the default one, with one node.
    pub async fn start() -> Self {
        let site = Self::alone().await;
        site.populate("").await;
        site
    }

    /// Nobody but the manager.
    async fn alone() -> Self {
        Self::alone_in(ClusterConfig::default()).await
    }

    async fn alone_in(cluster: ClusterConfig) -> Self {
        Self::alone_with(|config| config.cluster = cluster).await
    }

    async fn alone_with(change: impl FnOnce(&mut d7y_manager::Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = manager_config(directory.path());
        config.initial_root_password = Secret::new(PASSWORD);
        config.origin.registries = vec![d7y_origin::RegistryConfig::new("127.0.0.1")];
        change(&mut config);
        let manager = d7y_manager::start(config, &tasks()).await.unwrap();
        let wanted = r#"{"name":"cli","scopes":["jobs","all-jobs"]}"#;
        let made = post(manager.rest, "personal-access-tokens", wanted).await;
        let token = made["token"].as_str().expect("a token").to_owned();
        Self { rest: manager.rest, grpc: manager.grpc, token, directory }
    }

    /// A scheduler and a node, which is called after its cluster.
    async fn populate(&self, cluster: &str) {
        if !cluster.is_empty() {
            post(self.rest, "clusters", &format!(r#"{{"name":"{cluster}"}}"#)).await;
        }
        self.add_scheduler(cluster).await;
        self.add_node(cluster, cluster).await;
    }

    async fn add_scheduler(&self, cluster: &str) {
        let mut config =
            d7y_scheduler::Config { manager: self.at(cluster), ..d7y_scheduler::Config::default() };
        (config.server.listen, config.metrics.listen) = (ANY_PORT, ANY_PORT);
        config.settle = HumanDuration::from_millis(0);
        d7y_scheduler::run(config, &tasks()).await.unwrap();
    }

    fn at(&self, cluster: &str) -> ManagerConfig {
        ManagerConfig { address: self.grpc.to_string(), cluster: cluster.into(), ..ManagerConfig::default() }
    }

    async fn add_node(&self, cluster: &str, name: &str) {
        d7y_peer::start(self.node_config(cluster, name), tasks()).await.unwrap();
    }

    fn node_config(&self, cluster: &str, name: &str) -> d7y_peer::Config {
        let mut config = peer_config(&format!("node-{name}"), self.directory.path());
        (config.standalone, config.manager, config.store.directory) =
            (false, self.at(cluster), self.store(name));
        config.local.socket = self.directory.path().join(format!("{name}.sock"));
        config
    }

    /// Of the node of a cluster.
    fn store(&self, cluster: &str) -> PathBuf {
        self.directory.path().join(format!("store-{cluster}"))
    }

    /// Whether the node of a cluster has anything of a layer on its disk.
    fn has(&self, cluster: &str, layer: &LayerRef) -> bool {
        let name = layer.digest.to_string();
        let name = name.rsplit(':').next().unwrap();
        let held = std::fs::read_dir(self.store(cluster).join("layers")).unwrap();
        held.into_iter().any(|entry| entry.unwrap().file_name().to_string_lossy().contains(name))
    }

    fn preheat(&self, token: &str, args: &[&str]) -> Ended {
        let mut command = command(["preheat", "--manager", &self.rest.to_string()]);
        command.env_remove("D7Y_MANAGER").env("D7Y_TOKEN", token).env("XDG_CONFIG_HOME", "/nonexistent");
        run(command.args(args), "")
    }

    #[track_caller]
    fn check(&self, args: &[&str], code: i32, parts: &[&str]) {
        self.preheat(&self.token, args).check(code, parts);
    }
}

/// As root.
pub async fn post(rest: SocketAddr, what: &str, body: &str) -> serde_json::Value {
    send(rest, "POST", what, body).await
}

async fn send(rest: SocketAddr, method: &str, what: &str, body: &str) -> serde_json::Value {
    // "root:correct horse battery"
    let login = "cm9vdDpjb3JyZWN0IGhvcnNlIGJhdHRlcnk=";
    let (head, answer) =
        exchange(rest, &format!("{method} /api/v1/{what}"), &format!("Basic {login}"), body).await;
    assert!(head.contains(" 200 "), "{head} {answer}");
    answer
}

/// Returns the response's head and body.
async fn exchange(
    rest: SocketAddr,
    line: &str,
    authorization: &str,
    body: &str,
) -> (String, serde_json::Value) {
    let request = format!(
        "{line} HTTP/1.0\r\nAuthorization: {authorization}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut socket = tokio::net::TcpStream::connect(rest).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), serde_json::from_str(body).unwrap_or_default())
}

/// A registry with the image `app:1`, and its one layer.
async fn registry_with_app() -> (FakeRegistry, LayerRef) {
    let registry = FakeRegistry::start().await;
    let layer = push_layer_of(&registry, 0);
    registry.add_image("app", "1", std::slice::from_ref(&layer));
    (registry, layer)
}

/// A layer with one file, whose bytes begin with this one.
fn push_layer_of(registry: &FakeRegistry, first: u8) -> LayerRef {
    let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_ustar());
    header.set_mode(0o644);
    header.set_size(512);
    let bytes: Vec<u8> = (0..512u32).map(|n| (n as u8).wrapping_add(first)).collect();
    tar.append_data(&mut header, "file", &bytes[..]).unwrap();
    let tar = tar.into_inner().unwrap();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&tar).unwrap();
    let diff_id = Sha256Digest(Sha256::digest(&tar).into());
    LayerRef { diff_id, compression: Compression::Gzip, ..registry.add_blob("app", gzip.finish().unwrap()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_is_0_only_when_every_image_is_where_it_should_be() {
    let (registry, _) = registry_with_app().await;
    let site = Site::start().await;
    let (good, bad) = (format!("{}/app:1", registry.host()), format!("{}/app:2", registry.host()));
    let all = ["--scope", "all-peers"];
    let table: [(&str, &[&str], i32, &[&str]); 6] = [
        (&site.token, &[&good, all[0], all[1], "--wait"], 0, &["done", "1/1", &good]),
        (&site.token, &[&good, all[0], all[1], "--wait=false"], 0, &[&good]),
        (&site.token, &[&good, &bad, all[0], all[1]], 1, &["done", "failed", "has no image 2 in app"]),
        (&site.token, &[&good, "--scope", "moon"], 1, &["not a scope", "single-seed"]),
        ("", &[&good], 1, &["a personal access token is needed", "d7y login 127.0.0.1"]),
        ("d7y_wrong", &[&good], 1, &["unknown, revoked or expired"]),
    ];
    for (token, args, code, parts) in table {
        site.preheat(token, args).check(code, parts);
    }
    let nobody = d7y_with(&[("D7Y_TOKEN", "x")], ["preheat", "--manager", "127.0.0.1:1", &good]);
    nobody.check(1, &["the request to the manager at 127.0.0.1:1 failed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_is_kept_for_its_own_manager_and_gives_way_to_what_is_said() {
    let (registry, _) = registry_with_app().await;
    let site = Site::start().await;
    let (rest, image) = (site.rest.to_string(), format!("{}/app:1", registry.host()));
    let home = tempfile::tempdir().unwrap();
    let d7y = |password: &str, token: &str, args: &[&str]| {
        let mut command = command(args);
        command.env_remove("D7Y_MANAGER").env_remove("XDG_CONFIG_HOME");
        run(command.env("HOME", home.path()).env("D7Y_TOKEN", token), password)
    };
    let login: &[&str] = &["login", &rest, "--password-stdin"];
    let preheat: &[&str] = &["preheat", &image, "--scope", "all-peers"];
    d7y("a guess", "", login).check(1, &["password is wrong"]);
    d7y("", "", &login[..2]).check(1, &["--password-stdin"]);
    let ended = d7y(&format!("{PASSWORD}\n"), "", login);
    ended.check(0, &["root is logged in"]);
    let told = ended.stdout + &ended.stderr;
    let file = home.path().join(".config/d7y/login.json");
    let kept = std::fs::read_to_string(&file).unwrap();
    assert!(kept.contains(&format!("\"http://{rest}\"")), "the scheme is saved: {kept}");
    assert!(kept.contains("d7y_") && !kept.contains(PASSWORD) && !told.contains("d7y_"), "{told}");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    // Neither the address nor the token has to be said.
    d7y("", "", preheat).check(0, &["done"]);
    d7y("", "d7y_wrong", preheat).check(1, &["unknown, revoked or expired"]);
    d7y("", "", &[preheat, &["--manager", "127.0.0.1:1"]].concat()).check(1, &["d7y login 127.0.0.1:1"]);
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    d7y("", "", preheat).check(1, &["can be read by others"]);
}

/// Who has no secret of the cluster's is given the authority's certificate.
#[tokio::test(flavor = "multi_thread")]
async fn a_manager_elsewhere_is_known_before_it_hears_a_password() {
    let directory = tempfile::tempdir().unwrap();
    let made = |name: &str| {
        let secret_file = directory.path().join(name);
        std::fs::write(&secret_file, ClusterSecret::generate().expose()).unwrap();
        let authority = d7y(["cluster", "authority", "--file", &secret_file.display().to_string()]);
        let file = secret_file.with_extension("pem");
        std::fs::write(&file, authority.stdout).unwrap();
        (ClusterConfig { secret_file, ..ClusterConfig::default() }, file)
    };
    let ((cluster, right), (_, wrong)) = (made("right"), made("wrong"));
    let site = Site::alone_in(cluster).await;
    let place = format!("https://{}", site.rest);
    for (authority, says) in [
        (Some(&wrong), "not signed by a trusted CA"),
        (None, "--ca-file ca.pem"),
        (Some(&right), "is logged in to https://127.0.0.1"),
    ] {
        let mut login = command(["login", &place, "--password-stdin"]);
        login.env_remove("D7Y_MANAGER_CA").env("HOME", directory.path()).env_remove("XDG_CONFIG_HOME");
        login.envs(authority.map(|file| ("D7Y_MANAGER_CA", file)));
        let told = run(&mut login, PASSWORD).stderr;
        assert!(told.contains(says), "{authority:?}: {told}");
    }
    std::fs::remove_file(&right).unwrap();
    let run = |args: &[&str], token: &str| {
        run(command(args).env_clear().env("HOME", directory.path()).env("D7Y_TOKEN", token), "")
    };
    assert_eq!(run(&["job", "ls"], "").code, Some(0), "the CA is remembered");
    let saved = directory.path().join(".config/d7y/login.json");
    let login: serde_json::Value = serde_json::from_slice(&std::fs::read(&saved).unwrap()).unwrap();
    for _ in 0..2 {
        let ended = run(&["logout"], "");
        assert!(ended.code == Some(0) && !saved.exists(), "{ended:?}");
    }
    let refused = run(&["job", "ls", "--manager", &site.rest.to_string()], login["token"].as_str().unwrap());
    assert_eq!(refused.code, Some(5), "the token is revoked: {refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_done_in_its_time_ends_with_a_code_of_its_own() {
    let (registry, _) = registry_with_app().await;
    let site = Site::start().await;
    let (good, bad) = (format!("{}/app:1", registry.host()), format!("{}/app:2", registry.host()));
    for timeout in ["0s", "8days", "soon"] {
        site.check(&[&good, "--timeout", timeout], 2, &["--timeout"]);
    }
    // Silent from the image's config on: the job must not wait for as long as the registry is given to answer.
    registry.always(Turn::StallHead);
    let in_time = ["--scope", "all-peers", "--timeout", "6s"];
    let began = Instant::now();
    let late = ["overdue", "timed out: the registry has not answered yet", "preheat again"];
    site.check(&[&[good.as_str()], &in_time[..]].concat(), 3, &late);
    assert!(began.elapsed() < Duration::from_secs(20), "it took {:?}", began.elapsed());
    // What failed for another reason is worse than what is late.
    let both = ["overdue", "failed", "has no image 2 in app"];
    site.check(&[&[good.as_str(), &bad], &in_time[..]].concat(), 1, &both);

    // The layers are what is missing: the config is served, the blob behind it is not.
    registry.then([Turn::Serve]);
    let late = ["overdue", "timed out: peer node- is still downloading, or offline"];
    site.check(&[&[good.as_str()], &in_time[..]].concat(), 3, &late);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_clusters_that_are_named_get_the_image() {
    let registry = FakeRegistry::start().await;
    let layers = [1, 2, 3].map(|first| push_layer_of(&registry, first));
    for (tag, layer) in ["1", "2", "3"].into_iter().zip(&layers) {
        registry.add_image("app", tag, std::slice::from_ref(layer));
    }
    let site = Site::alone().await;
    site.populate("east").await;
    site.populate("west").await;
    let image = |tag: u8| format!("{}/app:{tag}", registry.host());
    let unknown = ["there is no cluster \"moon\"", "\"east\", \"west\""];
    site.check(&[&image(1), "--cluster", "east", "--cluster", "moon"], 1, &unknown);
    let table: [(u8, &[&str], [bool; 2]); 3] = [
        (1, &["--cluster", "west"], [false, true]),
        (2, &["--cluster", "east", "--cluster", "west"], [true, true]),
        (3, &[], [true, true]),
    ];
    for (tag, clusters, expected) in table {
        let count = expected.iter().filter(|got| **got).count();
        let peers = format!(" {count}/{count} ");
        let image = image(tag);
        let args = [&[image.as_str(), "--scope", "all-peers"], clusters].concat();
        site.check(&args, 0, &["done", &peers]);
        let layer = &layers[usize::from(tag) - 1];
        assert_eq!([site.has("east", layer), site.has("west", layer)], expected, "{clusters:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_platform_is_one_manifest_of_the_index() {
    let registry = FakeRegistry::start().await;
    let platforms = ["linux/amd64", "linux/arm64/v8"];
    let layers = [1, 2].map(|first| push_layer_of(&registry, first));
    let entries = platforms.into_iter().zip(&layers).map(|(platform, layer)| {
        let parts: Vec<_> = platform.split('/').collect();
        let digest = registry.add_image("app", parts[1], std::slice::from_ref(layer));
        let of = serde_json::json!({"os": parts[0], "architecture": parts[1], "variant": parts.get(2)});
        serde_json::json!({"digest": digest, "size": 1, "platform": of})
    });
    let index = serde_json::json!({"schemaVersion": 2, "manifests": entries.collect::<Vec<_>>()});
    registry.add_manifest("app", "1", index.to_string());
    let site = Site::start().await;
    let image = format!("{}/app:1", registry.host());
    let preheat = |platform| [image.as_str(), "--scope", "all-peers", "--platform", platform];
    let has = ["no manifest for linux/s390x; it has linux/amd64, linux/arm64/v8"];
    site.check(&preheat("linux/s390x"), 1, &has);
    site.check(&preheat("s390x"), 1, &["\"s390x\" is not a platform such as linux/amd64"]);
    let held = || [site.has("", &layers[0]), site.has("", &layers[1])];
    site.check(&preheat("linux/arm64"), 0, &["done"]);
    assert_eq!(held(), [false, true], "of another platform nothing is fetched");
    site.check(&preheat("linux/amd64"), 0, &["done"]);
    assert_eq!(held(), [true, true]);
}
