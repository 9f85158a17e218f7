use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};

use super::*;
use crate::auth::pace::{Cost, Payer};

const STORE: &str = "POST registry-credentials";

fn login(registry: &str, password: &str) -> Value {
    json!({ "registry": registry, "username": "robot", "password": password })
}

/// Stores a login for a new registry that has the image `app:1`. Returns the request that tests it.
async fn registry_with(api: &Api, root: &str, access: Access, password: &str) -> (FakeRegistry, String) {
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    registry.add_image("app", "1", &[]);
    api.expect(200, STORE, root, login(&registry.host(), password)).await;
    let listed = api.get(&format!("registry-credentials?registry={}", registry.host()), root).await;
    (registry, format!("POST registry-credentials/{}/test", listed[0]["id"]))
}

#[tokio::test]
async fn registry_login_test_says_only_what_it_has_shown() {
    let (api, root) = Api::with_root().await;
    let basic = || Access::Basic("robot", PASSWORD);
    let tokens = |login| Access::Token { login, uses: 100 };
    for (access, password, tag, expected) in [
        (basic(), PASSWORD, None, "accepted"),
        (basic(), PASSWORD, Some(1), "accepted"),
        (basic(), PASSWORD, Some(2), "inconclusive"),
        (basic(), "mistyped", None, "refused"),
        (basic(), "mistyped", Some(1), "refused"),
        (Access::Expiring("robot", PASSWORD), "mistyped", None, "refused"),
        (tokens(Login::Password("robot", PASSWORD)), PASSWORD, None, "accepted"),
        (tokens(Login::Password("robot", PASSWORD)), "mistyped", None, "refused"),
        (tokens(Login::Hidden("robot", PASSWORD)), PASSWORD, None, "inconclusive"),
        (tokens(Login::Hidden("robot", PASSWORD)), PASSWORD, Some(1), "accepted"),
        (Access::Open, "mistyped", None, "inconclusive"),
        (Access::Open, "mistyped", Some(1), "inconclusive"),
    ] {
        let case = format!("{access:?} {password} {tag:?}");
        let (registry, test) = registry_with(&api, &root, access, password).await;
        let image = tag.map(|tag| format!("{}/app:{tag}", registry.host()));
        let report = api.expect(200, &test, &root, json!({ "image": image })).await;
        assert_eq!(report["result"], expected, "{case}: {report}");
        assert!(!report.to_string().contains(password), "{report}");
    }
    let (registry, test) = registry_with(&api, &root, tokens(Login::Anybody), PASSWORD).await;
    registry.always_tokens(Turn::status(503));
    assert_eq!(api.expect(200, &test, &root, json!({})).await["result"], "unreachable");
}

#[tokio::test]
async fn registry_login_test_stays_at_its_registry_and_is_paced() {
    let (api, root) = Api::with_root().await;
    let (registry, test) = registry_with(&api, &root, Access::Open, PASSWORD).await;
    let other = FakeRegistry::start_with(Access::Basic("robot", PASSWORD), Ending::Orderly).await;
    let elsewhere = json!({ "image": format!("{}/app:1", other.host()) });
    api.refuses("must be in this registry", &test, &root, elsewhere).await;
    assert!(other.seen().is_empty() && registry.seen().is_empty());
    let path = test.replace("POST ", "/api/v1/");
    for _ in 0..100 {
        // Uses up the allowance, which may grow again before the request arrives.
        while api.manager.logins.pace.admit(Payer::TokensOf(1), Cost::Question).is_ok() {}
        if api.ask(Method::POST, &path, Some(&root), &json!({})).await.0 == StatusCode::TOO_MANY_REQUESTS {
            return;
        }
    }
    panic!("the test of a login is not paced");
}

#[tokio::test]
async fn registry_logins_are_stored_by_host_and_replaced_only_on_request() {
    let (api, root) = Api::with_root().await;
    for typed in ["r.example:5000", "https://R.example:5000/", " r.example:5000 ", "http://r.example:5000"] {
        api.expect(200, STORE, &root, login(typed, PASSWORD)).await;
    }
    for typed in ["https://r.example/v2/", "r example", "harbor", "https://me:x@r.example"] {
        api.refuses("host or host:port", STORE, &root, login(typed, PASSWORD)).await;
    }
    let second =
        json!({ "registry": "r.example:5000/", "username": "ann", "password": "x", "replace": false });
    api.expect(409, STORE, &root, second).await;
    let listed = api.get("registry-credentials", &root).await;
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert_eq!([&listed[0]["registry"], &listed[0]["username"]], ["r.example:5000", "robot"]);
    let stored = api.get("audits?status=200&sort=id", &root).await;
    assert_eq!([&stored[0]["after"]["replaced"], &stored[1]["after"]["replaced"]], [false, true]);
    assert!(!format!("{listed}{}", api.get("audits", &root).await).contains(PASSWORD));
}
