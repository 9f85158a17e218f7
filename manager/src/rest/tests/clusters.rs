use d7y_manager_db::{ClusterChange, DbError, Kind, NewMember};

use super::*;

const CLUSTERS: &str = "/api/v1/clusters";

/// Clusters 2, 3 and 4.
async fn with_scopes() -> (Api, String) {
    let (api, root) = Api::with_root().await;
    for (name, scopes) in [
        ("east", json!({ "cidrs": ["10.1.0.0/16", "fd00::/8"], "idc": "e1|e2", "location": "eu|de|fra" })),
        ("gpu", json!({ "hostnames": ["^gpu-\\d+$"], "location": "eu|de|ber|a|b|c" })),
        ("twin", json!({ "hostnames": ["^gpu-"] })),
    ] {
        api.expect(200, "POST clusters", &root, json!({ "name": name, "scopes": scopes })).await;
    }
    (api, root)
}

async fn register(api: &Api, kind: Kind, cluster_id: i64) -> d7y_manager_db::entity::member::Model {
    let (name, address) = (format!("member-{cluster_id}"), "10.0.0.1:8002".to_owned());
    let member = NewMember { kind, cluster_id, name, address, version: String::new() };
    api.manager.db.register(member, Timestamp::now(), api.manager.clock.steady()).await.unwrap()
}

fn each(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[tokio::test]
async fn a_node_fits_the_cluster_with_the_highest_sum() {
    let (api, root) = with_scopes().await;
    for (node, cluster, sum) in [
        ("", "default", 0.01),
        ("ip=10.2.0.1&hostname=web&idc=e&location=us|de", "default", 0.01),
        ("ip=10.1.2.3", "east", 0.3),
        ("ip=::ffff:10.1.2.3", "east", 0.3),
        ("ip=fd00::1&idc=E2&location=eu|de|fra", "east", 0.634),
        ("location=eu|fr|fra", "east", 0.028),
        ("location=eu|de|ber|a|b|c", "gpu", 0.14),
        ("hostname=gpu-7&idc=e1", "gpu", 0.3),
        ("hostname=gpu-x", "twin", 0.3),
    ] {
        let fits = api.get(&format!("cluster-scores?{}", node.replace('|', "%7C")), &root).await;
        assert_eq!((&fits[0]["cluster"], &fits[0]["sum"]), (&json!(cluster), &json!(sum)), "{node}");
        assert_eq!(each(&fits, "chosen"), json!([true, false, false, false]));
    }
    for (scopes, part) in [
        (json!({ "cidrs": ["10.1.0.0"] }), "not a network such as"),
        (json!({ "hostnames": ["("] }), "scopes.hostnames"),
        (json!({ "hostnames": ["(\\w{100}){100}"] }), "size limit"),
        (json!({ "idc": "a".repeat(20_000) }), "16 KiB"),
    ] {
        api.refuses(part, "PATCH clusters/2", &root, json!({ "scopes": scopes })).await;
    }
}

#[tokio::test]
async fn lists_are_filtered_searched_and_sorted() {
    let (api, root) = with_scopes().await;
    for (query, names) in [
        ("sort=-name", json!(["twin", "gpu", "east", "default"])),
        ("is_default=false&sort=-id&per_page=2&page=2", json!(["east"])),
        ("search=T", json!(["default", "east", "twin"])),
        ("name=gpu&id=3", json!(["gpu"])),
        ("name=gp", json!([])),
    ] {
        assert_eq!(each(&api.get(&format!("{CLUSTERS}?{query}"), &root).await, "name"), names, "{query}");
    }
    // The same where the database does it.
    for (query, ids) in [
        ("", json!([3, 2, 1])),
        ("sort=id&actor=root&status=200", json!([1, 2, 3])),
        ("search=TWIN", json!([3])),
        ("search=tw_n", json!([])),
        ("search=%25", json!([])),
        ("status=403", json!([])),
    ] {
        assert_eq!(each(&api.get(&format!("audits?{query}"), &root).await, "id"), ids, "{query}");
    }
    for (query, part) in [("sort=scopes", "id, -id, name"), ("id=x", "whole number"), ("id=1&id=2", "twice")]
    {
        api.refuses(part, &format!("GET clusters?{query}"), &root, Value::Null).await;
    }
}

#[tokio::test]
async fn a_change_that_insists_on_a_version_loses_to_another_one() {
    let (api, root) = with_scopes().await;
    let request =
        |method| Request::builder().method(method).uri("/api/v1/clusters/2").header("authorization", &root);
    let first = api.exchange(request(Method::GET), "").await.0.headers["etag"].clone();
    let row = api.manager.db.cluster(2).await.unwrap();
    let (head, _) = api.exchange(request(Method::PATCH).header("if-match", &first), r#"{"bio": "a"}"#).await;
    assert_eq!(head.status, 200);
    for method in [Method::PATCH, Method::DELETE] {
        let late = api.exchange(request(method).header("if-match", &first), r#"{"bio": "b"}"#).await;
        assert_eq!(late.0.status, StatusCode::PRECONDITION_FAILED);
    }
    // Between the handler's look and its write.
    let late =
        api.manager.db.change_cluster(2, row.as_ref(), ClusterChange::default(), Timestamp::now()).await;
    assert!(matches!(late, Err(DbError::Changed)));
    let gone = api.exchange(request(Method::DELETE).header("if-match", &head.headers["etag"]), "").await;
    assert_eq!(gone.0.status, 200);
}

#[tokio::test]
async fn a_cluster_is_deleted_for_good_once_nobody_is_in_it() {
    let (api, root) = with_scopes().await;
    let delete =
        async |id: i64| api.ask(Method::DELETE, &format!("{CLUSTERS}/{id}"), Some(&root), &Value::Null).await;
    let seed = register(&api, Kind::Seed, 4).await;
    assert_eq!([delete(1).await.0, delete(4).await.0], [409; 2]);
    api.manager.db.silence(&seed).await.unwrap();
    assert_eq!([delete(4).await.0, delete(4).await.0], [200, 404]);
    let again = api.ask(Method::POST, CLUSTERS, Some(&root), &json!({ "name": "twin" })).await.1;
    assert_eq!(again["id"], 5, "the tenants of the last one are not its tenants");
}

#[tokio::test]
async fn for_a_tenant_other_clusters_are_not_there() {
    let (api, _) = with_scopes().await;
    let tenant = api.tenant(&[2]).await;
    for cluster in [2, 3] {
        register(&api, Kind::Seed, cluster).await;
        let scheduler = register(&api, Kind::Scheduler, cluster).await;
        let (name, role) = (scheduler.name.clone(), d7y_manager_db::PeerRole::Node);
        let peer = d7y_manager_db::SeenPeer { name, role, address: String::new() };
        api.manager.db.replace_peers(&scheduler, None, &[peer], Timestamp::now()).await.unwrap();
    }
    for (list, field, only) in [
        ("clusters", "name", "east"),
        ("cluster-scores", "cluster", "east"),
        ("schedulers", "host_name", "member-2"),
        ("seed-peers", "host_name", "member-2"),
        ("peers", "host_name", "member-2"),
    ] {
        assert_eq!(each(&api.get(list, &tenant).await, field), json!([only]), "{list}");
    }
    for (method, path, body, expected) in [
        (Method::PATCH, "/2", json!({ "preheats": false }), 200),
        (Method::PATCH, "/2", json!({ "scopes": { "cidrs": ["0.0.0.0/0"] } }), 403),
        (Method::DELETE, "/2", json!({}), 403),
        (Method::POST, "", json!({ "name": "more" }), 403),
        (Method::GET, "/3", json!({}), 404),
        (Method::PATCH, "/3", json!({}), 404),
        (Method::DELETE, "/3", json!({}), 404),
    ] {
        api.expect(expected, &format!("{method} clusters{path}"), &tenant, body).await;
    }
    assert_eq!(api.get("schedulers", &tenant).await[0]["features"], json!(["schedule"]));
}

#[tokio::test]
async fn a_cluster_is_set_key_by_key_and_faulty_values_change_nothing() {
    let api = Api::new().await;
    let (root, path) = (api.token(1, &[]).await, "/api/v1/clusters/1");
    let patch = async |body: Value| api.expect(200, "PATCH clusters/1", &root, body).await;
    let peers = |config: Value| json!({ "peer_cluster_config": config });
    patch(peers(json!({ "log.level": "debug", "store.limit": "50GiB" }))).await;
    for (body, part) in [
        (peers(json!({ "log.level": "warn", "store.limit": "50KiB" })), "at least 1MiB"),
        (peers(json!({ "store.directory": "/tmp" })), "cannot be set through the manager"),
        (
            json!({ "scheduler_cluster_config": { "store.limit": "1GiB" } }),
            "the supported keys are log.level",
        ),
    ] {
        api.refuses(part, "PATCH clusters/1", &root, body).await;
    }
    let kept = json!({ "log.level": "debug", "store.limit": "50GiB" });
    assert_eq!(api.get(path, &root).await["peer_cluster_config"], kept);
    patch(peers(json!({ "store.limit": null }))).await;
    patch(json!({ "bio": "ours", "scheduler_cluster_config": { "log.level": "warn" } })).await;
    let now = api.get(path, &root).await;
    assert_eq!(now["peer_cluster_config"], json!({ "log.level": "debug" }));
    assert_eq!(
        (&now["scheduler_cluster_config"]["log.level"], &now["bio"]),
        (&json!("warn"), &json!("ours"))
    );
    api.expect(404, "PATCH clusters/9", &root, json!({})).await;
}
