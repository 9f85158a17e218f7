mod applications;
mod bundle;
mod clusters;
mod contract;
mod jobs;
mod joining;
mod offline;
mod outage;
mod people;
mod permissions;
mod sessions;
mod streams;
mod surveys;
mod tokens;
mod upgrade;

use std::time::Duration;

use axum::body::{Body, to_bytes};
use d7y_chassis::metrics::Health;
use d7y_chassis::{Secret, Spans};
use d7y_identity::Identity;
use d7y_manager_db::{Database, NewAccount, NewToken, Timestamp, UserRole, Vault};
use d7y_origin::{Origin, OriginConfig};
use http::{Method, Request, StatusCode, header};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tower::ServiceExt;

use super::*;
use crate::clock::Clock;
use crate::identity;
use crate::manager::Settings;
use crate::metrics::Metrics;

const PASSWORD: &str = "correct horse battery";

d7y_databases::also_on_servers!("rest::tests");

struct Api {
    manager: Arc<Manager>,
    _directory: tempfile::TempDir,
}

impl Api {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = d7y_manager_db::Location::File(directory.path().join("manager.db"));
        let location = d7y_databases::url_of_this_run().await.map_or(file, |url| url.parse().unwrap());
        let db = Database::at(&location).await.unwrap();
        let hash = identity::hash_password(Secret::new(PASSWORD)).await.unwrap();
        db.add_user("root", &hash, UserRole::Root, Timestamp::now()).await.unwrap();
        db.add_user("guest", "none", UserRole::Guest, Timestamp::now()).await.unwrap();
        db.default_cluster(Timestamp::now()).await.unwrap();
        let (interval, refresh) = (Duration::from_secs(5), Duration::from_secs(30));
        let settings = Settings {
            interval,
            refresh,
            keep_for: Duration::from_secs(3600),
            keep_most: 100,
            forget_after: Duration::from_secs(3600),
        };
        let manager = Manager {
            kubernetes: None,
            issuing: crate::issuing::Issuing::new(
                Duration::from_secs(3600),
                Identity::unencrypted("manager"),
                Clock::system(),
            ),
            clock: Clock::system(),
            identity: Identity::unencrypted("manager"),
            db,
            pulse: crate::pulse::Pulse::default(),
            vault: Vault::new(&"ab".repeat(32)).unwrap(),
            origin: Origin::new(OriginConfig::default()).unwrap(),
            hub_endpoint: String::new(),
            settings,
            metrics: Metrics::default(),
            health: Health::new(),
            logins: crate::auth::Logins::new(crate::LdapConfig::default()),
            spans: Spans::default(),
            survey: crate::survey::Survey::new(Identity::unencrypted("manager")),
            changes: crate::changes::Changes::default(),
            about: bundle::about(&crate::Config::default()),
            searcher: crate::searcher::Searcher::default(),
            new_job: Notify::new(),
            _lock: d7y_chassis::obstacle::lock(directory.path(), "directory").unwrap(),
        };
        Self { manager: Arc::new(manager), _directory: directory }
    }

    /// A token of a user: 1 is root, 2 is guest.
    async fn token(&self, user_id: i64, scopes: &[&str]) -> String {
        let token = identity::new_token();
        let new = NewToken {
            user_id,
            name: "test".into(),
            hash: identity::token_hash(token.expose()),
            prefix: String::new(),
            scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
            expires_at: None,
            made_with: None,
        };
        self.manager.db.add_token(new, Timestamp::now()).await.unwrap();
        format!("Bearer {}", token.expose())
    }

    /// A token of a new user who may do everything in these clusters.
    async fn tenant(&self, clusters: &[i64]) -> String {
        let name = format!("tenant-{}", rand::random::<u32>());
        let clusters = Some(clusters.to_vec());
        let new = NewAccount { name, password_hash: "none".into(), role: UserRole::Root, clusters };
        let user = self.manager.db.add_account(new, Timestamp::now()).await.unwrap();
        self.token(user.id, &[]).await
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        login: Option<&str>,
        body: &Value,
    ) -> (StatusCode, Value) {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(login) = login {
            request = request.header(header::AUTHORIZATION, login);
        }
        let (head, body) = self.exchange(request, &body.to_string()).await;
        (head.status, body)
    }

    async fn exchange(&self, request: http::request::Builder, body: &str) -> (http::response::Parts, Value) {
        let request = request.header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let (head, body) = router(self.manager.clone()).oneshot(request).await.unwrap().into_parts();
        let bytes = to_bytes(body, 1 << 20).await.unwrap();
        (head, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    async fn get(&self, path: &str, login: &str) -> Value {
        let (status, body) = self.ask(Method::GET, path, Some(login), &Value::Null).await;
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
        body
    }
}

#[tokio::test]
async fn a_token_is_shown_once_and_gives_no_more_than_its_maker_has() {
    let api = Api::new().await;
    let path = "/api/v1/personal-access-tokens";
    let root = format!("Basic {}", base64_of(&format!("root:{PASSWORD}")));
    let (status, made) = api
        .ask(
            Method::POST,
            path,
            Some(&root),
            &json!({ "name": "cli", "scopes": ["job", "personal-access-token"] }),
        )
        .await;
    assert_eq!(status, StatusCode::OK, "{made}");
    let token = format!("Bearer {}", made["token"].as_str().unwrap());
    assert_eq!(made["scopes"], json!(["jobs", "personal-access-tokens"]));
    api.get("/api/v1/jobs", &token).await;
    let listed = api.get(path, &token).await;
    assert!(listed[0].get("token").is_none() && listed[0].get("hash").is_none(), "{listed}");
    for (scopes, expected) in [
        (json!([]), StatusCode::FORBIDDEN),
        (json!(["clusters"]), StatusCode::FORBIDDEN),
        (json!(["jobs"]), StatusCode::OK),
    ] {
        let (status, _) =
            api.ask(Method::POST, path, Some(&token), &json!({ "name": "x", "scopes": scopes })).await;
        assert_eq!(status, expected, "{scopes}");
    }
    let bad = [
        json!({ "name": "" }),
        json!({ "name": "x", "scopes": ["everything"] }),
        json!({ "name": "x", "expired_at": "soon" }),
    ];
    for request in bad {
        assert_eq!(
            api.ask(Method::POST, path, Some(&root), &request).await.0,
            StatusCode::BAD_REQUEST,
            "{request}"
        );
    }
    let gone = format!("{path}/{}", made["id"]);
    assert_eq!(api.ask(Method::DELETE, &gone, Some(&root), &Value::Null).await.0, StatusCode::OK);
    assert_eq!(api.ask(Method::GET, path, Some(&token), &Value::Null).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn what_harbor_sends_becomes_a_job_without_its_token() {
    // The last is Harbor's default until it follows Dragonfly's rename.
    for (scope, means) in
        [("", "single_seed_peer"), ("all_peers", "all_peers"), ("single_peer", "single_seed_peer")]
    {
        harbor_asks(scope, means).await;
    }
}

async fn harbor_asks(scope: &str, means: &str) {
    let api = Api::new().await;
    let token = api.token(1, &["jobs"]).await;
    let request = json!({
        "type": "preheat",
        "args": {
            "type": "image",
            "url": "https://harbor.example/v2/team/app/manifests/1.2",
            "tag": "",
            "filtered_query_params": "",
            "headers": { "Authorization": "Bearer short-lived" },
            "scope": scope,
            "concurrent_count": 0,
            "timeout": 0,
        },
        "scheduler_cluster_ids": null,
    });
    let (status, made) = api.ask(Method::POST, "/oapi/v1/jobs", Some(&token), &request).await;
    assert_eq!(status, StatusCode::OK, "{made}");
    assert_eq!(made["state"], "PENDING");
    assert!(made["id"].is_i64() && made["created_at"].as_str().unwrap().ends_with('Z'), "{made}");
    let job = api.get(&format!("/oapi/v1/jobs/{}", made["id"]), &token).await;
    assert_eq!(job["args"]["url"], "harbor.example/team/app:1.2");
    assert_eq!(job["args"]["scope"], means);
    assert_eq!(job["result"]["job_states"][0]["results"][0]["scheduler_cluster_id"], 1);
    let row = api.manager.db.job(1).await.unwrap().unwrap();
    assert!(!format!("{row:?}{job}").contains("short-lived"));
    let login = api.manager.db.credential(&api.manager.vault, "harbor.example", 1).await.unwrap();
    assert_eq!(login.unwrap().expose_authorization(), Some("Bearer short-lived"));
}

/// Before 2.12, with what its driver sends and reads.
#[tokio::test]
async fn an_older_harbor_preheats_as_with_dragonfly_1() {
    let api = Api::new().await;
    let token = api.token(1, &["jobs"]).await;
    let request = json!({
        "type": "image",
        "url": "https://harbor.example/v2/team/app/manifests/1.2",
        "headers": { "Authorization": "Bearer short-lived" },
        "image": "team/app",
        "tag": "1.2",
    });
    let (status, made) = api.ask(Method::POST, "/preheats", Some(&token), &request).await;
    assert_eq!((status, &made), (StatusCode::OK, &json!({ "ID": "1" })));
    let login = api.manager.db.credential(&api.manager.vault, "harbor.example", 1).await.unwrap();
    assert_eq!(login.unwrap().expose_authorization(), Some("Bearer short-lived"));
    let job = api.get("/preheats/1", &token).await;
    assert!(job["status"] == "WAITING" && job["startTime"].is_string(), "{job}");
    assert!(job["finishTime"].is_null() && job["errorMsg"].is_null(), "{job}");
    let (status, _) = api.ask(Method::GET, "/preheats/2", Some(&token), &Value::Null).await;
    assert_eq!(status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn jobs_that_cannot_be_are_refused_with_a_sentence() {
    let api = Api::new().await;
    let token = api.token(1, &[]).await;
    let job = |kind: &str, args: Value, rest: Value| {
        let mut request = json!({ "type": kind, "args": args });
        request.as_object_mut().unwrap().extend(rest.as_object().cloned().unwrap_or_default());
        request
    };
    let table = [
        (job("gc", json!({ "url": "app" }), json!({})), "type must be preheat"),
        (job("preheat", json!({ "url": "APP" }), json!({})), "not the name of an image"),
        (job("preheat", json!({ "url": "app", "platform": "linux" }), json!({})), "not a platform"),
        (
            job("preheat", json!({ "url": "app", "platform": format!("a/{}", "b".repeat(99)) }), json!({})),
            "os/architecture",
        ),
        (job("preheat", json!({ "url": "app", "scope": "moon" }), json!({})), "not a scope"),
        (
            job("preheat", json!({ "url": "app", "scope": "all_peers", "percentage": 101 }), json!({})),
            "1% to 100%",
        ),
        (job("preheat", json!({ "url": "app", "username": "me" }), json!({})), "must be given together"),
        (job("preheat", json!({ "url": "app" }), json!({ "scheduler_cluster_ids": [9] })), "no cluster 9"),
        (job("preheat", json!({ "url": "app" }), json!({ "clusters": ["prod"] })), "no cluster \"prod\""),
    ];
    for (request, expected) in table {
        let (status, answer) = api.ask(Method::POST, "/api/v1/jobs", Some(&token), &request).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{request}");
        assert!(answer["message"].as_str().unwrap().contains(expected), "{answer}");
    }
}

#[tokio::test]
async fn cve_2026_49254_credentials_go_in_and_never_come_out() {
    let api = Api::new().await;
    let (root, path) = (api.token(1, &[]).await, "/api/v1/registry-credentials");
    let new = json!({ "registry": "Registry.example:5000", "username": "robot", "password": "hunter2" });
    assert_eq!(api.ask(Method::POST, path, Some(&root), &new).await.0, StatusCode::OK);
    let listed = api.get(path, &root).await;
    assert_eq!(listed[0]["registry"], "registry.example:5000");
    assert!(!listed.to_string().contains("robot") && !listed.to_string().contains("hunter2"));
    for registry in ["", "https://registry.example", "registry.example/app"] {
        let bad = json!({ "registry": registry, "username": "robot", "password": "x" });
        assert_eq!(
            api.ask(Method::POST, path, Some(&root), &bad).await.0,
            StatusCode::BAD_REQUEST,
            "{registry}"
        );
    }
    let one = format!("{path}/{}", listed[0]["id"]);
    assert_eq!(api.ask(Method::DELETE, &one, Some(&root), &Value::Null).await.0, StatusCode::OK);
    assert_eq!(api.ask(Method::DELETE, &one, Some(&root), &Value::Null).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn users_are_made_changed_and_shut_out() {
    let api = Api::new().await;
    let (root, path) = (api.token(1, &[]).await, "/api/v1/users");
    let ask = async |method: Method, path: &str, login: &str, body: Value| {
        api.ask(method, path, Some(login), &body).await
    };
    let (status, made) = ask(Method::POST, path, &root, json!({ "name": "ann", "role": "guest" })).await;
    assert_eq!(status, StatusCode::OK, "{made}");
    let (id, first) = (made["id"].as_i64().unwrap(), made["password"].as_str().unwrap().to_owned());
    let ann = |password: &str| format!("Basic {}", base64_of(&format!("ann:{password}")));
    assert!(!api.get(path, &root).await.to_string().contains(&first), "shown once");
    for (body, expected) in [
        (json!({ "name": "ann", "role": "guest", "password": "long enough" }), StatusCode::CONFLICT),
        (json!({ "name": "a b", "role": "guest" }), StatusCode::BAD_REQUEST),
        (json!({ "name": "bob", "role": "guest", "password": "short" }), StatusCode::BAD_REQUEST),
        (json!({ "name": "bob", "role": "king" }), StatusCode::UNPROCESSABLE_ENTITY),
    ] {
        assert_eq!(ask(Method::POST, path, &root, body.clone()).await.0, expected, "{body}");
    }

    let (own, others) = (format!("{path}/{id}/reset_password"), format!("{path}/1/reset_password"));
    let reset = |old: &str, new: &str| json!({ "old_password": old, "new_password": new });
    for (path, body, expected) in [
        (&others, reset(PASSWORD, "another one"), StatusCode::FORBIDDEN),
        (&own, reset("guessed it", "another one"), StatusCode::FORBIDDEN),
        (&own, reset(&first, "short"), StatusCode::BAD_REQUEST),
        (&own, reset(&first, "another one"), StatusCode::OK),
    ] {
        assert_eq!(ask(Method::POST, path, &ann(&first), body.clone()).await.0, expected, "{path} {body}");
    }
    let jobs = async |login: &str| ask(Method::GET, "/api/v1/jobs", login, Value::Null).await.0;
    assert_eq!(jobs(&ann(&first)).await, StatusCode::UNAUTHORIZED);
    assert_eq!(jobs(&ann("another one")).await, StatusCode::OK);

    let tokens = "/api/v1/personal-access-tokens";
    let (status, token) = ask(Method::POST, tokens, &ann("another one"), json!({ "name": "cli" })).await;
    assert_eq!(status, StatusCode::OK, "everybody has tokens of the own: {token}");
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    let roots = ask(Method::POST, tokens, &root, json!({ "name": "x" })).await.1;
    let foreign = format!("{tokens}/{}", roots["id"]);
    assert_eq!(ask(Method::DELETE, &foreign, &bearer, Value::Null).await.0, StatusCode::NOT_FOUND);
    let one = format!("{path}/{id}");
    assert_eq!(ask(Method::PATCH, &one, &root, json!({ "state": "disable" })).await.1["state"], "disable");
    for login in [&bearer, &ann("another one")] {
        assert_eq!(jobs(login).await, StatusCode::UNAUTHORIZED);
    }
    ask(Method::PATCH, &one, &root, json!({ "state": "enable", "role": "root" })).await;
    assert_eq!(ask(Method::GET, path, &bearer, Value::Null).await.0, StatusCode::OK, "root now");
    ask(Method::PATCH, &one, &root, json!({ "role": "guest" })).await;
    let (status, last) = ask(Method::PATCH, "/api/v1/users/1", &root, json!({ "state": "disable" })).await;
    assert_eq!(status, StatusCode::CONFLICT);
    assert!(last["message"].as_str().unwrap().contains("create another root user first"), "{last}");
}

#[tokio::test]
async fn nobody_gives_more_than_they_have() {
    let api = Api::new().await;
    let all_of_a_guest =
        ["clusters", "schedulers", "seed-peers", "peers", "jobs", "tasks", "users", "personal-access-tokens"];
    let some = &all_of_a_guest[1..];
    let make = |role: &str| (Method::POST, "/api/v1/users", json!({ "name": "new", "role": role }));
    let change = |id: i64, body: Value| {
        let path = if id == 1 { "/api/v1/users/1" } else { "/api/v1/users/2" };
        (Method::PATCH, path, body)
    };
    let table: [(&[&str], _, StatusCode); 11] = [
        (&["users"], make("root"), StatusCode::FORBIDDEN),
        (&["users"], make("guest"), StatusCode::FORBIDDEN),
        (some, make("guest"), StatusCode::FORBIDDEN),
        (&all_of_a_guest, make("root"), StatusCode::FORBIDDEN),
        (&all_of_a_guest, make("guest"), StatusCode::OK),
        (&all_of_a_guest, change(2, json!({ "role": "root" })), StatusCode::FORBIDDEN),
        (&["users"], change(2, json!({ "state": "enable" })), StatusCode::FORBIDDEN),
        (&all_of_a_guest, change(2, json!({ "state": "enable" })), StatusCode::OK),
        (&all_of_a_guest, change(1, json!({ "state": "enable" })), StatusCode::FORBIDDEN),
        (&["users"], change(2, json!({ "state": "disable" })), StatusCode::OK),
        (&[], make("root"), StatusCode::CONFLICT),
    ];
    for (scopes, (method, path, body), expected) in table {
        let token = api.token(1, scopes).await;
        let (status, answer) = api.ask(method.clone(), path, Some(&token), &body).await;
        assert_eq!(status, expected, "{scopes:?}: {method} {path} {body}: {answer}");
    }
    // Nor for longer than they have it.
    let path = "/api/v1/personal-access-tokens";
    let ends = "2099-01-31T12:00:00Z";
    let root = api.token(1, &[]).await;
    let short = json!({ "name": "short", "expired_at": ends });
    let made = api.ask(Method::POST, path, Some(&root), &short).await.1;
    let short = format!("Bearer {}", made["token"].as_str().unwrap());
    for (until, expected) in [
        (json!(null), StatusCode::FORBIDDEN),
        (json!("2099-02-01T12:00:00Z"), StatusCode::FORBIDDEN),
        (json!(ends), StatusCode::OK),
    ] {
        let body = json!({ "name": "more", "expired_at": until });
        assert_eq!(api.ask(Method::POST, path, Some(&short), &body).await.0, expected, "{body}");
    }
    let (method, path, body) = make("root");
    assert_eq!(
        api.ask(method, path, Some(&short), &body).await.0,
        StatusCode::FORBIDDEN,
        "a user is for good"
    );
}

#[tokio::test]
async fn pages_that_cannot_be_are_refused_with_a_sentence() {
    let api = Api::new().await;
    let root = api.token(1, &[]).await;
    let routes = routes().table();
    let lists = routes
        .iter()
        .filter(|(method, path, need)| *method == Method::GET && !path.contains('{') && *need != Open);
    let no_lists = [
        "/user",
        "/cluster-keys",
        "/cluster-scores",
        "/images",
        "/overview",
        "/throughput",
        "/holders",
        "/events",
        "/settings",
        "/bundle",
        "/export",
    ];
    for (_, path, _) in lists.filter(|(_, path, _)| !no_lists.iter().any(|end| path.ends_with(end))) {
        for page in ["18446744073709551615", "9223372036854775807", "922337203685477581"] {
            for query in [format!("page={page}&per_page=10000"), format!("page={page}&per_page=10")] {
                let uri = format!("{path}?{query}");
                let (status, answer) = api.ask(Method::GET, &uri, Some(&root), &Value::Null).await;
                assert_eq!(status, StatusCode::BAD_REQUEST, "{uri}");
                assert!(answer["message"].as_str().unwrap().contains("page"), "{uri}: {answer}");
            }
        }
        for query in ["page=0", "page=10000&per_page=10000", "per_page=18446744073709551615"] {
            api.get(&format!("{path}?{query}"), &root).await;
        }
    }
}

fn base64_of(text: &str) -> String {
    use base64::Engine;
    base64::prelude::BASE64_STANDARD.encode(text)
}
