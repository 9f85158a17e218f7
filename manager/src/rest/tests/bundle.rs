use d7y_manager_db::JobState;

use super::surveys::peer;
use super::*;
use crate::Config;

#[tokio::test]
async fn secrets_are_planted_everywhere_and_the_bundle_has_none() {
    let mut api = Api::new().await;
    let mut secrets = vec!["planted".to_owned(), PASSWORD.to_owned(), api.become_an_authority()];
    let mut config = Config { initial_root_password: Secret::new("planted"), ..Config::default() };
    config.secrets.key = Secret::new("planted");
    config.origin.proxy = Some("http://me:p@planted@proxy.example:3128".into());
    config.tracing.otlp.endpoint = "http://planted@collector.example:4317".into();
    api.manager_mut().config = config;
    let root = api.token(1, &[]).await;
    let login = json!({ "url": "r.example/a", "username": "planted", "password": "planted" });
    let stored = json!({ "registry": "r.example", "username": "planted", "password": "planted" });
    let header = json!({ "url": "r.example/b", "headers": { "Authorization": "Bearer planted" } });
    let pasted = format!("use {}", root.trim_start_matches("Bearer "));
    for (path, body) in [
        ("users", json!({ "name": "ann", "role": "guest", "password": "planted!" })),
        ("personal-access-tokens", json!({ "name": "mine" })),
        ("join-tokens", json!({})),
        ("registry-credentials", stored),
        ("jobs", json!({ "type": "preheat", "bio": "planted", "args": login })),
        ("jobs", json!({ "type": "preheat", "args": header })),
        ("clusters", json!({ "name": "second", "bio": pasted })),
    ] {
        let made = api.expect(200, &format!("POST {path}"), &root, body).await;
        secrets.extend(made["token"].as_str().map(String::from));
    }
    secrets.push(root.trim_start_matches("Bearer ").to_owned());
    let note = "\"https://store.example/blob?signature=planted\" refused Basic planted";
    api.manager.db.end_job(1, JobState::Failure, note, (Timestamp::now(), Timestamp::now())).await.unwrap();
    api.survey(vec![(1, vec![peer("node-7", 0, "s3://key:planted@bucket/a fails")])]).await;
    api.manager.health.fail("database", "postgres://d7y:planted@db.example/d7y is away");

    let bundle = api.get("support/bundle", &root).await.to_string();
    let settings = api.get("support/settings", &root).await.to_string();
    for secret in secrets {
        assert!(!bundle.contains(&secret) && !settings.contains(&secret), "{secret}: {bundle}");
    }
    let kept = [
        "proxy.example:3128",
        api.manager.db.product(),
        "second",
        "scheduler-1",
        "node-7",
        "bucket/a fails",
        "db.example",
    ];
    for part in kept.into_iter().chain(["r.example/b", "store.example/blob", "d7y_manager_"]) {
        assert!(bundle.contains(part), "{part}: {bundle}");
    }
    for path in ["/api/v1/support/bundle", "/api/v1/support/settings", "/api/v1/hosts"] {
        let tenant = api.tenant(&[1]).await;
        assert_eq!(api.ask(Method::GET, path, Some(&tenant), &Value::Null).await.0, 403);
    }
}
