//! "Where secrets are stored" of docs/explanation/security.md: and nowhere else.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;

use d7y_image::IndexSigner;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login};
use d7y_peer_client::LocalClient;
use d7y_proto::local::PutLogin;
use d7y_types::ByteRange;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::daemon::{Daemon, MANAGER, PEER, SCHEDULER};
use crate::obstacles::{files, free_address, wait_for};
use crate::running::{Running, TIMEOUT, ask, get};
use crate::unhealthy::layer::TestLayer;

const PASSWORD: &str = "hunter2";
/// robot:hunter2
const LOGIN: &str = "cm9ib3Q6aHVudGVyMg";
const ROOTS_PASSWORD: &str = "correct horse battery";
/// root:correct horse battery
const ROOTS_LOGIN: &str = "cm9vdDpjb3JyZWN0IGhvcnNlIGJhdHRlcnk";
const CLUSTER_SECRET: &str = "5ec4e75ec4e75ec4e75ec4e75ec4e75ec4e75ec4e75ec4e75ec4e75ec4e75ec4";
const INDEX_KEY: &str = "1de81de81de81de81de81de81de81de81de81de81de81de81de81de81de81de8";

/// A daemon that logs all that it can, and has its secrets in files outside its own directory.
struct Talker {
    running: Running,
    metrics: SocketAddr,
    place: TempDir,
    _given: TempDir,
}

impl Talker {
    fn start(daemon: &Daemon, mut config: Value) -> Self {
        let [place, given] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (secret, file, metrics) =
            (given.path().join("secret"), given.path().join("yaml"), free_address());
        config["cluster"] = json!({ "secretFile": secret });
        fs::write(secret, CLUSTER_SECRET).unwrap();
        fs::write(&file, config.to_string()).unwrap();
        let listen = daemon.metrics_at(&metrics);
        let mut command = daemon.command(place.path(), &["log.level=trace", &listen]);
        command.arg("--config").arg(file);
        Self { running: Running::start(command), metrics: metrics.parse().unwrap(), place, _given: given }
    }

    /// Each with what it is.
    fn traces(mut self) -> Vec<(String, Vec<u8>)> {
        let pages = ["/metrics", "/healthy", "/events", "/status"];
        let mut traces = Vec::from(pages.map(|path| (path.to_owned(), get(self.metrics, path).into_bytes())));
        let read = |path: PathBuf| (path.display().to_string(), fs::read(path).unwrap());
        let process = PathBuf::from(format!("/proc/{}", self.running.id()));
        traces.extend(["environ", "cmdline"].map(|file| read(process.join(file))));
        self.running.signal(Signal::SIGKILL);
        self.running.code();
        traces.extend(
            files(self.place.path()).into_iter().map(|(path, content)| (path.display().to_string(), content)),
        );
        traces.extend(self.running.said.iter().map(|line| (line.clone(), line.clone().into_bytes())));
        traces
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_of_a_private_pull_is_in_a_log_a_metric_a_file_or_an_environment() {
    let access = Access::Token { login: Login::Password("robot", PASSWORD), uses: 1000 };
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    let [pulled, preheated] = [2, 3].map(|files| TestLayer::random(files, 5000).push(&registry));
    registry.add_image("app", "1", &[preheated]);
    let origin = json!({ "dockerConfig": "/nonexistent", "registries": [{ "host": "127.0.0.1" }] });
    let manager = Talker::start(&MANAGER, json!({ "initialRootPassword": ROOTS_PASSWORD, "origin": origin }));
    let at_manager = json!({ "address": manager.running.address("grpc=") });
    let scheduler = Talker::start(&SCHEDULER, json!({ "settle": "0s", "manager": at_manager }));
    let peer = |role: &str, trust: Value| {
        let at = json!({ "address": scheduler.running.address("server=") });
        let config =
            json!({ "role": role, "peerId": role, "scheduler": at, "origin": origin, "indexTrust": trust });
        let peer = Talker::start(&Daemon { settings: &PEER.settings[1..], ..PEER }, config);
        wait_for("its session", || {
            get(peer.metrics, "/metrics").contains("\nd7y_peer_scheduler_connected 1")
        });
        peer
    };
    let seed = peer("seed", json!({ "signingKey": INDEX_KEY }));
    let trusted = hex::encode(IndexSigner::from_hex(INDEX_KEY).unwrap().public_key());
    let node = peer("node", json!({ "publicKeys": [trusted] }));

    // As the kubelet's pull secret comes; the node lends the seed a token.
    let (client, image) =
        (LocalClient::new(node.place.path().join("socket/peer.sock")), format!("{}/app:1", registry.host()));
    let login = PutLogin { image: image.clone(), auth: format!("{LOGIN}=="), ..PutLogin::default() };
    client.put_login(login, TIMEOUT).await.unwrap();
    client.open_layer(&pulled, TIMEOUT).await.unwrap();
    client.ensure_range(pulled.task(), ByteRange::new(0, 4096), TIMEOUT).await.unwrap();
    let api_token = preheat(manager.running.address("rest="), &registry.host(), &image);

    let mode = manager.place.path().join("manager/manager.db").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "the database has hashes of passwords");
    let shown: Vec<_> = registry.seen().into_iter().filter_map(|seen| seen.authorization).collect();
    let mut secrets: Vec<_> = shown.iter().filter_map(|header| header.strip_prefix("Bearer ")).collect();
    assert!(!secrets.is_empty());
    secrets.extend([PASSWORD, LOGIN, ROOTS_PASSWORD, ROOTS_LOGIN, &api_token, CLUSTER_SECRET, INDEX_KEY]);
    let traces: Vec<_> = [node, seed, scheduler, manager].into_iter().flat_map(Talker::traces).collect();
    for searched in [" DEBUG ", "/logins", "/manager.db"] {
        assert!(traces.iter().any(|(what, _)| what.contains(searched)), "{searched} is not searched");
    }
    for (what, content) in &traces {
        let content = String::from_utf8_lossy(content);
        for secret in &secrets {
            // The second is how Debug shows bytes.
            let forms = [(*secret).to_owned(), format!("{:?}", secret.as_bytes()).replace(['[', ']'], "")];
            assert!(!forms.iter().any(|form| content.contains(form)), "{secret} is in {what}");
        }
    }
}

/// With a stored login. Returns the token by which it was asked for.
fn preheat(rest: SocketAddr, registry: &str, image: &str) -> String {
    let call = |what: &str, login: &str, body: Value| -> Value {
        let body = body.to_string();
        let headers = format!(
            "Authorization: {login}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n",
            body.len()
        );
        let answer = ask(rest, what, &headers, &body);
        assert!(answer.starts_with("HTTP/1.1 200"), "{what}: {answer}");
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap_or_default()
    };
    let made = call(
        "POST /api/v1/personal-access-tokens",
        &format!("Basic {ROOTS_LOGIN}="),
        json!({ "name": "test" }),
    );
    let token = made["token"].as_str().unwrap();
    let login = format!("Bearer {token}");
    let stored = json!({ "registry": registry, "username": "robot", "password": PASSWORD });
    call("POST /api/v1/registry-credentials", &login, stored);
    let args = json!({ "type": "image", "url": image, "scope": "all-peers" });
    let job = call("POST /api/v1/jobs", &login, json!({ "type": "preheat", "args": args }));
    let job = || call(&format!("GET /api/v1/jobs/{}", job["id"]), &login, Value::Null);
    wait_for("the job's end", || job()["state"] != "PENDING");
    assert_eq!(job()["state"], "SUCCESS", "{}", job());
    token.to_owned()
}

#[test]
fn no_daemon_dumps_its_memory() {
    let (_, most) = getrlimit(Resource::RLIMIT_CORE).unwrap();
    setrlimit(Resource::RLIMIT_CORE, most, most).unwrap();
    for daemon in [&PEER, &SCHEDULER, &MANAGER] {
        let place = tempfile::tempdir().unwrap();
        let mut command = daemon.command(place.path(), &[]);
        command.current_dir(place.path());
        let mut running = Running::start(command);
        let filter = fs::read_to_string(format!("/proc/{}/coredump_filter", running.id())).unwrap();
        running.signal(Signal::SIGABRT);
        let status = running.status();
        assert_eq!(status.signal(), Some(Signal::SIGABRT as i32));
        // A socket that takes cores is sent one whatever the limit is, without memory.
        let to_socket = fs::read("/proc/sys/kernel/core_pattern").unwrap().starts_with(b"@");
        assert!(to_socket || !status.core_dumped(), "{}", daemon.program);
        assert_eq!(filter.trim(), "00000000");
    }
}
