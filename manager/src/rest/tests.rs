mod administration;
mod applications;
mod audit_names;
mod bundle;
mod clusters;
mod contract;
mod follow;
mod jobs;
mod joining;
mod lookups;
mod offline;
mod outage;
mod outcomes;
mod owners;
mod pending_pods;
mod people;
mod permissions;
mod refusals;
mod registries;
mod reports;
mod sessions;
mod streams;
mod surveys;
mod tokens;
mod unknown;
mod upgrade;

use std::time::Duration;

use axum::body::{Body, to_bytes};
use d7y_chassis::metrics::Health;
use d7y_chassis::{Secret, Spans};
use d7y_identity::Identity;
use d7y_manager_db::{Database, NewAccount, Timestamp, UserRole, Vault};
use d7y_origin::{Origin, OriginConfig};
use http::{Method, Request, StatusCode, header};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tower::ServiceExt;

use super::*;
use crate::clock::Clock;
use crate::identity;
use crate::metrics::Metrics;

const PASSWORD: &str = "correct horse battery";

d7y_databases::also_on_servers!("rest::tests");

struct Api {
    manager: Arc<Manager>,
    /// Built at the first request, because building it takes longer than most requests.
    router: std::sync::OnceLock<Router>,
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
        let mut config = crate::Config::default();
        config.peers.forget_after = d7y_chassis::HumanDuration::from_secs(3600);
        let manager = Manager {
            documents: crate::preheat::KnownDocuments::default(),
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
            config,
            metrics: Metrics::default(),
            failures: crate::preheat::RecentFailures::default(),
            health: Health::new(),
            logins: crate::auth::Logins::new(),
            spans: Spans::default(),
            survey: crate::survey::Survey::new(Identity::unencrypted("manager")),
            changes: crate::changes::Changes::default(),
            registry: Arc::new(d7y_chassis::metrics::registry(crate::DAEMON.name, crate::DAEMON.version)),
            searcher: crate::searcher::Searcher::default(),
            new_job: Notify::new(),
            _lock: d7y_chassis::obstacle::lock(directory.path(), "directory").unwrap(),
        };
        Self { manager: Arc::new(manager), router: Default::default(), _directory: directory }
    }

    fn manager_mut(&mut self) -> &mut Manager {
        self.router.take();
        Arc::get_mut(&mut self.manager).unwrap()
    }

    /// With a token of root that has no limits.
    async fn with_root() -> (Self, String) {
        let api = Self::new().await;
        let root = api.token(1, &[]).await;
        (api, root)
    }

    /// A token of a user: 1 is root, 2 is guest.
    async fn token(&self, user_id: i64, scopes: &[&str]) -> String {
        let token = identity::new_token();
        let new = d7y_manager_db::entity::token::Model {
            user_id,
            name: "test".into(),
            hash: identity::token_hash(token.expose()),
            prefix: Some(String::new()),
            scopes: json!(scopes).to_string(),
            created_at: Timestamp::now().0,
            ..Default::default()
        };
        self.manager.db.add_token(new).await.unwrap();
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
        let router = self.router.get_or_init(|| router(self.manager.clone())).clone();
        let (head, body) = router.oneshot(request).await.unwrap().into_parts();
        let bytes = to_bytes(body, 1 << 20).await.unwrap();
        (head, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    /// The response to a request such as `POST jobs`, which must have this status. A relative path is below `/api/v1`.
    async fn expect(&self, status: u16, request: &str, login: &str, body: Value) -> Value {
        let (method, path) = request.split_once(' ').unwrap();
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/{path}") };
        let (found, answer) = self.ask(method.parse().unwrap(), &path, Some(login), &body).await;
        assert_eq!(found, status, "{request} {body}: {answer}");
        answer
    }

    /// The request must fail with status 400 and a message that contains `part`.
    async fn refuses(&self, part: &str, request: &str, login: &str, body: Value) {
        let answer = self.expect(400, request, login, body).await;
        let message = answer["message"].as_str().unwrap();
        assert!(message.contains(part) && answer["detail"] == message, "{request}: {answer}");
    }

    async fn get(&self, path: &str, login: &str) -> Value {
        self.expect(200, &format!("GET {path}"), login, Value::Null).await
    }
}

#[tokio::test]
async fn a_token_is_shown_once_and_gives_no_more_than_its_maker_has() {
    let api = Api::new().await;
    let (root, create) = (basic("root", PASSWORD), "POST personal-access-tokens");
    let new = json!({ "name": "cli", "scopes": ["job", "personal-access-token"] });
    let made = api.expect(200, create, &root, new).await;
    let token = bearer(&made);
    assert_eq!(made["scopes"], json!(["jobs", "personal-access-tokens"]));
    api.get("jobs", &token).await;
    let listed = api.get("personal-access-tokens", &token).await;
    assert!(listed[0].get("token").is_none() && listed[0].get("hash").is_none(), "{listed}");
    for (scopes, expected) in [(json!([]), 403), (json!(["clusters"]), 403), (json!(["jobs"]), 200)] {
        api.expect(expected, create, &token, json!({ "name": "x", "scopes": scopes })).await;
    }
    let bad = [
        json!({ "name": "" }),
        json!({ "name": "x", "scopes": ["everything"] }),
        json!({ "name": "x", "expired_at": "soon" }),
    ];
    for request in bad {
        api.expect(400, create, &root, request).await;
    }
    api.expect(200, &format!("DELETE personal-access-tokens/{}", made["id"]), &root, Value::Null).await;
    api.expect(401, "GET personal-access-tokens", &token, Value::Null).await;
}

#[tokio::test]
async fn what_harbor_sends_becomes_a_job_without_its_token() {
    harbor_asks("", "single_seed_peer").await;
    harbor_asks("all_peers", "all_peers").await;
    // This is Harbor's default until it follows Dragonfly's rename.
    harbor_asks("single_peer", "single_seed_peer").await;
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
    let made = api.expect(200, "POST /oapi/v1/jobs", &token, request).await;
    assert_eq!(made["state"], "PENDING");
    assert!(made["id"].is_i64() && made["created_at"].as_str().unwrap().ends_with('Z'), "{made}");
    let job = api.get(&format!("/oapi/v1/jobs/{}", made["id"]), &token).await;
    assert_eq!(job["args"]["url"], "harbor.example/team/app:1.2");
    assert_eq!(job["args"]["scope"], means);
    assert_eq!(job["result"]["job_states"][0]["results"][0]["scheduler_cluster_id"], 1);
    let row = api.manager.db.job(1).await.unwrap().unwrap();
    assert!(!format!("{row:?}{job}").contains("short-lived"));
    let login = api.manager.db.credential(&api.manager.vault, "harbor.example", 1).await.unwrap();
    assert_eq!(login, Some(d7y_manager_db::RegistryLogin::authorization("Bearer short-lived")));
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
    assert_eq!(api.expect(200, "POST /preheats", &token, request).await, json!({ "ID": "1" }));
    let login = api.manager.db.credential(&api.manager.vault, "harbor.example", 1).await.unwrap();
    assert_eq!(login, Some(d7y_manager_db::RegistryLogin::authorization("Bearer short-lived")));
    let job = api.get("/preheats/1", &token).await;
    assert!(job["status"] == "WAITING" && job["startTime"].is_string(), "{job}");
    assert!(job["finishTime"].is_null() && job["errorMsg"].is_null(), "{job}");
    api.expect(404, "GET /preheats/2", &token, Value::Null).await;
}

#[tokio::test]
async fn jobs_that_cannot_be_are_refused_with_a_sentence() {
    let (api, token) = Api::with_root().await;
    let job = |args: Value| json!({ "type": "preheat", "args": args });
    let placed = |key: &str, at: Value| json!({ "type": "preheat", "args": { "url": "app" }, key: at });
    let table = [
        (json!({ "type": "gc", "args": { "url": "app" } }), "type must be preheat"),
        (job(json!({ "url": "APP" })), "not the name of an image"),
        (job(json!({ "url": "app", "platform": "linux" })), "not a platform"),
        (job(json!({ "url": "app", "platform": format!("a/{}", "b".repeat(99)) })), "os/architecture"),
        (job(json!({ "url": "app", "scope": "moon" })), "not a scope"),
        (job(json!({ "url": "app", "scope": "all_peers", "percentage": 101 })), "1% to 100%"),
        (job(json!({ "url": "app", "username": "me" })), "must be given together"),
        (placed("scheduler_cluster_ids", json!([9])), "no cluster 9"),
        (placed("clusters", json!(["prod"])), "no cluster \"prod\""),
    ];
    for (request, expected) in table {
        api.refuses(expected, "POST jobs", &token, request).await;
    }
}

#[tokio::test]
async fn cve_2026_49254_credentials_go_in_and_never_come_out() {
    let (api, root) = Api::with_root().await;
    let new = json!({ "registry": "Registry.example:5000", "username": "robot", "password": "hunter2" });
    api.expect(200, "POST registry-credentials", &root, new).await;
    let listed = api.get("registry-credentials", &root).await;
    assert_eq!(listed[0]["registry"], "registry.example:5000");
    assert!(listed[0]["username"] == "robot" && !listed.to_string().contains("hunter2"));
    for registry in ["", "ftp://registry.example", "registry.example/app"] {
        let bad = json!({ "registry": registry, "username": "robot", "password": "x" });
        api.expect(400, "POST registry-credentials", &root, bad).await;
    }
    let delete = format!("DELETE registry-credentials/{}", listed[0]["id"]);
    api.expect(200, &delete, &root, Value::Null).await;
    api.expect(404, &delete, &root, Value::Null).await;
}

#[tokio::test]
async fn users_are_made_changed_and_shut_out() {
    let (api, root) = Api::with_root().await;
    let made = api.expect(200, "POST users", &root, json!({ "name": "ann", "role": "guest" })).await;
    let (id, first) = (&made["id"], made["password"].as_str().unwrap());
    assert!(!api.get("users", &root).await.to_string().contains(first), "shown once");
    let (old, ann) = (basic("ann", first), basic("ann", "another one"));
    let (own, others) = (format!("POST users/{id}/reset_password"), "POST users/1/reset_password");
    let reset = |old: &str, new: &str| json!({ "old_password": old, "new_password": new });
    api.follow(&[
        (&root, "POST users", json!({ "name": "ann", "role": "guest", "password": "long enough" }), 409),
        (&root, "POST users", json!({ "name": "a b", "role": "guest" }), 400),
        (&root, "POST users", json!({ "name": "bob", "role": "guest", "password": "short" }), 400),
        (&root, "POST users", json!({ "name": "bob", "role": "king" }), 422),
        (&old, others, reset(PASSWORD, "another one"), 403),
        (&old, &own, reset("guessed it", "another one"), 403),
        (&old, &own, reset(first, "short"), 400),
        (&old, &own, reset(first, "another one"), 200),
        (&old, "GET jobs", Value::Null, 401),
        (&ann, "GET jobs", Value::Null, 200),
    ])
    .await;

    // Every user may have tokens.
    let token = bearer(&api.expect(200, "POST personal-access-tokens", &ann, json!({ "name": "cli" })).await);
    let roots = api.expect(200, "POST personal-access-tokens", &root, json!({ "name": "x" })).await;
    api.expect(404, &format!("DELETE personal-access-tokens/{}", roots["id"]), &token, Value::Null).await;
    let change = format!("PATCH users/{id}");
    assert_eq!(api.expect(200, &change, &root, json!({ "state": "disable" })).await["state"], "disable");
    api.follow(&[
        (&token, "GET jobs", Value::Null, 401),
        (&ann, "GET jobs", Value::Null, 401),
        (&root, &change, json!({ "state": "enable", "role": "root" }), 200),
        (&token, "GET users", Value::Null, 200),
        (&root, &change, json!({ "role": "guest" }), 200),
    ])
    .await;
    let last = api.expect(409, "PATCH users/1", &root, json!({ "state": "disable" })).await;
    assert!(last["message"].as_str().unwrap().contains("create another root user first"), "{last}");
}

#[tokio::test]
async fn nobody_gives_more_than_they_have() {
    let api = Api::new().await;
    let all_of_a_guest =
        ["clusters", "schedulers", "seed-peers", "peers", "jobs", "tasks", "users", "personal-access-tokens"];
    let some = &all_of_a_guest[1..];
    let make = |role: &str| ("POST users".to_owned(), json!({ "name": "new", "role": role }));
    let change = |id: i64, body: Value| (format!("PATCH users/{id}"), body);
    let table: [(&[&str], _, u16); 11] = [
        (&["users"], make("root"), 403),
        (&["users"], make("guest"), 403),
        (some, make("guest"), 403),
        (&all_of_a_guest, make("root"), 403),
        (&all_of_a_guest, make("guest"), 200),
        (&all_of_a_guest, change(2, json!({ "role": "root" })), 403),
        (&["users"], change(2, json!({ "state": "enable" })), 403),
        (&all_of_a_guest, change(2, json!({ "state": "enable" })), 200),
        (&all_of_a_guest, change(1, json!({ "state": "enable" })), 403),
        (&["users"], change(2, json!({ "state": "disable" })), 403),
        (&[], make("root"), 409),
    ];
    for (scopes, (request, body), expected) in table {
        api.expect(expected, &request, &api.token(1, scopes).await, body).await;
    }
    // Nor for longer than they have it.
    let (create, ends) = ("POST personal-access-tokens", "2099-01-31T12:00:00Z");
    let root = api.token(1, &[]).await;
    let short = bearer(&api.expect(200, create, &root, json!({ "name": "short", "expired_at": ends })).await);
    for (until, expected) in [(json!(null), 403), (json!("2099-02-01T12:00:00Z"), 403), (json!(ends), 200)] {
        api.expect(expected, create, &short, json!({ "name": "more", "expired_at": until })).await;
    }
    // A user does not expire.
    let (request, body) = make("root");
    api.expect(403, &request, &short, body).await;
}

#[tokio::test]
async fn pages_that_cannot_be_are_refused_with_a_sentence() {
    let (api, root) = Api::with_root().await;
    let routes = routes();
    let routes = routes.table();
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
        "/preheat-settings",
        "/bundle",
        "/export",
    ];
    for (_, path, _) in lists.filter(|(_, path, _)| !no_lists.iter().any(|end| path.ends_with(end))) {
        for page in ["18446744073709551615", "9223372036854775807", "922337203685477581"] {
            for query in [format!("page={page}&per_page=10000"), format!("page={page}&per_page=10")] {
                api.refuses("page", &format!("GET {path}?{query}"), &root, Value::Null).await;
            }
        }
        for query in ["page=0", "page=10000&per_page=10000", "per_page=18446744073709551615"] {
            api.get(&format!("{path}?{query}"), &root).await;
        }
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", base64_of(&format!("{user}:{password}")))
}

/// The Authorization header for a token that the API has just created.
fn bearer(made: &Value) -> String {
    format!("Bearer {}", made["token"].as_str().unwrap())
}

fn base64_of(text: &str) -> String {
    use base64::Engine;
    base64::prelude::BASE64_STANDARD.encode(text)
}
