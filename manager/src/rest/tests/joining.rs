use d7y_identity::{Application, ClusterConfig, ClusterSecret, Component, JoinToken, PublicKey, Registrar};

use super::*;

const TOKENS: &str = "/api/v1/join-tokens";

impl Api {
    /// Gives the manager a cluster's secret, and returns that.
    pub(super) fn become_an_authority(&mut self) -> String {
        let (secret_file, secret) =
            (self._directory.path().join("secret"), ClusterSecret::generate().expose());
        std::fs::write(&secret_file, &secret).unwrap();
        let config = ClusterConfig { secret_file, ..ClusterConfig::default() };
        let identity = Identity::open(&config, "test", &[Component::Manager], [127, 0, 0, 1].into()).unwrap();
        let manager = self.manager_mut();
        manager.issuing =
            crate::issuing::Issuing::new(manager.issuing.life, identity.clone(), Clock::system());
        manager.identity = identity;
        secret
    }

    pub(super) async fn lets_join(&self, name: &str, key: u8, made: &Value) -> bool {
        let token: JoinToken = made["token"].as_str().unwrap().parse().unwrap();
        let application =
            Application { key: PublicKey([key; 32]), name: name.into(), token: Some(token.secret()) };
        crate::hosts::Hosts(self.manager.clone()).decide(application, [127, 0, 0, 1].into()).await.is_ok()
    }
}

#[tokio::test]
async fn a_host_joins_with_a_token_of_the_api_and_is_revoked_there() {
    let mut api = Api::new().await;
    api.become_an_authority();
    let root = api.token(1, &["hosts"]).await;
    let made = api.ask(Method::POST, TOKENS, Some(&root), &json!({ "roles": ["seed"], "uses": 3 })).await.1;
    assert!(api.lets_join("seed-1", 1, &made).await);
    let listed = api.get(TOKENS, &root).await;
    assert!(listed[0]["uses_left"] == 2 && listed[0].get("token").is_none(), "{listed}");
    let hosts = api.get("hosts?search=SEED-&sort=-revoked_at", &root).await;
    assert!(hosts[0]["roles"] == "seed" && hosts[0]["revoked_at"].is_null(), "{hosts}");
    for path in ["/api/v1/hosts/seed-1", "/api/v1/join-tokens/1"] {
        for expected in [200, 404] {
            api.expect(expected, &format!("DELETE {path}"), &root, Value::Null).await;
        }
    }
    assert_eq!(api.manager.identity.revoked().into_iter().collect::<Vec<_>>(), [PublicKey([1; 32])]);
    assert!(!api.lets_join("seed-2", 2, &made).await);
    let audits = api.get("audits", &api.token(1, &[]).await).await.to_string();
    assert!(audits.contains("uses") && !audits.contains(made["token"].as_str().unwrap()), "{audits}");
}

#[tokio::test]
async fn join_tokens_that_cannot_be_are_refused() {
    let mut api = Api::new().await;
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    assert_eq!(api.ask(Method::POST, TOKENS, Some(&root), &json!({})).await.0, 409);
    api.become_an_authority();
    let short = json!({ "name": "short", "expired_at": pages::time(Timestamp::now().0 + 7_200_000) });
    let short = bearer(&api.expect(200, "POST personal-access-tokens", &root, short).await);
    for (by, body, expected) in [
        (&root, json!({ "roles": ["manager"] }), 400),
        (&root, json!({ "name": "a", "uses": 2 }), 400),
        (&root, json!({ "ttl": "400days" }), 400),
        (&tenant, json!({}), 403),
        (&short, json!({ "ttl": "3h" }), 403),
        (&short, json!({}), 200),
    ] {
        api.expect(expected, "POST join-tokens", by, body).await;
    }
}

#[tokio::test]
async fn kubernetes_node_replaces_only_a_node_of_its_name() {
    let mut api = Api::new().await;
    api.become_an_authority();
    let root = api.token(1, &["hosts"]).await;
    let made = api.ask(Method::POST, TOKENS, Some(&root), &json!({ "roles": ["seed"] })).await.1;
    assert!(api.lets_join("seed", 1, &made).await);
    let (db, now) = (&api.manager.db, api.manager.clock.wall());
    let admit = async |key, name| db.admit_node(key, name, now..now).await.unwrap();
    assert!(admit("thief", "seed").await.is_err());
    let (first, second) = (admit("first", "n1").await.unwrap(), admit("second", "n1").await.unwrap());
    assert_eq!(db.revoked_keys(now).await.unwrap(), ["first"]);
    // The deletion of the first Node is noticed only after its successor has joined.
    assert!(!db.revoke_host_by_id(first.id, now).await.unwrap());
    assert_eq!(db.kubernetes_nodes().await.unwrap(), [second]);
}

#[tokio::test]
async fn kubernetes_tokens_are_refused_unless_configured() {
    let mut api = Api::new().await;
    api.become_an_authority();
    let token = Some("kubernetes:token".to_owned());
    let application = Application { key: PublicKey([1; 32]), name: "n1".into(), token };
    let hosts = crate::hosts::Hosts(api.manager.clone());
    let refusal = hosts.decide(application, [127, 0, 0, 1].into()).await.unwrap_err();
    assert!(refusal.contains("hosts.kubernetesServiceAccount"), "{refusal}");
}
