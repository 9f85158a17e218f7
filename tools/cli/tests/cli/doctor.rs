//! `d7y doctor` on a machine without d7y.

use crate::daemons::{manager_config, tasks};
use crate::program::{d7y, d7y_with};

/// Writes the configuration of a peer, and returns its path.
fn peer_file(directory: &tempfile::TempDir, text: &str) -> String {
    let path = directory.path().join("peer.yaml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn faults_are_named_with_what_fixes_them_and_the_exit_code_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let (peer, nowhere) =
        (&peer_file(&directory, "store:\n  limits: 5GiB\n"), directory.path().join("none.yaml"));
    let nowhere = nowhere.to_str().unwrap();
    let ended =
        d7y(["doctor", "--peer", peer, "--snapshotter", nowhere, "--containerd", "/no/such/containerd"]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    for part in [
        "failed   config.peer",
        "line 2",
        "limits",
        "--check-config",
        "assume the defaults",
        "failed   containerd.version",
        "ok       config.snapshotter",
    ] {
        assert!(ended.stdout.contains(part), "{part:?} is not in\n{}", ended.stdout);
    }
    assert!(!ended.stdout.contains("--containerd-version"), "{}", ended.stdout);
}

#[test]
fn json_counts_what_it_lists() {
    let ended = d7y(["doctor", "-o", "json", "--containerd", "/no/such/containerd"]);
    let report: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
    let checks = report["checks"].as_array().unwrap();
    let failed = checks.iter().filter(|check| check["state"] == "failed");
    assert_eq!(report["failed"], failed.clone().count());
    assert!(failed.clone().count() > 0 && failed.clone().all(|check| check["mend"].is_string()), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manager_is_asked_where_the_cluster_is() {
    let directory = tempfile::tempdir().unwrap();
    let manager = d7y_manager::start(manager_config(directory.path()), &tasks()).await.unwrap();
    let store = directory.path().join("store");
    std::fs::create_dir(&store).unwrap();
    std::fs::write(store.join("discovered.json"), r#"{"schedulers":["127.0.0.1:1"],"seeds":[]}"#).unwrap();
    let table = [
        (manager.grpc.to_string(), "", "cluster default with 0 scheduler(s)", "no scheduler found yet"),
        (manager.grpc.to_string(), "prod", "there is no cluster \"prod\"", "127.0.0.1:1: "),
        ("127.0.0.1:1".to_owned(), "", "127.0.0.1:1: ", "127.0.0.1:1: "),
    ];
    for (address, cluster, of_manager, of_scheduler) in table {
        let text = format!(
            "store:\n  directory: {}\nmanager:\n  address: {address}\n  cluster: \"{cluster}\"\n",
            store.display()
        );
        let peer = peer_file(&directory, &text);
        let ended = d7y(["doctor", "--peer", &peer, "--containerd", "/no/such/containerd"]);
        let line = |name: &str| ended.stdout.lines().find(|line| line.contains(name)).unwrap_or_default();
        let (manager, scheduler) = (line("warning  manager "), line("warning  scheduler "));
        assert!(manager.contains(of_manager), "{address} {cluster}: {}", ended.stdout);
        assert!(scheduler.contains(of_scheduler), "{address} {cluster}: {}", ended.stdout);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_running_peer_was_told_counts() {
    let table = [
        (Some("schedulerConnected"), "ok ", "the running peer is connected"),
        (Some("standalone"), "ok ", "the running peer is standalone"),
        (None, "warning ", "no scheduler found yet"),
    ];
    for (told, state, said) in table {
        let address = answering_peer(told).await;
        let directory = tempfile::tempdir().unwrap();
        let peer = peer_file(&directory, &format!("observability:\n  listen: [\"{address}\"]\n"));
        let ended = d7y(["doctor", "--peer", &peer, "--containerd", "/no/such/containerd"]);
        let found = ended.stdout.lines().any(|line| line.starts_with(state) && line.contains(said));
        assert!(found, "{said:?} is not in\n{}", ended.stdout);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_members_schedulers_and_zone_are_shown() {
    let table = [
        (4, 3, "ok       gossip ", "a  scheduler connected (1 of 3), 4 gossip members, zone z\n"),
        (
            1,
            1,
            "warning  gossip ",
            "a  scheduler connected, 1 gossip member (no other member answers), zone z\n",
        ),
    ];
    for (members, listed, check, head) in table {
        let mut status = peer_status(Some("schedulerConnected"));
        status["gossip"] = serde_json::json!({"members": members, "isolated": members == 1});
        status["schedulers"] = serde_json::json!({"connected": 1, "listed": listed});
        status["zone"] = "z".into();
        let (address, directory) = (answering(status.clone()).await, tempfile::tempdir().unwrap());
        let config = serde_json::json!({
            "role": "seed", "observability": {"listen": [address]},
            "store": {"directory": directory.path()}, "local": {"socket": directory.path().join("peer.sock")},
        });
        let peer = peer_file(&directory, &config.to_string());
        let run = |words: &[&str]| d7y([words, &["--peer", &peer]].concat()).stdout;
        let (doctor, text) = (run(&["doctor"]), run(&["status"]));
        assert!(doctor.lines().any(|line| line.starts_with(check)), "{doctor}");
        assert!(text.starts_with(head), "{text}");
        let json: serde_json::Value = serde_json::from_str(&run(&["status", "-o", "json"])).unwrap();
        for field in ["gossip", "schedulers", "zone"] {
            assert_eq!(json["peer"][field], status[field]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_slow_disk() {
    for (buffered, behind_ms, expected) in [
        (0, 0, None),
        (500_000_000, 0, Some("waits for it in memory")),
        (0, 40_000, Some("downloads were faster than the disk for 40s")),
    ] {
        let mut status = peer_status(None);
        status["store"]["disk"] = serde_json::json!({
            "writeBytesPerSecond": 125_000_000, "bufferedBytes": buffered, "bufferLimitBytes": 1 << 30,
            "behindMs": behind_ms, "discardedBytes": 0, "uploadWaitMs": 0,
        });
        let directory = tempfile::tempdir().unwrap();
        let config = serde_json::json!({
            "role": "seed", "observability": {"listen": [answering(status).await]},
            "store": {"directory": directory.path()},
        });
        let text = d7y(["status", "--peer", &peer_file(&directory, &config.to_string())]).stdout;
        let line = text.lines().find(|line| line.starts_with("warning: the store's disk writes 125"));
        assert_eq!(line.is_some(), expected.is_some(), "{text}");
        assert!(line.iter().zip(expected).all(|(line, end)| line.ends_with(end)), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_is_asked_for_nothing_that_only_nodes_have() {
    let address = answering_peer(Some("schedulerConnected")).await;
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("peer.sock");
    crate::daemons::peer_with_slow_disk(&socket);
    let text = format!(
        "role: seed\nstore:\n  directory: {at}/store\nlocal:\n  socket: {socket}\n\
         transfer:\n  listen: 127.0.0.1:4000\nobservability:\n  listen: [\"{address}\"]\norigin:\n  registries: [{{host: \"{address}\"}}]\n",
        at = directory.path().display(),
        socket = socket.display(),
    );
    let peer = peer_file(&directory, &text);
    let registry = address.to_string();
    let args = ["doctor", "--peer", &peer, "--containerd", "/no/such/containerd"];
    let ended = d7y(args.into_iter().chain(["--registry", &registry]));
    ended
        .check(0, &["warning  disk.speed", "downloads were faster than the disk for 40s", "store.directory"]);
    for part in ["containerd", "kernel", "snapshotter", "disk.snapshots"] {
        assert!(!ended.stdout.contains(part), "{part:?} is in\n{}", ended.stdout);
    }
    let asked = ended.stdout.lines().filter(|line| line.starts_with("ok       registry "));
    assert_eq!(asked.count(), 1, "the registry was asked twice:\n{}", ended.stdout);
    let status = d7y(["status", "--peer", &peer]);
    assert!(status.code == Some(0) && status.stdout.contains("scheduler connected"), "{status:?}");
}

/// As every client of a registry does.
#[test]
fn a_registry_is_asked_through_the_proxy_that_the_environment_names() {
    let args = ["doctor", "--peer", "/no/such", "--containerd", "/no/such", "--registry", "registry.invalid"];
    let proxied = [("HTTPS_PROXY", "http://127.0.0.1:1"), ("NO_PROXY", ""), ("no_proxy", "")];
    for (variables, through) in [(&proxied[..], true), (&[("HTTPS_PROXY", ""), ("https_proxy", "")], false)] {
        let ended = d7y_with(variables, args);
        let line = ended.stdout.lines().find(|line| line.contains("registry.invalid")).expect("it was asked");
        assert_eq!(line.contains("proxy 127.0.0.1:1"), through, "{line}");
    }
}

#[test]
fn a_login_that_is_pasted_with_a_registry_is_in_no_line() {
    let url = "https://me:hunter2@127.0.0.1:1/";
    let said =
        d7y_with(&[], ["doctor", "--peer", "/no/such", "--containerd", "/no/such", "--registry", url]).stdout;
    assert!(said.contains("127.0.0.1:1") && !said.contains("hunter2"), "{said}");
}

/// The proxy is set for who asks the doctor, and not for the peer.
#[test]
fn a_registry_is_asked_as_the_running_peer_would_ask() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("peer.sock");
    let _this_process = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let peer = &peer_file(&directory, &format!("local: {{socket: {socket:?}}}\n"));
    let args = ["doctor", "--peer", peer, "--containerd", "/no/such", "--registry", "registry.invalid"];
    let proxied = [("HTTPS_PROXY", "http://127.0.0.1:1"), ("NO_PROXY", ""), ("no_proxy", "")];
    let ended = d7y_with(&proxied, args);
    let line = ended.stdout.lines().find(|line| line.contains("registry.invalid")).expect("it was asked");
    assert!(!line.contains("proxy 127.0.0.1:1"), "{line}");
}

async fn answering_peer(told: Option<&str>) -> std::net::SocketAddr {
    answering(peer_status(told)).await
}

fn peer_status(told: Option<&str>) -> serde_json::Value {
    let store = serde_json::json!({
        "directory": "/s", "keptBytes": 0, "limitBytes": 1, "evictedLayers": 0,
        "disk": d7y_peer::status::DiskView::default(),
    });
    serde_json::json!({
        "peerId": "a", "role": "node", "schedulerConnected": told == Some("schedulerConnected"),
        "standalone": told == Some("standalone"),
        "store": store, "parents": [], "layers": [], "schedulers": {"connected": 0, "listed": 0},
        "untrustedSeeds": [], "layersAtRisk": [], "unshared": [],
    })
}

/// Says the same to whatever it is asked, until the test ends.
async fn answering(status: serde_json::Value) -> std::net::SocketAddr {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 1024];
            let _ = stream.read(&mut request).await;
            let _ = stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{status}").as_bytes()).await;
        }
    });
    address
}
