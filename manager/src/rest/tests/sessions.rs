use d7y_manager_db::entity::audit;

use super::*;

type Headers = Vec<(&'static str, String)>;

impl Api {
    /// As a browser asks: with these headers in place of a login.
    async fn send(&self, request: &str, headers: &[(&str, String)], body: Value) -> http::Response<Value> {
        let (method, path) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        let (head, body) = self.exchange(request, &body.to_string()).await;
        http::Response::from_parts(head, body)
    }

    async fn sign_in(&self, name: &str) -> Headers {
        let answer = self.send("POST sessions", &[], json!({ "name": name, "password": PASSWORD })).await;
        let (cookie, attributes) =
            answer.headers()[header::SET_COOKIE].to_str().unwrap().split_once(';').unwrap();
        assert!(attributes.ends_with("HttpOnly; SameSite=Strict; Secure"), "{attributes}");
        vec![
            ("cookie", format!("other=é; {cookie}")),
            ("x-csrf-token", answer.body()["csrf_token"].as_str().unwrap().into()),
        ]
    }

    async fn knows(&self, headers: &[(&str, String)]) -> bool {
        self.send("GET user", headers, Value::Null).await.status().is_success()
    }
}

#[tokio::test]
async fn neither_half_of_a_session_is_of_use_alone() {
    let api = Api::new().await;
    let (first, second) = (api.sign_in("root").await, api.sign_in("root").await);
    assert!(api.knows(&first).await);
    let bearer = ("authorization", format!("Bearer {}", first[1].1));
    for part in [&first[..1], &first[1..], &[first[0].clone(), second[1].clone()], &[bearer]] {
        assert!(!api.knows(part).await, "{part:?}");
    }
}

#[tokio::test]
async fn a_session_ends_with_signing_out_a_new_password_and_its_user() {
    let api = Api::new().await;
    let root = api.sign_in("root").await;
    api.send("POST users", &root, json!({ "name": "ann", "password": PASSWORD, "role": "guest" })).await;
    let reset = json!({ "old_password": PASSWORD, "new_password": PASSWORD });
    for (request, body) in [
        ("DELETE sessions/2", Value::Null),
        ("POST users/3/reset_password", reset),
        ("PATCH users/3", json!({ "state": "disable" })),
    ] {
        let ann = api.sign_in("ann").await;
        assert_eq!(api.send("DELETE sessions/1", &ann, Value::Null).await.status(), 404);
        let by = if request.starts_with("PATCH") { &root } else { &ann };
        api.send(request, by, body).await;
        api.send("PATCH users/3", &root, json!({ "state": "enable" })).await;
        assert!(!api.knows(&ann).await && api.knows(&root).await, "{request}");
    }
    let (db, now) = (&api.manager.db, Timestamp::now());
    let checked = db.user(1).await.unwrap().unwrap();
    db.add_session(&checked, "old".into(), String::new(), now..now).await.unwrap().unwrap();
    assert!(db.session("old", now).await.unwrap().is_none());
    db.restore_root("root", "another", now).await.unwrap();
    assert!(!api.knows(&root).await);
    assert!(db.add_session(&checked, "late".into(), String::new(), now..now).await.unwrap().is_none());
}

#[tokio::test]
async fn every_change_and_refusal_has_a_record_and_none_has_a_secret() {
    let api = Api::new().await;
    let (root, guest) = (api.token(1, &[]).await, api.token(2, &[]).await);
    let login = |key: &str, value: &str| json!({ key: value, "username": "u", "password": PASSWORD });
    let requests = [
        ("users", &root, json!({ "name": "ann", "role": "guest" })),
        ("personal-access-tokens", &guest, json!({ "name": "mine" })),
        ("registry-credentials", &root, login("registry", "r.example")),
        ("jobs", &root, json!({ "type": "preheat", "args": login("url", "r.example/a") })),
        ("clusters", &guest, json!({ "name": "theirs" })),
        ("sessions", &guest, json!({ "name": PASSWORD, "password": "root" })),
    ];
    let mut secrets = vec![PASSWORD.to_owned()];
    for (path, by, body) in requests {
        let answer = api.ask(Method::POST, &format!("/api/v1/{path}"), Some(by), &body).await.1;
        secrets.extend(["token", "password"].iter().filter_map(|key| answer[key].as_str().map(String::from)));
    }
    api.ask(Method::PATCH, "/api/v1/users/3", Some(&root), &json!({ "role": "root" })).await;
    let records = api.get("audits", &root).await;
    let said: Vec<_> = records
        .as_array()
        .unwrap()
        .iter()
        .map(|row| format!("{} {}", row["actor"].as_str().unwrap(), row["status"]))
        .collect();
    assert_eq!(said, ["root 200", " 401", "guest 403", "root 200", "root 200", "guest 200", "root 200"]);
    assert_eq!(
        [&records[0]["before"]["role"], &records[0]["after"]["role"], &records[0]["credential"]],
        ["guest", "root", "token 1"]
    );
    assert!(
        secrets.len() == 3 && secrets.iter().all(|secret| !records.to_string().contains(secret)),
        "{records}"
    );
    let found = api.send("GET audits?per_page=1&search=ann", &[("authorization", root)], Value::Null).await;
    assert_eq!(found.headers()["x-total-count"], "2");
    assert!(
        found.headers()[header::LINK]
            .to_str()
            .unwrap()
            .starts_with("</api/v1/audits?search=ann&page=2&per_page=1>")
    );
}

#[tokio::test]
async fn records_go_by_age_and_a_wrong_clock_takes_few() {
    let api = Api::new().await;
    for created_at in [0, 1, 2, 3, 1_000_000] {
        api.manager
            .db
            .add_audit(audit::Model { created_at, ..Default::default() }, Duration::from_secs(1))
            .await
            .unwrap();
    }
    let kept = api.manager.db.audits(&d7y_manager_db::Selection::page(1, 10)).await.unwrap().0;
    assert_eq!(kept.iter().map(|row| row.id).collect::<Vec<_>>(), [5, 4, 3]);
}
