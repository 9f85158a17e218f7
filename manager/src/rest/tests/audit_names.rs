use d7y_manager_db::entity::audit;

use super::*;

/// The actor, action, target and status of a record.
fn line(record: &Value) -> String {
    let [actor, action, target] =
        ["actor", "action", "target"].map(|key| record[key].as_str().unwrap_or("-"));
    format!("{actor} | {action} | {target} | {}", record["status"])
}

#[tokio::test]
async fn audit_names_the_target_of_done_failed_and_refused_requests() {
    let (api, root) = Api::with_root().await;
    let guest = api.token(2, &[]).await;
    let job = |url: &str| json!({ "type": "preheat", "args": { "url": url } });
    let removal = json!({ "type": "delete_task", "args": { "url": "app:1" } });
    let ann = json!({ "name": "ann", "role": "guest" });
    for (by, request, body, expected) in [
        (&root, "POST users", ann.clone(), "root | Create a user | ann | 200"),
        (&root, "POST users", ann.clone(), "root | Create a user | ann | 409"),
        (&guest, "POST users", ann, "guest | Create a user | ann | 403"),
        (&guest, "DELETE users/3", json!({}), "guest | Delete a user | ann | 403"),
        (&guest, "GET users/3", json!({}), "guest | Show a user | ann | 403"),
        (&root, "PATCH users/3", json!({ "role": "king" }), "root | Change a user | ann | 422"),
        (&root, "DELETE users/3", json!({}), "root | Delete a user | ann | 200"),
        (&root, "DELETE users/3", json!({}), "root | Delete a user | #3 | 404"),
        (&guest, "DELETE hosts/node-1", json!({}), "guest | Revoke a host | node-1 | 403"),
        (&root, "POST jobs", job("r.example/a:1"), "root | Start a preheat | r.example/a:1 | 200"),
        (&guest, "DELETE jobs/1", json!({}), "guest | Cancel a job | r.example/a:1 (root) | 403"),
        (
            &guest,
            "POST jobs",
            job("https://r.example/a?sig=x"),
            "guest | Start a preheat | https://r.example/a | 403",
        ),
        (&guest, "POST jobs", job("https://me:x@r.example/a"), "guest | Start a preheat | - | 403"),
        (&guest, "POST jobs", job("hf://a/b@v1"), "guest | Start a preheat | hf://a/b@v1 | 403"),
        (&root, "POST jobs", removal.clone(), "root | Start a removal | app:1 | 200"),
        (&guest, "POST jobs", removal, "guest | Start a removal | app:1 | 403"),
        (&guest, "POST jobs", json!({}), "guest | Start a preheat, or a removal | - | 403"),
        (&root, "DELETE personal-access-tokens/2", json!({}), "root | Revoke a token | test (guest) | 200"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        api.ask(method.parse().unwrap(), &format!("/api/v1/{path}"), Some(by), &body).await;
        assert_eq!(line(&api.get("audits", &root).await[0]), expected);
    }
    let found = api.get("audits?search=ann&status=403", &root).await;
    assert_eq!(found.as_array().unwrap().len(), 3, "the user is deleted: {found}");
}

#[tokio::test]
async fn audit_names_clusters_also_after_their_deletion() {
    let api = Api::with_two_clusters().await;
    let root = api.token(1, &[]).await;
    for clusters in [json!([2]), json!(null)] {
        api.expect(200, "PATCH users/2", &root, json!({ "clusters": clusters })).await;
    }
    api.expect(200, "DELETE clusters/2", &root, Value::Null).await;
    let records = api.get("audits?search=theirs&method=PATCH", &root).await;
    assert_eq!(line(&records[0]), "root | Change a user | guest | 200");
    let change = |record: &Value| json!([record["before"]["clusters"], record["after"]["clusters"]]);
    assert_eq!(change(&records[0]), json!([["theirs"], "all clusters"]));
    assert_eq!(change(&records[1]), json!(["all clusters", ["theirs"]]));
}

#[tokio::test]
async fn audit_names_the_records_of_earlier_releases() {
    let (api, root) = Api::with_root().await;
    let widened = r#"{"before":{"name":"ann","clusters":[1,9]},"after":{"name":"ann","clusters":null}}"#;
    for (method, path, change, expected) in [
        ("DELETE", "/api/v1/roles/7", "", "old | Delete a role | #7 | 200"),
        ("POST", "login", "", "old | Sign in | - | 200"),
        ("PUT", "/gone", "", "old | PUT /gone | - | 200"),
        ("PATCH", "/api/v1/users/3", widened, "old | Change a user | ann | 200"),
    ] {
        let [actor, method, path, change] = ["old", method, path, change].map(str::to_owned);
        let created_at = Timestamp::now().0;
        let row = audit::Model { created_at, actor, method, path, change, status: 200, ..Default::default() };
        api.manager.db.add_audit(row, Duration::from_secs(3600)).await.unwrap();
        assert_eq!(line(&api.get("audits", &root).await[0]), expected);
    }
    let record = &api.get("audits/export?after=3", &root).await[0];
    assert_eq!(record["before"]["clusters"], json!(["default", 9]));
    assert_eq!(record["after"]["clusters"], "all clusters");
}

#[tokio::test]
async fn audit_has_the_reason_of_a_refusal_without_secrets() {
    let (api, root) = Api::with_root().await;
    let job = |url: &str| json!({ "type": "preheat", "args": { "url": url } });
    let login = json!({ "registry": "r.example", "username": "me", "password": ["hunter2"] });
    let masked = r#""***" is not the name of an image"#;
    for (status, request, body, reason) in [
        (422, "POST registry-credentials", login, "password must be text"),
        (400, "POST jobs", job(&format!("me:{}@r.example/a", "hunter2".repeat(20))), masked),
        (400, "POST jobs", job(r#"me:hunter2"hunter2@r.example/a"#), masked),
    ] {
        api.expect(status, request, &root, body).await;
        let record = &api.get("audits", &root).await[0];
        assert!(record["after"]["error"].as_str().unwrap().contains(reason), "{record}");
        assert!(!record.to_string().contains("hunter2"), "{record}");
    }
}
