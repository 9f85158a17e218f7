use super::*;

/// The whole list: a new route stands here with its permission, or this test fails.
const ROUTES: &[&str] = &[
    // of clusters
    "GET /api/v1/clusters: read clusters",
    "POST /api/v1/clusters: write clusters",
    "GET /api/v1/clusters/{id}: read clusters",
    "PATCH /api/v1/clusters/{id}: write clusters",
    "DELETE /api/v1/clusters/{id}: write clusters",
    "GET /api/v1/cluster-keys: read clusters",
    "GET /api/v1/cluster-scores: read clusters",
    "GET /api/v1/applications: read clusters",
    "POST /api/v1/applications: write clusters",
    "GET /api/v1/applications/{name}: read clusters",
    "PATCH /api/v1/applications/{name}: write clusters",
    "DELETE /api/v1/applications/{name}: write clusters",
    "GET /api/v1/schedulers: read schedulers",
    "GET /api/v1/seed-peers: read seed-peers",
    "GET /api/v1/peers: read peers",
    "GET /api/v1/peers/offline: read peers",
    "DELETE /api/v1/peers/offline/{name}: write hosts",
    "GET /api/v1/registry-credentials: read registry-credentials",
    "POST /api/v1/registry-credentials: write registry-credentials",
    "DELETE /api/v1/registry-credentials/{id}: write registry-credentials",
    // of jobs
    "GET /api/v1/jobs: read jobs",
    "POST /api/v1/jobs: write jobs",
    "GET /api/v1/jobs/{id}: read jobs",
    "DELETE /api/v1/jobs/{id}: write jobs",
    "POST /api/v1/jobs/{id}/retry: write jobs",
    "GET /api/v1/preheated: read jobs",
    "GET /api/v1/preheat-settings: read jobs",
    "POST /api/v1/preheat-nodes: read jobs",
    "GET /api/v1/schedules: read jobs",
    "POST /api/v1/schedules: write jobs",
    "GET /api/v1/schedules/{id}: read jobs",
    "PATCH /api/v1/schedules/{id}: write jobs",
    "DELETE /api/v1/schedules/{id}: write jobs",
    "POST /oapi/v1/pushes: write jobs",
    // of people
    "GET /api/v1/users: read users",
    "POST /api/v1/users: write users",
    "GET /api/v1/users/{id}: read users",
    "PATCH /api/v1/users/{id}: write users",
    "DELETE /api/v1/users/{id}: write users",
    "GET /api/v1/users/{id}/sessions: read users",
    "POST /api/v1/users/{id}/reset_password: keep own users",
    "GET /api/v1/user: keep own users",
    "GET /api/v1/personal-access-tokens: read personal-access-tokens",
    "POST /api/v1/personal-access-tokens: keep own personal-access-tokens",
    "DELETE /api/v1/personal-access-tokens/{id}: keep own personal-access-tokens",
    "GET /api/v1/user/personal-access-tokens: keep own personal-access-tokens",
    "POST /api/v1/sessions: open",
    "GET /api/v1/sessions: keep own users",
    "DELETE /api/v1/sessions/{id}: keep own users",
    "GET /api/v1/audits: read audits",
    "GET /api/v1/audits/export: read audits",
    // of signing in
    "GET /api/v1/roles: read roles",
    "POST /api/v1/roles: write roles",
    "GET /api/v1/roles/{id}: read roles",
    "PATCH /api/v1/roles/{id}: write roles",
    "DELETE /api/v1/roles/{id}: write roles",
    "GET /api/v1/oidc-providers: read oidc-providers",
    "POST /api/v1/oidc-providers: write oidc-providers",
    "GET /api/v1/oidc-providers/{id}: read oidc-providers",
    "PATCH /api/v1/oidc-providers/{id}: write oidc-providers",
    "DELETE /api/v1/oidc-providers/{id}: write oidc-providers",
    "GET /api/v1/sign-in: open",
    "POST /api/v1/sign-in/begin: open",
    "POST /api/v1/sign-in/finish: open",
    // of what goes on
    "GET /api/v1/images: write jobs",
    "GET /api/v1/live/overview: read peers",
    "GET /api/v1/live/throughput: read peers",
    "GET /api/v1/live/peers: read peers",
    "GET /api/v1/live/peers/{id}/{name}: read tasks",
    "GET /api/v1/live/holders: read tasks",
    "GET /api/v1/live/events: keep own users",
    "GET /api/v1/hosts: read hosts",
    "DELETE /api/v1/hosts/{name}: write hosts",
    "GET /api/v1/join-tokens: read hosts",
    "POST /api/v1/join-tokens: write hosts",
    "DELETE /api/v1/join-tokens/{id}: write hosts",
    "GET /api/v1/support/settings: read support",
    "GET /api/v1/support/bundle: read support",
    // for programs
    "GET /healthy: open",
    "GET /api/v1/openapi.json: open",
    "GET /oapi/v1/clusters: read clusters",
    "GET /oapi/v1/clusters/{id}: read clusters",
    "GET /oapi/v1/jobs: read jobs",
    "POST /oapi/v1/jobs: write jobs",
    "GET /oapi/v1/jobs/{id}: read jobs",
    "GET /_ping: open",
    "POST /preheats: write jobs",
    "GET /preheats/{id}: read jobs",
    // for browsers
    "GET /: open",
    "GET /console: open",
    "GET /console/: open",
    "GET /console/{*page}: open",
    "GET /console/assets/{id}: open",
];

#[tokio::test]
async fn cve_2025_59345_cve_2026_24124_every_route_has_its_permission_and_refuses_all_others() {
    let api = Api::new().await;
    let routes = routes();
    let listed: Vec<_> =
        routes.table().iter().map(|(method, path, need)| format!("{method} {path}: {need}")).collect();
    assert_eq!(listed, ROUTES);
    let root = api.token(1, &[]).await;
    let guest = api.token(2, &[]).await;
    let elsewhere = api.token(1, &["schedulers"]).await;
    let looker = api.token(1, &["jobs:read", "users:read"]).await;
    let custom = api.of_role("ops", &["jobs", "users:read"]).await;
    let tenant = api.tenant(&[1]).await;
    let forged = format!("Bearer d7y_{}", "0".repeat(64));
    for (method, path, need) in &routes.table() {
        let path = path.replace("{id}", "999");
        let status = async |login: Option<&str>| api.ask(method.clone(), &path, login, &json!({})).await.0;
        let let_in = |status: StatusCode| !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        if *need == Open {
            assert!(let_in(status(None).await), "{path}");
            continue;
        }
        for nobody in [None, Some(forged.as_str()), Some("Bearer"), Some("Digest x"), Some("Basic cm9vdDp4")]
        {
            let refused = status(nobody).await;
            let throttled = refused == StatusCode::TOO_MANY_REQUESTS && nobody == Some("Basic cm9vdDp4");
            assert!(
                refused == StatusCode::UNAUTHORIZED || throttled,
                "{method} {path} as {nobody:?}: {refused}"
            );
        }
        let may_guest =
            matches!(need, Read(Clusters | Schedulers | SeedPeers | Peers | Jobs | Tasks) | Own(_));
        // 422: the route's own checks come after the door.
        assert_eq!(let_in(status(Some(&guest)).await), may_guest, "{method} {path} as guest");
        let in_scope = matches!(need, Read(Schedulers));
        assert_eq!(let_in(status(Some(&elsewhere)).await), in_scope, "{method} {path} out of scope");
        let may_look = matches!(need, Read(Jobs | Users));
        assert_eq!(let_in(status(Some(&looker)).await), may_look, "{method} {path} read-only");
        let may_custom = matches!(need, Read(Jobs | Users) | Write(Jobs) | Own(_));
        assert_eq!(let_in(status(Some(&custom)).await), may_custom, "{method} {path} as ops");
        let may_tenant = may_guest || matches!(need, Write(Clusters | Jobs));
        assert_eq!(let_in(status(Some(&tenant)).await), may_tenant, "{method} {path} as a tenant");
        assert!(let_in(status(Some(&root)).await), "{method} {path} as root");
    }
    let unknown = api.ask(Method::GET, "/api/v1/secrets", Some(&root), &Value::Null).await;
    assert_eq!(unknown.0, StatusCode::NOT_FOUND);
    let method = api.ask(Method::DELETE, "/api/v1/jobs", None, &Value::Null).await;
    assert_eq!(method.0, StatusCode::METHOD_NOT_ALLOWED);
}
