//! `d7y-manager --copy-from-sqlite`, with a real PostgreSQL.

use std::path::Path;

use d7y_chassis::Secret;
use d7y_databases::{Dbms, Server, execute};
use d7y_origin::testing::FakeRegistry;
use d7y_proto::manager::Kind;
use serde_json::{Value, json};

use crate::manager::{Client, Manager};
use crate::members::Member;
use crate::process::{manager, text};

/// More audit records than one statement copies.
const MANY_AUDITS: &str = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1200) \
    INSERT INTO audit (created_at, actor, credential, address, method, path, status, change) \
    SELECT unixepoch() * 1000, 'many', '', '', 'POST', '/' || n, 200, '' FROM numbers";

fn copy(directory: &Path, url: &str) -> Result<String, String> {
    let output =
        manager(directory, &["--copy-from-sqlite", "--set", &format!("database.url={url}")]).output();
    let output = output.unwrap();
    if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
}

async fn lists(client: &Client) -> Vec<Value> {
    let mut lists = Vec::new();
    for list in ["clusters", "roles", "registry-credentials", "jobs"] {
        lists.push(client.get(&format!("/api/v1/{list}")).await);
    }
    lists
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_continues_on_postgresql_with_the_rows_of_sqlite() {
    let Some(server) = Server::for_test(Dbms::Postgres) else { return };
    let (directory, url) = (tempfile::tempdir().unwrap(), server.url());
    let directory = directory.path();
    assert!(copy(directory, &url).unwrap_err().contains("there is no SQLite database"));

    let (old, registry) = (Manager::start(directory).await, FakeRegistry::start().await);
    let client = Client::log_in(old.running.rest).await;
    let _seed = Member::join(old.running.grpc, Kind::Seed, "seed", "").await.unwrap();
    client.post("/api/v1/roles", &json!({ "name": "ops", "permissions": ["jobs"] })).await;
    let login = json!({ "registry": "registry.example", "username": "robot", "password": "hunter2" });
    client.post("/api/v1/registry-credentials", &login).await;
    let deleted =
        client.post("/api/v1/clusters", &json!({ "name": "deleted" })).await["id"].as_i64().unwrap();
    assert_eq!(client.ask("DELETE", &format!("/api/v1/clusters/{deleted}"), "").await.0 / 100, 2);
    let args = json!({ "type": "image", "url": format!("{}/app:1", registry.host()) });
    client.wait(&client.preheat(args).await, |job| job["state"] == "FAILURE").await;
    let file = format!("sqlite://{}", directory.join("manager.db").display());
    execute(&file, MANY_AUDITS).await.unwrap();
    let before = lists(&client).await;

    assert!(copy(directory, "mysql://localhost/d7y").unwrap_err().contains("to a PostgreSQL database"));
    // The failure comes after all rows were written.
    execute(&file, "CREATE TABLE later (id integer)").await.unwrap();
    assert!(copy(directory, &url).unwrap_err().contains("cannot copy the table later"));
    execute(&file, "DROP TABLE later").await.unwrap();
    let said = copy(directory, &url).unwrap();
    assert!(said.contains("Copied 12") && said.contains("still running"), "{said}");
    assert!(copy(directory, &url).unwrap_err().contains("has already used"));
    old.stop().await;

    let new = Manager::start_with(directory, |config| config.database.url = Secret::new(&url)).await;
    let client = client.at(new.running.rest);
    assert_eq!(lists(&client).await, before, "read with a token that SQLite stored");
    let all_audits =
        "DO $$ BEGIN ASSERT (SELECT count(DISTINCT path) FROM audit WHERE actor = 'many') = 1200; END $$";
    execute(&url, all_audits).await.unwrap();
    let next = client.post("/api/v1/clusters", &json!({ "name": "next" })).await;
    assert_eq!(next["id"], deleted + 1, "no id is used twice");
}
