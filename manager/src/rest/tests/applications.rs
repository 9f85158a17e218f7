use super::*;

#[tokio::test]
async fn applications_are_the_entries_of_the_setting_that_peers_are_told() {
    let (api, root) = Api::with_root().await;
    let yaml = json!({ "peer_cluster_config": { "applications": "[{name: no, quota: 1GiB}]" } });
    api.expect(200, "PATCH clusters/1", &root, yaml).await;
    let create = |n: u8| api.expect(200, "POST applications", &root, json!({ "name": format!("a{n}") }));
    futures_util::future::join_all((0..16).map(create)).await;
    let all = api.get("applications?per_page=100", &root).await;
    assert_eq!(all.as_array().unwrap().len(), 17, "none is lost to another that came at the same time");

    let wanted = json!({ "priority": "high", "upload_rate": "2MiB" });
    let set = api.expect(200, "PATCH applications/no", &root, wanted).await;
    assert_eq!(api.get("applications/no?cluster=default", &root).await, set);
    for (status, request, body) in [
        (409, "POST applications", json!({ "name": "no" })),
        (400, "POST applications", json!({ "name": "" })),
        (422, "POST applications", json!({ "name": "b", "rates": "1MiB" })),
        (404, "POST applications?cluster=east", json!({ "name": "b" })),
        (400, "PATCH applications/no", json!({ "rate": "1KiB" })),
        (400, "PATCH applications/no", json!({ "quota": "much" })),
        (404, "DELETE applications/b", json!({})),
    ] {
        api.expect(status, request, &root, body).await;
    }
    for method in [Method::PATCH, Method::DELETE] {
        let request = Request::builder().method(method).uri("/api/v1/applications/no");
        let late =
            api.exchange(request.header("authorization", &root).header("if-match", "\"0\""), "{}").await;
        assert_eq!(late.0.status, StatusCode::PRECONDITION_FAILED);
    }
    for n in 0..16 {
        api.expect(200, &format!("DELETE applications/a{n}"), &root, json!({})).await;
    }
    let told = async || api.manager.db.cluster(1).await.unwrap().unwrap().peer_settings();
    assert_eq!(
        serde_json::from_str::<Value>(&told().await["applications"]).unwrap(),
        json!([{ "name": "no", "priority": "high", "rate": "0B", "uploadRate": "2MiB", "quota": "1GiB" }])
    );
    api.expect(200, "DELETE applications/no", &root, json!({})).await;
    assert!(told().await.is_empty());
}

#[tokio::test]
async fn a_tenant_has_the_applications_of_his_clusters() {
    let (api, root) = Api::with_root().await;
    api.expect(200, "POST clusters", &root, json!({ "name": "east" })).await;
    let (tenant, new) = (api.tenant(&[2]).await, json!({ "name": "a", "priority": "low" }));
    api.expect(200, "POST applications", &root, new.clone()).await;
    api.expect(404, "POST applications", &tenant, new.clone()).await;
    let own = api.expect(200, "POST applications?cluster=east", &tenant, new).await;
    assert_eq!((&own["cluster"], &own["priority"]), (&json!("east"), &json!("low")));
    assert_eq!(api.get("applications", &tenant).await, json!([own]));
    for method in ["GET", "PATCH", "DELETE"] {
        api.expect(404, &format!("{method} applications/a"), &tenant, json!({})).await;
    }
}
