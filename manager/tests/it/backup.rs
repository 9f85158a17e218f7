//! The database is put back as it was.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use d7y_origin::testing::FakeRegistry;
use d7y_proto::manager::Kind;
use serde_json::json;

use crate::manager::Manager;
use crate::members::Member;

#[tokio::test(flavor = "multi_thread")]
async fn an_older_database_learns_who_lives_and_takes_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let manager = Manager::start(directory.path()).await;
    let old = Member::join(manager.running.grpc, Kind::Seed, "old", "").await.unwrap();
    manager.stop().await;
    drop(old);
    let backup = fs::read(at("manager.db")).unwrap();

    let manager = Manager::start(directory.path()).await;
    let registry = FakeRegistry::start().await;
    let args = json!({ "type": "image", "url": format!("{}/app:1", registry.host()) });
    manager.preheat(args.clone()).await;
    manager.post("/api/v1/clusters", &json!({ "name": "new" })).await;
    let seed = Member::join(manager.running.grpc, Kind::Seed, "new", "").await.unwrap();
    manager.stop().await;
    wait_until_closed(&at("manager.db")).await;
    fs::write(at("manager.db"), &backup).unwrap();
    // What was written since lies in files of its own (sqlite.org/wal.html).
    for written in ["manager.db-wal", "manager.db-shm"] {
        fs::remove_file(at(written)).unwrap_or_default();
    }
    let manager = Manager::start(directory.path()).await;
    drop(seed);
    assert_eq!(manager.get("/api/v1/jobs").await, json!([]), "as it was");
    let _seed = Member::join(manager.running.grpc, Kind::Seed, "new", "").await.unwrap();
    manager.wait("/api/v1/seed-peers", |seeds| seeds[0]["host_name"] == "new" && seeds[1].is_null()).await;
    let path = manager.preheat(args).await;
    manager.wait(&path, |job| job["state"] == "FAILURE" && job["note"] != "").await;
}

/// A process that has ended has closed its files; this one goes on, and SQLite writes to the last.
async fn wait_until_closed(path: &Path) {
    let is_open = || {
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
        open.filter_map(|entry| fs::read_link(entry.path()).ok()).any(|file| file == path)
    };
    let began = Instant::now();
    while is_open() {
        assert!(began.elapsed() < Duration::from_secs(20), "somebody keeps it open");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
