//! Unknown keys and malformed values in bodies, paths and queries.

use super::*;

const TOKENS: &str = "POST personal-access-tokens";
const SECRET: &str = "hunter2";

#[tokio::test]
async fn a_token_request_with_a_wrong_key_or_value_creates_nothing() {
    let (api, root) = Api::with_root().await;
    let misspelt = json!({ "name": "ci", "scope": ["jobs"], "expires_at": "2099-01-31T12:00:00Z" });
    let refused = api.expect(422, TOKENS, &root, misspelt).await;
    let (named, known) = refused["message"].as_str().unwrap().split_once(';').unwrap();
    assert!(
        named.contains("scope") && named.contains("expires_at") && known.contains("expired_at"),
        "{refused}"
    );
    for (status, field, body) in [
        (400, "name", json!({ "name": "  " })),
        (400, "expired_at", json!({ "name": "ci", "expired_at": "2020-01-31T12:00:00Z" })),
        (403, "user_id", json!({ "name": "ci", "user_id": 2 })),
    ] {
        assert_eq!(api.expect(status, TOKENS, &root, body).await["field"], field);
    }
    assert_eq!(api.get("personal-access-tokens?name=ci", &root).await, json!([]));
}

#[tokio::test]
async fn dragonflys_clients_create_tokens_and_clusters_and_list_jobs() {
    let (api, root) = Api::with_root().await;
    let token = json!({ "name": "ci", "bio": "", "scopes": ["job"], "expired_at": "2099-01-31T12:00:00.000Z", "user_id": 1 });
    assert_eq!(api.expect(200, TOKENS, &root, token).await["scopes"], json!(["jobs"]));
    let cluster = json!({
        "name": "east", "bio": "", "is_default": false,
        "scopes": { "idc": "", "location": "", "cidrs": [], "hostnames": [] },
        "scheduler_cluster_config": { "candidate_parent_limit": 4, "filter_parent_limit": 15 },
        "seed_peer_cluster_config": { "load_limit": 300 },
        "peer_cluster_config": { "load_limit": 50 },
    });
    api.expect(200, "POST clusters", &root, cluster).await;
    api.get("/oapi/v1/jobs?type=preheat&state=PENDING&page=1&per_page=10&_=123", &root).await;
}

#[tokio::test]
async fn every_body_but_a_webhooks_refuses_an_unknown_key_by_name() {
    let (api, root) = Api::with_root().await;
    api.expect(200, "POST applications", &root, json!({ "name": "a" })).await;
    for route in routes().operations() {
        let operation = &openapi()["paths"][&route.path][route.method.as_str().to_lowercase()];
        if operation.get("requestBody").is_none() || route.name == "oapi.pushed" {
            continue;
        }
        let body = json!({ "misspelt": SECRET });
        let request = format!("{} {}", route.method, route.path.replace("{id}", "1").replace("{name}", "a"));
        let refused = api.expect(422, &request, &root, body).await.to_string();
        assert!(refused.contains("misspelt") && !refused.contains(SECRET), "{request}: {refused}");
    }
}

#[tokio::test]
async fn a_nested_unknown_key_is_refused_and_all_keys_of_the_cli_are_accepted() {
    let (api, root) = jobs::site(1).await;
    let version = d7y_types::FileVersion { bytes: Some(1), entity_tag: "a".into(), ..Default::default() };
    let file = d7y_types::FileRef::new("https://files.example/a".to_owned(), version);
    let pod = json!({ "tolerations": [{ "key": "gpu", "tolerationSeconds": 5 }], "requests": { "cpu": 1 } });
    let args = json!({ "type": "file", "url": "a", "files": [file], "pod": pod });
    let job = json!({ "type": "preheat", "args": args, "request": { "id": "a", "jobs": 1, "number": 1 } });
    for parent in ["request", "args.pod", "args.files.0", "args.files.0.version"] {
        let mut job = job.clone();
        job.pointer_mut(&format!("/{}", parent.replace('.', "/"))).unwrap()["misspelt"] = json!(1);
        assert_eq!(api.expect(422, "POST jobs", &root, job).await["field"], format!("{parent}.misspelt"));
    }
    let nodes = json!({ "workloads": [{ "pod": { "request": {} } }] });
    assert_eq!(api.expect(422, "POST preheat-nodes", &root, nodes).await["field"], "workloads.0.pod.request");
    api.expect(200, "POST jobs", &root, job).await;
}

#[tokio::test]
async fn a_malformed_value_gets_a_plain_sentence_with_its_field() {
    let (api, root) = Api::with_root().await;
    let job = |key: &str, value: Value| json!({ "type": "preheat", "args": { "url": "app", key: value } });
    let user = |key: &str, value: Value| json!({ "name": "ann", "role": "guest", key: value });
    for (request, body, field, problem) in [
        ("POST users", json!({ "name": "ann" }), "role", "is required"),
        ("POST users", user("password", json!([SECRET])), "password", "must be text"),
        ("POST users", user("clusters", json!(SECRET)), "clusters", "must be a list"),
        ("POST users", user("clusters", json!([1, SECRET])), "clusters.1", "must be a whole number"),
        ("PATCH users/2", json!({ "state": SECRET }), "state", "must be one of enable, disable"),
        ("PATCH clusters/1", json!({ "preheats": SECRET }), "preheats", "must be true or false"),
        ("PATCH clusters/1", json!({ "scopes": [] }), "scopes", "must be an object with named fields"),
        ("POST jobs", job("timeout", Value::Null), "args.timeout", "must be a whole number of at least 0"),
        (
            "POST jobs",
            job("count", json!(1_u64 << 40)),
            "args.count",
            "must be a whole number of at most 4294967295",
        ),
        ("GET users/NaN", Value::Null, "id", "in the address must be a whole number"),
        ("GET live/peers?cluster=NaN", Value::Null, "cluster", "must be a whole number"),
        ("GET users?page=-1", Value::Null, "page", "must be a whole number of at least 0"),
        ("GET cluster-scores?ip=hunter2", Value::Null, "ip", "must be an IP address"),
        ("GET images", Value::Null, "name", "is required"),
    ] {
        let status = if request.starts_with("GET") { 400 } else { 422 };
        let refused = api.expect(status, request, &root, body).await;
        assert_eq!(
            [&refused["field"], &refused["message"]],
            [&json!(field), &json!(format!("{field} {problem}"))]
        );
    }
    let budget =
        json!({ "scheduler_cluster_config": { "originBudgets": [{ "host": "a", "connections": SECRET }] } });
    api.refuses("connections must be a whole number", "PATCH clusters/1", &root, budget).await;
    let request = Request::post("/api/v1/users").header(header::AUTHORIZATION, &root);
    assert_eq!(
        api.exchange(request, "{\"name\": hunter2").await.1["message"],
        "the request body is not valid JSON"
    );
}

#[tokio::test]
async fn a_change_with_an_unknown_query_parameter_is_refused_before_anything_is_done() {
    let (api, root) = Api::with_root().await;
    for (request, field) in [
        ("DELETE users/2?dry_run=true", "dry_run"),
        ("DELETE users/2?_dry_run=true", "_dry_run"),
        ("POST applications?clusters=east", "clusters"),
    ] {
        assert_eq!(api.expect(400, request, &root, Value::Null).await["field"], field);
    }
    api.get("users/2?_=123", &root).await;
    api.get("/healthy?probe=1", &root).await;
}
