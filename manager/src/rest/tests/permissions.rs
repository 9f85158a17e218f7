use d7y_manager_db::entity::{schedule, user};
use d7y_manager_db::{JobState, NewJob};

use super::*;
use crate::auth::permission::Permission;

/// The whole list: a new route stands here with its permission, or this test fails.
const ROUTES: &[&str] = &[
    // of clusters
    "GET /api/v1/clusters: read clusters",
    "POST /api/v1/clusters: write clusters",
    "GET /api/v1/clusters/{id}: read clusters",
    "PATCH /api/v1/clusters/{id}: write clusters",
    "DELETE /api/v1/clusters/{id}: write clusters",
    "GET /api/v1/clusters/{id}/dependents: write clusters",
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
    "POST /api/v1/registry-credentials/{id}/test: write registry-credentials",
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
    "POST /api/v1/users/{id}/password: write users",
    "GET /api/v1/users/{id}/dependents: write users",
    "POST /api/v1/users/{id}/reset_password: keep own users",
    "GET /api/v1/user: keep own users",
    "GET /api/v1/personal-access-tokens: read personal-access-tokens",
    "POST /api/v1/personal-access-tokens: keep own personal-access-tokens",
    "DELETE /api/v1/personal-access-tokens/{id}: keep own personal-access-tokens",
    "GET /api/v1/personal-access-tokens/{id}/dependents: keep own personal-access-tokens",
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
    "GET /api/v1/oidc-providers/{id}/dependents: write oidc-providers",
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

/// The paths whose parameter names a record without an owner.
const UNOWNED: &[&str] = &[
    "/api/v1/applications/",
    "/api/v1/clusters/",
    "/api/v1/hosts/",
    "/api/v1/join-tokens/",
    "/api/v1/live/peers/",
    "/api/v1/oidc-providers/",
    "/api/v1/peers/offline/",
    "/api/v1/registry-credentials/",
    "/api/v1/roles/",
    "/console/",
    "/oapi/v1/clusters/",
];

/// Every other route with a parameter, and what it needs beyond its permission if the record is that of another user, who is a root.
const OWNED: &[(&str, Needs)] = &[
    ("GET /api/v1/jobs/{id}", Needs::Nothing),
    ("GET /oapi/v1/jobs/{id}", Needs::Nothing),
    ("GET /preheats/{id}", Needs::Nothing),
    ("DELETE /api/v1/jobs/{id}", Needs::Word("all-jobs")),
    ("POST /api/v1/jobs/{id}/retry", Needs::Word("all-jobs")),
    ("GET /api/v1/schedules/{id}", Needs::Nothing),
    ("PATCH /api/v1/schedules/{id}", Needs::Word("all-jobs")),
    ("DELETE /api/v1/schedules/{id}", Needs::Word("all-jobs")),
    ("GET /api/v1/users/{id}", Needs::Nothing),
    ("GET /api/v1/users/{id}/sessions", Needs::Nothing),
    ("GET /api/v1/users/{id}/dependents", Needs::Root),
    ("PATCH /api/v1/users/{id}", Needs::Root),
    ("DELETE /api/v1/users/{id}", Needs::Root),
    ("POST /api/v1/users/{id}/password", Needs::Root),
    ("POST /api/v1/users/{id}/reset_password", Needs::Owner),
    ("GET /api/v1/personal-access-tokens/{id}/dependents", Needs::Word("personal-access-tokens")),
    ("DELETE /api/v1/personal-access-tokens/{id}", Needs::Root),
    ("DELETE /api/v1/sessions/{id}", Needs::Root),
];

#[derive(Clone, Copy)]
enum Needs {
    Nothing,
    Word(&'static str),
    Root,
    Owner,
}

/// A role, with the words that it is expected to have.
struct Actor {
    role: String,
    words: Vec<String>,
    is_tenant: bool,
}

impl Actor {
    /// The ready roles, a tenant, and a new role for each single right.
    async fn all(api: &Api) -> Vec<Self> {
        let actor = |role: &str, words: &str, is_tenant| Self {
            role: role.to_owned(),
            words: words.split(' ').map(str::to_owned).collect(),
            is_tenant,
        };
        let writable =
            Permission::all().filter_map(|it| if let Write(of) = it { Some(of.to_string()) } else { None });
        let every_word = Vec::from_iter(writable);
        let mut all = vec![
            actor("root", &every_word.join(" "), false),
            actor("root", "clusters schedulers seed-peers peers jobs all-jobs tasks", true),
            actor(
                "guest",
                "clusters:read schedulers:read seed-peers:read peers:read jobs:read tasks:read",
                false,
            ),
            actor("preheater", "jobs", false),
        ];
        let singles = every_word.iter().flat_map(|word| [word.clone(), format!("{word}:read")]);
        for (number, words) in singles.chain(["jobs all-jobs".to_owned()]).enumerate() {
            let new = actor(&format!("role-{number}"), &words, false);
            api.of_role(&new.role, &Vec::from_iter(words.split(' '))).await;
            all.push(new);
        }
        all
    }

    fn has(&self, word: &str) -> bool {
        self.words.iter().any(|own| own == word)
    }

    fn is_admitted(&self, permission: Permission) -> bool {
        match permission {
            Open | Own(_) => true,
            Read(of) => self.has(&of.to_string()) || self.has(&format!("{of}:read")),
            Write(of) => self.has(&of.to_string()),
        }
    }

    async fn new_user(&self, api: &Api) -> user::Model {
        let new = NewAccount {
            name: format!("user-{}", rand::random::<u64>()),
            password_hash: "none".into(),
            role: self.role.as_str().into(),
            clusters: self.is_tenant.then(|| vec![1]),
        };
        api.manager.db.add_account(new, Timestamp::now()).await.unwrap()
    }
}

/// Creates a record of the owner for this route, and returns its id with a valid body.
async fn record_for(api: &Api, route: &str, owner: &user::Model) -> (i64, Value) {
    let (db, now, hour) = (&api.manager.db, Timestamp::now(), Duration::from_secs(3600));
    let args = json!({ "url": "docker.io/library/app:1", "platform": "linux/amd64", "scope": "all_peers" })
        .to_string();
    match route.split("/{id}").next().unwrap().rsplit('/').next().unwrap() {
        "jobs" | "preheats" => {
            let new = NewJob {
                kind: "preheat".into(),
                bio: String::new(),
                args,
                clusters: vec![1],
                deadline: now.plus(hour),
                user_id: owner.id,
                login: None,
                resolved: None,
                cause: None,
            };
            let id = api.manager.begin(new).await.unwrap().id;
            if route.ends_with("/retry") {
                db.end_job(id, JobState::Failure, "failed", (now, now)).await.unwrap();
            }
            (id, json!({}))
        }
        "schedules" => {
            let (cron, clusters) = ("0 3 * * *".into(), "[1]".into());
            let new = schedule::Model { user_id: owner.id, cron, args, clusters, ..Default::default() };
            (db.add_schedule(new).await.unwrap().unwrap().id, json!({ "paused": true }))
        }
        "personal-access-tokens" => {
            let hash = identity::token_hash(api.token(owner.id, &[]).await.trim_start_matches("Bearer "));
            (db.token(&hash, now).await.unwrap().unwrap().0.id, json!({}))
        }
        "sessions" => {
            let session = db.add_session(owner, owner.name.clone(), "::1".into(), now..now.plus(hour)).await;
            (session.unwrap().unwrap().id, json!({}))
        }
        "users" if route.ends_with("/reset_password") => {
            db.set_password(owner, &db.user(1).await.unwrap().unwrap().password_hash).await.unwrap();
            (owner.id, json!({ "old_password": PASSWORD, "new_password": "another password" }))
        }
        "users" if route.starts_with("PATCH") => (owner.id, json!({ "state": "disable" })),
        "users" => (owner.id, json!({})),
        other => panic!("{route}: create a record of {other} here"),
    }
}

#[tokio::test]
async fn each_role_is_admitted_to_exactly_the_routes_of_its_rights() {
    let (api, routes) = (Api::new().await, routes());
    for actor in Actor::all(&api).await {
        let login = api.token(actor.new_user(&api).await.id, &[]).await;
        for (method, path, permission) in routes.table() {
            let target = path.replace("{id}", "999999");
            let (status, answer) = api.ask(method.clone(), &target, Some(&login), &json!({})).await;
            let is_refused = status == StatusCode::FORBIDDEN
                && answer["message"].as_str().is_some_and(|text| text.contains(&permission.to_string()));
            assert_eq!(
                !is_refused,
                actor.is_admitted(permission),
                "{method} {path} with {:?}: {answer}",
                actor.words
            );
        }
    }
}

#[tokio::test]
async fn each_role_uses_its_own_records_and_those_of_others_only_with_the_right() {
    let (api, routes) = (Api::new().await, routes());
    let actors = Actor::all(&api).await;
    let mut owned = routes.table();
    owned.retain(|(_, path, _)| path.contains('{') && !UNOWNED.iter().any(|it| path.starts_with(it)));
    for (method, path, permission) in &owned {
        let route = format!("{method} {path}");
        let needs = OWNED.iter().find(|(known, _)| *known == route);
        let (_, needs) = needs.unwrap_or_else(|| panic!("add {route} to OWNED or UNOWNED"));
        for (actor, is_own) in
            actors.iter().flat_map(|actor| [(actor, true), (actor, false)]).collect::<Vec<_>>()
        {
            let caller = actor.new_user(&api).await;
            let owner = if is_own { caller.clone() } else { actors[0].new_user(&api).await };
            let (id, body) = record_for(&api, &route, &owner).await;
            let may = match needs {
                // An administrator's reset would skip the check of the old password.
                _ if is_own => !route.ends_with("/password"),
                Needs::Nothing => true,
                Needs::Word(word) => actor.has(word),
                Needs::Root => actor.role == "root" && !actor.is_tenant,
                Needs::Owner => false,
            };
            let (target, login) = (path.replace("{id}", &id.to_string()), api.token(caller.id, &[]).await);
            let (status, answer) = api.ask(method.clone(), &target, Some(&login), &body).await;
            let case = format!("{route} with {:?}, own record: {is_own}: {status} {answer}", actor.words);
            assert_eq!(status.is_success(), may && actor.is_admitted(*permission), "{case}");
            assert!(is_own || matches!(status.as_u16(), 200 | 403 | 404), "{case}");
        }
    }
    assert_eq!(owned.len(), OWNED.len(), "OWNED has a route that does not exist");
}
