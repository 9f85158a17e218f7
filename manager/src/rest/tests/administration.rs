//! Users with more rights, rights that are taken away, deletions and password resets.

use d7y_manager_db::Vouched;
use d7y_manager_db::entity::{provider, user};
use tokio::net::TcpListener;

use super::*;
use crate::{GroupMapping, LdapConfig};

const HOUR: Duration = Duration::from_secs(3600);
const PROVIDER: &str = "PATCH oidc-providers/1";

impl Api {
    /// The provider `corp`, whose issuer closes every connection.
    async fn add_corp(&self, mappings: &Value) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut corp = provider::Model {
            name: "corp".into(),
            issuer: format!("http://{}", listener.local_addr().unwrap()),
            client_id: "d7y".into(),
            external_url: "https://d7y.example".into(),
            groups_claim: "groups".into(),
            mappings: mappings.to_string(),
            ..Default::default()
        };
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        corp.encrypt(&self.manager.vault, "s").unwrap();
        self.manager.db.add_provider(corp).await.unwrap();
    }

    /// A provider's user with a session, and the login of their token.
    async fn arrived(
        &self,
        provider: &str,
        name: &str,
        groups: &[&str],
        role: &str,
    ) -> (user::Model, String) {
        let person = Vouched {
            provider: provider.into(),
            seen: None,
            subject: name.into(),
            name: name.into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            role: role.into(),
            clusters: None,
        };
        let user = self.manager.db.vouch(person, Timestamp::now()).await.unwrap();
        assert!(self.open_session(&user).await.is_some());
        let token = self.token(user.id, &[]).await;
        (user, token)
    }

    async fn open_session(&self, user: &user::Model) -> Option<i64> {
        let (now, hash) = (Timestamp::now(), rand::random::<u64>().to_string());
        let session = self.manager.db.add_session(user, hash, "192.0.2.1".into(), now..now.plus(HOUR)).await;
        session.unwrap().map(|session| session.id)
    }

    /// The role with which a user's token and session work, or `out` if both have stopped.
    async fn standing(&self, (user, token): &(user::Model, String)) -> String {
        let (status, own) = self.ask(Method::GET, "/api/v1/user", Some(token), &Value::Null).await;
        let sessions = self.manager.db.sessions(user.id, Timestamp::now()).await.unwrap();
        assert_eq!(sessions.is_empty(), status == 401, "{}: {own}", user.name);
        own["role"].as_str().unwrap_or("out").to_owned()
    }
}

fn mapped(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().map(|(group, role)| json!({ "group": group, "role": role })).collect()
}

fn kinds(dependents: &Value) -> Vec<&str> {
    dependents.as_array().unwrap().iter().map(|it| it["kind"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_user_with_more_rights_cannot_be_changed_in_any_way() {
    let (api, root) = Api::with_root().await;
    let hr = api.of_role("hr", &["users", "roles", "oidc-providers", "personal-access-tokens"]).await;
    let (ops, narrow) = (api.of_role("ops", &["jobs", "users"]).await, api.token(1, &["users"]).await);
    let db = &api.manager.db;
    let boss = db.add_user("boss", "none", UserRole::Root, Timestamp::now()).await.unwrap();
    let (user, session) = (format!("users/{}", boss.id), api.open_session(&boss).await.unwrap());
    let role = format!("roles/{}", db.role_named("ops").await.unwrap().id);
    api.add_corp(&mapped(&[("*", "hr")])).await;
    api.arrived("corp", "former-admin", &[], "root").await;
    for (request, body) in [
        (format!("PATCH {user}"), json!({ "state": "disable" })),
        (format!("PATCH {user}"), json!({ "role": "hr" })),
        (format!("PATCH {user}"), json!({ "role": "hr", "clusters": [1] })),
        (format!("POST {user}/password"), json!({})),
        (format!("DELETE {user}"), json!({})),
        (format!("GET {user}/dependents"), json!({})),
        ("GET oidc-providers/1/dependents".to_owned(), json!({})),
        (format!("DELETE sessions/{session}"), json!({})),
        ("DELETE personal-access-tokens/1".to_owned(), json!({})),
        (format!("PATCH {role}"), json!({ "permissions": ["users"] })),
        (format!("PATCH {role}"), json!({ "bio": "mine" })),
        (format!("DELETE {role}"), json!({})),
        (PROVIDER.to_owned(), json!({ "mappings": [] })),
        ("DELETE oidc-providers/1".to_owned(), json!({})),
    ] {
        let refused = api.expect(403, &request, &hr, body).await;
        assert!(
            refused["message"].as_str().unwrap().contains("your user or token lacks"),
            "{request}: {refused}"
        );
    }
    api.expect(403, &format!("DELETE {user}"), &narrow, json!({})).await;
    assert_eq!(db.user(boss.id).await.unwrap(), Some(boss));
    api.get("jobs", &ops).await;

    let equal = db.add_user("equal", "none", "hr".into(), Timestamp::now()).await.unwrap();
    api.expect(200, &format!("PATCH users/{}", equal.id), &hr, json!({ "state": "disable" })).await;
    api.expect(200, &format!("DELETE {user}"), &root, json!({})).await;
}

#[tokio::test]
async fn changed_mappings_apply_at_once_and_only_to_their_users() {
    let (api, root) = Api::with_root().await;
    api.add_corp(&mapped(&[("admins", "root"), ("sre", "root"), ("team", "guest")])).await;
    let ann = api.arrived("corp", "ann", &["admins"], "root").await;
    let bob = api.arrived("corp", "bob", &["admins", "team"], "root").await;
    let eve = api.arrived("corp", "eve", &["sre", "interns"], "root").await;
    let (sre, team) = (("sre", "root"), ("team", "guest"));
    for (change, expected) in [
        (json!({ "client_id": "another" }), ["root", "root", "root"]),
        (json!({ "mappings": mapped(&[sre, team]) }), ["out", "guest", "root"]),
        (
            json!({ "mappings": mapped(&[("interns", "preheater"), sre, team]) }),
            ["out", "guest", "preheater"],
        ),
        (json!({ "mappings": mapped(&[("*", "guest")]) }), ["out", "guest", "guest"]),
        (json!({ "groups_claim": "roles" }), ["out", "out", "out"]),
    ] {
        api.expect(200, PROVIDER, &root, change.clone()).await;
        let found = [api.standing(&ann).await, api.standing(&bob).await, api.standing(&eve).await];
        assert_eq!(found, expected, "{change}");
    }
    assert_eq!(api.open_session(&ann.0).await, None, "a sign-in that began before the change");
}

#[tokio::test]
async fn a_user_without_stored_groups_signs_in_again_only_if_a_deciding_mapping_changes() {
    let (api, root) = Api::with_root().await;
    let (admins, sre) = (("admins", "root"), ("sre", "root"));
    api.add_corp(&mapped(&[admins, sre, ("team", "guest")])).await;
    // Too many to be stored, which leaves the row as that of an earlier release.
    let ann = api.arrived("corp", "ann", &vec!["admins"; 10_000], "root").await;
    assert_eq!(ann.0.provider_groups, None);
    for (mappings, expected) in [(mapped(&[admins, sre]), "root"), (mapped(&[sre]), "out")] {
        api.expect(200, PROVIDER, &root, json!({ "mappings": mappings })).await;
        assert_eq!(api.standing(&ann).await, expected);
    }
}

#[tokio::test]
async fn configured_ldap_mappings_apply_to_users_who_are_signed_in() {
    let api = Api::new().await;
    let ann = api.arrived("ldap", "ann", &["admins"], "root").await;
    let bob = api.arrived("ldap", "bob", &["team"], "guest").await;
    for (url, role, expected) in [
        ("ldap://ldap.example", "root", ["root", "guest"]),
        ("ldap://ldap.example", "preheater", ["preheater", "guest"]),
        ("ldap://ldap.example", "no-such-role", ["out", "guest"]),
        ("", "root", ["out", "out"]),
    ] {
        let mappings: Vec<GroupMapping> =
            serde_json::from_value(mapped(&[("admins", role), ("team", "guest")])).unwrap();
        let config = LdapConfig { url: url.into(), mappings, ..LdapConfig::default() };
        config.remap_users(&api.manager.db).await.unwrap();
        assert_eq!([api.standing(&ann).await, api.standing(&bob).await], expected, "{url} {role}");
    }
}

#[tokio::test]
async fn a_deletion_names_its_dependents_before_in_its_response_and_in_its_record() {
    let (mut api, root) = Api::with_root().await;
    api.become_an_authority();
    api.add_corp(&mapped(&[("*", "preheater")])).await;
    let (ann, by_ann) = api.arrived("corp", "ann", &[], "preheater").await;
    let (_, by_bob) = api.arrived("corp", "bob", &[], "preheater").await;
    api.expect(200, "POST schedules", &by_ann, json!({ "cron": "0 3 * * *", "image": "r.example/app:1" }))
        .await;
    let first = api.expect(200, "POST personal-access-tokens", &by_bob, json!({ "name": "first" })).await;
    api.expect(200, "POST personal-access-tokens", &bearer(&first), json!({ "name": "second" })).await;
    api.expect(200, "POST clusters", &root, json!({ "name": "east" })).await;
    api.expect(200, "POST applications?cluster=east", &root, json!({ "name": "training" })).await;
    api.expect(200, "POST join-tokens", &root, json!({ "roles": ["node"], "cluster": "east" })).await;
    for (path, expected, name) in [
        (format!("users/{}", ann.id), vec!["token", "session", "schedule"], "r.example/app:1 (0 3 * * *)"),
        (format!("personal-access-tokens/{}", first["id"]), vec!["token"], "second"),
        ("oidc-providers/1".to_owned(), vec!["user", "token", "session"], "corp:bob"),
        ("clusters/2".to_owned(), vec!["application", "join-token"], "training"),
    ] {
        let announced = api.get(&format!("{path}/dependents"), &root).await;
        assert!(kinds(&announced) == expected && announced.to_string().contains(name), "{path}: {announced}");
        assert_eq!(api.expect(200, &format!("DELETE {path}"), &root, json!({})).await, announced);
        assert_eq!(api.get("audits", &root).await[0]["before"]["dependents"], announced);
        api.expect(404, &format!("GET {path}/dependents"), &root, json!({})).await;
    }
    assert_eq!(
        [api.get("schedules", &root).await, api.get("join-tokens", &root).await],
        [json!([]), json!([])]
    );
}

#[tokio::test]
async fn a_password_reset_replaces_the_password_and_ends_the_sessions() {
    let (api, root) = Api::with_root().await;
    api.expect(200, "POST users", &root, json!({ "name": "ann", "role": "guest", "password": PASSWORD }))
        .await;
    let (db, token) = (&api.manager.db, api.token(3, &[]).await);
    api.open_session(&db.user(3).await.unwrap().unwrap()).await.unwrap();
    let made = api.expect(200, "POST users/3/password", &root, Value::Null).await;
    let password = made["password"].as_str().unwrap();
    assert_eq!(db.sessions(3, Timestamp::now()).await.unwrap(), []);
    let short = json!({ "name": "short", "expired_at": "2099-01-31T12:00:00Z" });
    let short = bearer(&api.expect(200, "POST personal-access-tokens", &root, short).await);
    api.arrived("ldap", "bob", &[], "guest").await;
    api.follow(&[
        (&basic("ann", PASSWORD), "GET user", Value::Null, 401),
        (&basic("ann", password), "GET user", Value::Null, 200),
        (&token, "GET user", Value::Null, 200),
        (&short, "POST users/3/password", Value::Null, 403),
        (&root, "POST users/1/password", Value::Null, 409),
        (&root, "POST users/4/password", Value::Null, 409),
        (&root, "POST users/9/password", Value::Null, 404),
    ])
    .await;
    assert!(!api.get("audits?per_page=100", &root).await.to_string().contains(password));
}

#[tokio::test]
async fn user_names_that_differ_only_in_case_are_one() {
    let (api, root) = Api::with_root().await;
    for (name, status) in [("ann", 200), ("Ann", 409), ("ROOT", 409), ("anne", 200)] {
        api.expect(status, "POST users", &root, json!({ "name": name, "role": "guest" })).await;
    }
    api.arrived("corp", "bob", &[], "guest").await;
    assert_eq!(api.arrived("corp", "Bob", &[], "guest").await.0.name, "corp:Bob#Bob");
}

#[tokio::test]
async fn concurrent_changes_of_a_record_never_undo_each_other() {
    let (api, root) = Api::with_root().await;
    api.add_corp(&mapped(&[("*", "guest")])).await;
    api.expect(200, "POST clusters", &root, json!({ "name": "east" })).await;
    api.expect(200, "POST applications", &root, json!({ "name": "a" })).await;
    api.expect(200, "POST schedules", &root, json!({ "cron": "0 3 * * *", "image": "r.example/app:1" }))
        .await;
    let role = api.expect(200, "POST roles", &root, json!({ "name": "ops", "permissions": ["jobs"] })).await;
    let send = async |method: Method, path: &str, tag: Option<&http::HeaderValue>, body: &Value| {
        let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
        let request = tag.into_iter().fold(request, |request, tag| request.header("if-match", tag));
        api.exchange(request.header("authorization", &root), &body.to_string()).await.0
    };
    // Each record with two fields, and two new values for each.
    for (path, fields) in [
        ("users/2".to_owned(), json!({ "role": ["preheater", "guest"], "state": ["disable", "enable"] })),
        (format!("roles/{}", role["id"]), json!({ "bio": ["a", "b"], "permissions": [["peers"], []] })),
        ("oidc-providers/1".to_owned(), json!({ "client_id": ["a", "b"], "scopes": [["a"], ["b"]] })),
        ("clusters/2".to_owned(), json!({ "bio": ["a", "b"], "preheats": [false, true] })),
        ("applications/a".to_owned(), json!({ "priority": ["low", "high"], "quota": ["1GiB", "2GiB"] })),
        ("schedules/1".to_owned(), json!({ "bio": ["a", "b"], "cron": ["0 4 * * *", "0 5 * * *"] })),
    ] {
        let (fields, null) = (fields.as_object().unwrap(), Value::Null);
        let stale = send(Method::GET, &path, None, &null).await.headers["etag"].clone();
        for (round, tag) in [(0, Some(&stale)), (1, None)] {
            let changes =
                Vec::from_iter(fields.iter().map(|(key, values)| json!({ key.as_str(): values[round] })));
            let (first, second) = tokio::join!(
                send(Method::PATCH, &path, tag, &changes[0]),
                send(Method::PATCH, &path, tag, &changes[1])
            );
            let (statuses, now) =
                ([first.status.as_u16(), second.status.as_u16()], api.get(&path, &root).await);
            let has_one_winner = statuses == [200, 412] || statuses == [412, 200];
            assert!(has_one_winner || (tag.is_none() && statuses == [200, 200]), "{path}: {statuses:?}");
            for ((key, values), status) in fields.iter().zip(statuses) {
                assert!(status == 412 || now[key] == values[round], "{path}: {key} was undone: {now}");
            }
            if tag.is_some() {
                assert_eq!(send(Method::DELETE, &path, tag, &null).await.status, 412, "{path}");
            }
        }
    }
}
