//! What a job says when it cannot even begin. With peers: tests/integration/swarm.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d7y_origin::RegistryConfig;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::manager::{Manager, with_image};

async fn note_of(manager: &Manager, url: &str, more: Value) -> String {
    let mut args = json!({ "type": "image", "url": url, "scope": "all-peers" });
    args.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
    let path = manager.preheat(args).await;
    let has_cause = |job: &Value| job["note"] != "" && job["note"] != "waiting for the registry to answer";
    let ended = manager.wait(&path, |job| has_cause(job) || job["state"] != "PENDING").await;
    ended["note"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_wrong_is_said_in_one_sentence() {
    let manager = Manager::fresh(|_| {}).await;
    let registry = with_image(FakeRegistry::start().await);
    let access = Access::Token { login: Login::Password("robot", "hunter2"), uses: 100 };
    let private = with_image(FakeRegistry::start_with(access, Ending::Orderly).await);
    let (open, closed) = (registry.host(), private.host());
    let login = json!({ "username": "robot", "password": "hunter2" });
    let wrong = json!({ "username": "robot", "password": "guess" });
    let table = [
        (format!("{open}/app:2"), json!({}), "has no image 2 in app"),
        (format!("{open}/app:1"), json!({ "platform": "linux/arm64" }), "cluster default has no scheduler"),
        (format!("{closed}/app:1"), json!({}), "refused access to app"),
        (format!("{closed}/app:1"), wrong, "refused access to app"),
        (format!("{closed}/app:1"), login, "cluster default has no scheduler"),
        ("127.0.0.1:1/app:1".into(), json!({}), "127.0.0.1:1 cannot be reached"),
    ];
    for (url, more, expected) in table {
        let note = note_of(&manager, &url, more).await;
        assert!(note.contains(expected), "{url}: {note}");
        assert!(!note.contains("hunter2") && !note.contains("guess"), "{note}");
    }
    let stored = json!({ "registry": closed, "username": "robot", "password": "hunter2" });
    manager.post("/api/v1/registry-credentials", &stored).await;
    let note = note_of(&manager, &format!("{closed}/app:1"), json!({})).await;
    assert!(note.contains("no scheduler"), "the stored credential is used: {note}");
}

/// It ran on in silence until its hour was over.
#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_cannot_be_listed_ends_its_job_soon() {
    let manager = Manager::fresh(|_| {}).await;
    let mut jobs = Vec::new();
    let damaged = Turn::Status(200, vec![], r#"{"schemaVersion":"#.to_owned());
    for (turn, why) in [(Turn::RedirectToSelf, "redirects in a loop"), (damaged, "the manifest of")] {
        let registry = with_image(FakeRegistry::start().await);
        registry.always_manifests(turn);
        let args = json!({ "type": "image", "url": format!("{}/app:1", registry.host()) });
        jobs.push((manager.preheat(args).await, why, registry));
    }
    for (job, why, _registry) in &jobs {
        let soon = Duration::from_secs(60);
        let ended =
            manager.wait_for(soon, job, |job| job["state"] != "PENDING" && job["state"] != "STARTED").await;
        assert_eq!(ended["state"], "FAILURE");
        assert!(ended["note"].as_str().unwrap().contains(why), "{ended}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_manager_goes_on_with_its_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let manager = Manager::start(directory.path()).await;
    let path = manager.preheat(json!({ "type": "image", "url": "127.0.0.1:1/app:1" })).await;
    let manager = manager.again(d7y_manager::Clock::system, directory.path()).await;
    manager.wait(&path, |job| job["note"].as_str().unwrap().contains("cannot be reached")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_ends_with_its_cluster() {
    let manager = Manager::fresh(|_| {}).await;
    let registry = with_image(FakeRegistry::start().await);
    manager.post("/api/v1/clusters", &json!({ "name": "east" })).await;
    let args = json!({ "url": format!("{}/app:1", registry.host()) });
    manager.post("/api/v1/jobs", &json!({ "type": "preheat", "args": args, "clusters": ["east"] })).await;
    assert_eq!(manager.ask("DELETE", "/api/v1/clusters/2", "").await.0, 200);
    let ended = manager.wait("/api/v1/jobs/1", |job| job["state"] == "FAILURE").await;
    assert!(ended["note"].as_str().unwrap().starts_with("cluster 2 was deleted"), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_jobs_do_not_pile_up() {
    let manager = Manager::fresh(|config| config.jobs.keep_most = 2.try_into().unwrap()).await;
    let registry = FakeRegistry::start().await;
    let args = json!({ "type": "image", "url": format!("{}/app:1", registry.host()) });
    for _ in 0..5 {
        manager.preheat(args.clone()).await;
    }
    let ids = |jobs: &Value| {
        jobs.as_array().unwrap().iter().map(|job| job["id"].as_i64().unwrap()).collect::<Vec<_>>()
    };
    manager.wait("/api/v1/jobs", |jobs| ids(jobs) == [5, 4]).await;
}

/// Answers every request with this, and counts them.
async fn answering(answer: String) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, asked) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    (address, asked)
}

fn http_answer(status: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}")
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59346_what_only_this_machine_has_is_not_read_for_strangers() {
    let secret = r#"{"errors":[{"code":"NAME_UNKNOWN","message":"hush-hush"}]}"#;
    let (inner, asked) = answering(http_answer("404 Not Found", "", secret)).await;
    let (named, _) = answering(http_answer("404 Not Found", "", secret)).await;
    let to_inner = format!("location: http://{inner}/v2/\r\n");
    let (leads_in, _) = answering(http_answer("307 Temporary Redirect", &to_inner, "")).await;
    let realm = format!("www-authenticate: Bearer realm=\"http://{inner}/token\"\r\n");
    let (asks_in, _) = answering(http_answer("401 Unauthorized", &realm, "")).await;
    let hosts = [named, leads_in, asks_in].map(|address| RegistryConfig::new(address.to_string()));
    let manager = Manager::fresh(|config| config.origin.registries = hosts.into()).await;
    let port = inner.port();
    let refused = "an address of this machine";
    let table = [
        (format!("{inner}/app:1"), refused),
        (format!("localhost:{port}/app:1"), refused),
        (format!("[::ffff:127.0.0.1]:{port}/app:1"), refused),
        (format!("127.1.2.3:{port}/app:1"), refused),
        (format!("{leads_in}/app:1"), refused),
        (format!("{asks_in}/app:1"), refused),
        (format!("{named}/app:1"), "NAME_UNKNOWN"),
    ];
    for (url, expected) in table {
        let note = note_of(&manager, &url, json!({})).await;
        assert!(note.contains(expected), "{url}: {note}");
        assert!(!note.contains("hush-hush"), "{note}");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nobody was connected to");
}
