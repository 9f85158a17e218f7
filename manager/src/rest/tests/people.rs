use d7y_manager_db::Vouched;
use d7y_manager_db::entity::{audit, provider};

use super::*;

impl Api {
    /// A token of a new user with a new role, both of this name.
    pub(super) async fn of_role(&self, name: &str, permissions: &[&str]) -> String {
        let root = self.token(1, &[]).await;
        let role = json!({ "name": name, "permissions": permissions });
        self.expect(200, "POST roles", &root, role).await;
        let user = self.manager.db.add_user(name, "none", name.into(), Timestamp::now()).await.unwrap();
        self.token(user.id, &[]).await
    }

    pub(super) async fn follow(&self, script: &[(&String, &str, Value, u16)]) {
        for (login, request, body, expected) in script {
            self.expect(*expected, request, login, body.clone()).await;
        }
    }
}

#[tokio::test]
async fn a_role_holds_at_once_and_stays_while_it_is_used() {
    let api = Api::new().await;
    let (root, ops) = (api.token(1, &[]).await, api.of_role("ops", &["job:read", "jobs:read"]).await);
    assert_eq!(api.get("roles/4", &root).await["permissions"], json!(["jobs:read"]));
    let own = json!(["read jobs", "keep own users", "keep own personal-access-tokens"]);
    assert_eq!(api.get("user", &ops).await["permissions"], own);
    api.follow(&[
        (&ops, "GET clusters", json!({}), 403),
        (&root, "PATCH roles/4", json!({ "permissions": ["clusters:read"] }), 200),
        (&ops, "GET clusters", json!({}), 200),
        (&ops, "GET jobs", json!({}), 403),
        (&root, "POST roles", json!({ "name": "root", "permissions": [] }), 409),
        (&root, "POST roles", json!({ "name": "Ops", "permissions": [] }), 400),
        (&root, "POST roles", json!({ "name": "x", "permissions": ["jobs:eat"] }), 400),
        (&root, "PATCH roles/2", json!({ "permissions": ["jobs"] }), 409),
        (&root, "DELETE roles/1", json!({}), 409),
        (&root, "DELETE roles/4", json!({}), 409),
        (&root, "DELETE users/3", json!({}), 200),
        (&ops, "GET clusters", json!({}), 401),
        (&root, "DELETE roles/4", json!({}), 200),
        (&root, "PATCH users/2", json!({ "role": "ops" }), 422),
    ])
    .await;
    assert_eq!(api.get("personal-access-tokens?user_id=3", &root).await, json!([]));
}

#[tokio::test]
async fn nobody_gives_more_by_a_role_a_user_a_mapping_or_a_token() {
    let api = Api::new().await;
    let hr = api.of_role("hr", &["users", "roles", "oidc-providers", "jobs:read"]).await;
    let (tenant, looker) =
        (api.tenant(&[1]).await, api.token(1, &["jobs:read", "personal-access-tokens"]).await);
    let provider = |role: &str| {
        json!({
            "name": "corp", "issuer": "http://127.0.0.1:1", "client_id": "d7y", "client_secret": "s",
            "external_url": "https://d7y.example", "mappings": [{ "group": "*", "role": role }],
        })
    };
    api.follow(&[
        (&hr, "POST roles", json!({ "name": "more", "permissions": ["jobs"] }), 403),
        (&hr, "POST roles", json!({ "name": "less", "permissions": ["jobs:read"] }), 200),
        (&hr, "PATCH roles/4", json!({ "permissions": ["users", "roles", "audits:read"] }), 403),
        (&hr, "PATCH users/3", json!({ "role": "root" }), 403),
        (&hr, "PATCH users/4", json!({ "clusters": null }), 403),
        (&hr, "POST users", json!({ "name": "ann", "role": "root", "clusters": [1] }), 403),
        (&hr, "POST users", json!({ "name": "bob", "role": "less" }), 200),
        (&hr, "PATCH users/5", json!({ "role": "less", "clusters": [1] }), 200),
        (&hr, "POST oidc-providers", provider("root"), 403),
        (&hr, "POST oidc-providers", provider("less"), 424),
        (&tenant, "PATCH users/4", json!({ "clusters": null }), 403),
        (&tenant, "DELETE personal-access-tokens/1", json!({}), 404),
        (&looker, "POST personal-access-tokens", json!({ "name": "x", "scopes": ["jobs"] }), 403),
        (&looker, "POST personal-access-tokens", json!({ "name": "x", "scopes": ["jobs:read"] }), 200),
    ])
    .await;
}

#[tokio::test]
async fn the_last_root_of_all_clusters_with_a_password_stays() {
    let api = Api::new().await;
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    api.manager.db.vouch(vouched(), Timestamp::now()).await.unwrap();
    api.follow(&[
        (&root, "DELETE users/1", json!({}), 409),
        (&root, "PATCH users/1", json!({ "clusters": [1] }), 409),
        (&root, "PATCH users/3", json!({ "clusters": [9] }), 422),
        (&root, "PATCH users/4", json!({ "role": "guest" }), 409),
        (&root, "PATCH users/3", json!({ "state": "enable" }), 200),
        (&tenant, "GET users", json!({}), 403),
        (&root, "PATCH users/3", json!({ "clusters": null }), 200),
        (&tenant, "PATCH users/1", json!({ "clusters": [] }), 200),
        (&root, "GET clusters/1", json!({}), 404),
    ])
    .await;
    api.manager.db.restore_root("root", "new", Timestamp::now()).await.unwrap();
    api.get("clusters/1", &root).await;
}

#[tokio::test]
async fn nobody_lets_a_root_in_by_deleting_or_changing_what_keeps_him_out() {
    let api = Api::new().await;
    let (hr, root) = (api.of_role("hr", &["users", "oidc-providers"]).await, api.token(1, &[]).await);
    api.manager.db.vouch(vouched(), Timestamp::now()).await.unwrap();
    add_provider(&api).await;
    api.follow(&[
        (&root, "PATCH users/4", json!({ "state": "disable" }), 200),
        (&hr, "DELETE users/4", json!({}), 403),
        (&hr, "PATCH oidc-providers/1", json!({ "mappings": [], "groups_claim": "nickname" }), 403),
        (&hr, "DELETE oidc-providers/1", json!({}), 403),
        (&root, "DELETE users/4", json!({}), 200),
        (&root, "DELETE oidc-providers/1", json!({}), 200),
    ])
    .await;
}

#[tokio::test]
async fn strangers_do_not_close_the_way_to_a_provider() {
    let api = Api::new().await;
    add_provider(&api).await;
    for _ in 0..30 {
        let junk = json!({ "provider": "corp", "code": "x", "state": "y" });
        api.expect(401, "POST sign-in/finish", "", junk).await;
    }
}

async fn add_provider(api: &Api) {
    let (name, mappings) = ("corp".into(), r#"[{"group":"*","role":"root"}]"#.into());
    let mut corp = provider::Model { name, mappings, ..Default::default() };
    corp.encrypt(&api.manager.vault, "s").unwrap();
    api.manager.db.add_provider(corp).await.unwrap();
}

fn vouched() -> Vouched {
    let (provider, subject, name) = ("ldap".into(), "1".into(), "ann".into());
    Vouched { provider, seen: None, subject, name, groups: Vec::new(), role: UserRole::Root, clusters: None }
}

#[tokio::test]
async fn the_tokens_of_a_providers_user_rest_a_month_after_his_last_sign_in() {
    let api = Api::new().await;
    let (db, days) =
        (&api.manager.db, |days: u64| Timestamp::now().minus(Duration::from_secs(days * 86_400)));
    let token = api.token(db.vouch(vouched(), days(31)).await.unwrap().id, &[]).await;
    api.expect(401, "GET jobs", &token, json!({})).await;
    db.vouch(vouched(), days(29)).await.unwrap();
    api.get("jobs", &token).await;
}

#[tokio::test]
async fn a_token_shows_its_prefix_and_its_last_use_to_within_a_minute() {
    let api = Api::new().await;
    let (root, db) = (api.token(1, &[]).await, &api.manager.db);
    let made = api.expect(200, "POST personal-access-tokens", &root, json!({ "name": "ci" })).await;
    let (secret, path) = (made["token"].as_str().unwrap(), "/api/v1/personal-access-tokens?name=ci");
    let listed = api.get(path, &root).await;
    assert_eq!((&listed[0]["prefix"], &listed[0]["last_used_at"]), (&json!(secret[..12]), &Value::Null));
    for (ago, is_noted) in [(70, true), (5, false)] {
        let then = Timestamp::now().minus(Duration::from_secs(ago));
        let row = async || db.token_by_id(2).await.unwrap().unwrap();
        db.note_use(&row().await, then).await.unwrap();
        // A note that a loaded machine has not written in time comes with a later request.
        for _ in 0..5 {
            api.get("jobs", &format!("Bearer {secret}")).await;
        }
        assert_eq!(row().await.last_used_at != Some(then.0), is_noted, "{ago} s ago");
    }
}

#[tokio::test]
async fn an_administrator_ends_the_sessions_of_others() {
    let api = Api::new().await;
    let (db, now) = (&api.manager.db, Timestamp::now());
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    let guest = db.user(2).await.unwrap().unwrap();
    db.add_session(&guest, "h".into(), "192.0.2.1".into(), now..now.plus(Duration::from_secs(900)))
        .await
        .unwrap();
    assert_eq!(api.get("users/2/sessions", &root).await[0]["address"], "192.0.2.1");
    api.follow(&[
        (&tenant, "DELETE sessions/1", json!({}), 404),
        (&root, "DELETE sessions/1", json!({}), 200),
    ])
    .await;
    assert!(db.session("h", now).await.unwrap().is_none());
}

#[tokio::test]
async fn the_export_has_every_record_once_with_its_outcome_and_strangers_cause_few() {
    let api = Api::new().await;
    let (root, db) = (api.token(1, &[]).await, &api.manager.db);
    let after = async |id: i64| -> Vec<i64> {
        let records = api.get(&format!("audits/export?after={id}"), &root).await;
        records.as_array().unwrap().iter().map(|record| record["id"].as_i64().unwrap()).collect()
    };
    let now = Timestamp::now().0;
    for (created_at, status) in [(now - 600_000, 0), (now, 200), (now, 0), (now, 403)] {
        db.add_audit(audit::Model { created_at, status, ..Default::default() }, Duration::MAX).await.unwrap();
    }
    assert_eq!(after(0).await, [1, 2]);
    db.finish_audit(3, 200, String::new()).await.unwrap();
    assert_eq!(after(2).await, [3, 4]);
    for _ in 0..60 {
        api.expect(401, "GET jobs", "Bearer hunter2", json!({})).await;
    }
    assert!((20..25).contains(&after(4).await.len()));
    assert_eq!(api.get("audits?search=hunter2", &root).await, json!([]));
}
