//! `d7y warm-up`. The real Kubernetes API judges it in tests/long/conformance/kubernetes.

use std::sync::Arc;

use d7y_identity::{Component, Identity, Web};
use d7y_proto::manager::WarmUpRequest;
use d7y_proto::manager::warm_up_image::State;
use d7y_proto::manager::warm_ups_client::WarmUpsClient;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

/// One Node behind TLS. Between the first look at it and the first patch somebody else adds a taint before all others.
struct Kubernetes {
    port: u16,
    node: Arc<Mutex<Value>>,
}

impl Kubernetes {
    async fn start(account: &std::path::Path) -> Self {
        let (authority, listener) =
            (account.join("ca.crt"), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
        std::fs::write(&authority, Web::self_signed(Component::Manager).unwrap()).unwrap();
        std::fs::write(account.join("token"), "account\n").unwrap();
        let web = Web::open(&Identity::unencrypted("kubernetes"), &authority, &authority).unwrap();
        let node = json!({
            "kind": "Node",
            "metadata": { "labels": { "d7y.io/cold": "true", "zone": "a" } },
            "spec": { "taints": [{ "key": "d7y.io/cold" }, { "key": "gpu" }] },
        });
        let this = Self { port: listener.local_addr().unwrap().port(), node: Arc::new(Mutex::new(node)) };
        let (node, mut intruder) = (this.node.clone(), Some(json!({ "key": "late" })));
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(stream) = web.accept(socket).await else { continue };
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                assert!(head.contains(" /api/v1/nodes/n1 ") && head.contains("Bearer account\r"), "{head}");
                // Envoy, which ends TLS for some API servers, refuses HTTP/1.0.
                let mut status = if head.contains(" HTTP/1.1\r") { 200 } else { 426 };
                if let Some(length) = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")) {
                    assert!(
                        head.starts_with("PATCH") && head.contains("application/json-patch+json"),
                        "{head}"
                    );
                    let mut body = vec![0; length.parse().unwrap()];
                    stream.read_exact(&mut body).await.unwrap();
                    let mut node = node.lock();
                    node["spec"]["taints"].as_array_mut().unwrap().splice(..0, intruder.take());
                    match patched(node.clone(), serde_json::from_slice(&body).unwrap()) {
                        Some(after) => *node = after,
                        None => status = 422,
                    }
                }
                let body = node.lock().to_string();
                let (framing, body) = if head.starts_with("GET") {
                    let chunks = [&body[..20], &body[20..], ""];
                    let chunks = chunks.map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
                    ("transfer-encoding: chunked".to_owned(), chunks.concat())
                } else {
                    (format!("Content-Length: {}", body.len()), body)
                };
                let answer = format!("HTTP/1.1 {status} X\r\n{framing}\r\n\r\n{body}");
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        this
    }

    /// Keys of taints, then of labels.
    fn marks(&self) -> String {
        let node = self.node.lock();
        let taints =
            node["spec"]["taints"].as_array().unwrap().iter().map(|taint| taint["key"].as_str().unwrap());
        let labels = node["metadata"]["labels"].as_object().unwrap().keys().map(String::as_str);
        taints.chain(labels).collect::<Vec<_>>().join(" ")
    }
}

/// `test` and `remove` of RFC 6902.
fn patched(mut node: Value, steps: Vec<Value>) -> Option<Value> {
    for step in steps {
        let path = step["path"].as_str()?;
        let (parent, last) = path.rsplit_once('/')?;
        if step["op"] == "test" {
            (node.pointer(path)? == &step["value"]).then_some(())?;
            continue;
        }
        match node.pointer_mut(parent)? {
            Value::Array(all) => all.remove(last.parse().ok()?),
            other => other.as_object_mut()?.remove(&last.replace("~1", "/"))?,
        };
    }
    Some(node)
}

/// On the node of this name, with a Node of its own; the exit code, what was said, and the marks that are left.
async fn warm_up(site: &Site, name: &str, args: &[&str]) -> (Option<i32>, String, String) {
    let account = tempfile::tempdir().unwrap();
    let kubernetes = Kubernetes::start(account.path()).await;
    let file = account.path().join("peer.yaml");
    let config = json!({
        "peerId": name,
        "manager": { "address": site.grpc.to_string() },
        "transfer": { "listen": "127.0.0.1:0" },
        "store": { "directory": account.path() },
    });
    std::fs::write(&file, config.to_string()).unwrap();
    let mut command = command(["warm-up", "--untaint", "d7y.io/cold", "--unlabel", "d7y.io/cold"]);
    command.arg("--peer").arg(file).arg("--service-account").arg(account.path()).env("NODE_NAME", "n1");
    command
        .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        .env("KUBERNETES_SERVICE_PORT", kubernetes.port.to_string());
    let ended = run(command.args(args), "");
    (ended.code, ended.stderr, kubernetes.marks())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_its_clusters_images_and_is_released_unless_it_is_to_be_held() {
    const RELEASED: &str = "late gpu zone";
    const HELD: &str = "d7y.io/cold gpu d7y.io/cold zone";
    let (registry, layer) = registry_with_app().await;
    let site = Site::start().await;
    site.add_node("", "other").await;
    let set = async |tag: u8| {
        let images = json!({ "warm_up": [format!("{}/app:{tag}", registry.host())] });
        send(site.rest, "PATCH", "clusters/1", &images.to_string()).await;
    };
    let check = async |name: &str, args: &[&str], code: i32, part: &str, marks: &str| {
        let (ended, told, left) = warm_up(&site, name, args).await;
        assert!(
            ended == Some(code) && told.contains(part) && left == marks,
            "{args:?}: {ended:?} {left}: {told}"
        );
    };
    set(1).await;
    check("node-", &["--timeout", "2m"], 0, "has the 1 image(s) of cluster default", RELEASED).await;
    assert!(site.has("", &layer));
    check("stranger", &["--timeout", "1s"], 0, "timed out after 1s", RELEASED).await;
    check("stranger", &["--timeout", "1s", "--on-failure", "hold"], 3, "timed out after 1s", HELD).await;
    set(2).await;
    check("node-other", &["--timeout", "2m", "--on-failure", "hold"], 1, "has no image 2 in app", HELD).await;
}

/// Waits until the manager's jobs are these, each as its state, its image and its description.
async fn await_jobs(site: &Site, expected: &[String]) {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let mut jobs = Vec::new();
        for job in send(site.rest, "GET", "jobs", "").await.as_array().unwrap() {
            jobs.push(format!("{} {} {}", job["state"], job["args"]["url"], job["bio"]).replace('"', ""));
        }
        jobs.sort();
        if jobs == expected {
            return;
        }
        assert!(Instant::now() < deadline && jobs.len() <= expected.len(), "{jobs:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configured_list_reaches_only_the_nodes_that_lack_it() {
    let (registry, layer) = registry_with_app().await;
    let (file, image) = (tempfile::NamedTempFile::new().unwrap(), format!("{}/app:1", registry.host()));
    std::fs::write(&file, "not an image\n").unwrap();
    let site = Site::alone_with(|config| {
        config.warm_up.images_file = Some(file.path().to_owned());
        config.discovery.refresh = HumanDuration::from_millis(200);
    })
    .await;
    site.populate("").await;
    std::fs::write(&file, &image).unwrap();
    let job = format!("SUCCESS {image} warm-up list for 1 node(s)");
    await_jobs(&site, std::slice::from_ref(&job)).await;
    assert!(site.has("", &layer));
    site.add_node("", "late").await;
    await_jobs(&site, &[job.clone(), job]).await;
    assert!(site.has("late", &layer));

    let replaced = Site::alone_with(|config| config.warm_up.images_file = Some(file.path().to_owned())).await;
    assert_eq!(send(replaced.rest, "GET", "clusters/1", "").await["warm_up"], json!([image]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_job_does_not_count_after_the_node_has_lost_the_image() {
    let (registry, _) = registry_with_app().await;
    let (site, image) = (Site::start().await, format!("{}/app:1", registry.host()));
    send(site.rest, "PATCH", "clusters/1", &json!({ "warm_up": [image] }).to_string()).await;
    let channel = d7y_manager_client::connect(&site.grpc.to_string(), &Identity::unencrypted("node-")).await;
    let mut client = WarmUpsClient::new(channel.unwrap());
    let (cluster, platform) = ("default".into(), d7y_origin::image::Platform::own().to_string());
    let request = WarmUpRequest { cluster, peer_id: "node-".into(), platform, attempt: 1 };
    let mut await_state = async |state: State| {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let image = client.warm_up(request.clone()).await.unwrap().into_inner().images.remove(0);
            if image.state() == state {
                return image.note;
            }
            assert!(Instant::now() < deadline, "{image:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    await_state(State::Done).await;
    site.check(&["rm", &image], 0, &[]);
    assert!(await_state(State::Pending).await.contains("does not report all of its layers"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_asks_for_itself_alone_and_a_scheduler_for_nobody() {
    let directory = tempfile::tempdir().unwrap();
    let [secret, own] =
        ["cluster.secret", "node.secret"].map(|file| directory.path().join(file).display().to_string());
    std::fs::write(&secret, ClusterSecret::generate().expose()).unwrap();
    let with = |file: &str| ClusterConfig { secret_file: file.into(), ..ClusterConfig::default() };
    let site = Site::alone_in(with(&secret)).await;
    let manager = site.grpc.to_string();
    let token = d7y(["cluster", "join-token", "--manager", &manager, "--file", &secret]).stdout;
    d7y(["cluster", "join", &manager, token.trim(), "--name", "a", "--file", &own]).check(0, &[]);
    let denied = Some(tonic::Code::PermissionDenied);
    for (file, component, peer, expected) in [
        (&own, Component::Peer, "a", None),
        (&own, Component::Peer, "b", denied),
        (&secret, Component::Scheduler, "a", denied),
    ] {
        let identity = Identity::open(&with(file), "a", &[component], ANY_PORT.ip()).unwrap();
        let mut client = WarmUpsClient::new(d7y_manager_client::connect(&manager, &identity).await.unwrap());
        let (cluster, platform) = ("default".into(), "linux/amd64".into());
        let answer =
            client.warm_up(WarmUpRequest { cluster, peer_id: peer.into(), platform, attempt: 1 }).await;
        assert_eq!(answer.err().map(|status| status.code()), expected, "{component:?} for {peer}");
    }
}
