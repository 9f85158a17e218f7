//! Faults that were reported in other projects with the same features. Each test names its reports.

use std::net::Ipv4Addr;

use d7y_manager_db::JobState;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::*;
use crate::auth::throttle::Try;

const HOUR: Duration = Duration::from_secs(3600);
const IMAGE: &str = "r.example/app:1";

/// goharbor/harbor#21251: an account could not create one with a part of its own rights.
#[tokio::test]
async fn token_creates_a_token_that_only_reads_what_it_may_write() {
    let api = Api::new().await;
    let maker = api.token(1, &["jobs", "personal-access-tokens"]).await;
    let new = json!({ "name": "reader", "scopes": ["jobs:read"] });
    let reader = bearer(&api.expect(200, "POST personal-access-tokens", &maker, new).await);
    api.get("jobs", &reader).await;
    api.expect(403, "POST jobs", &reader, preheat()).await;
}

/// plone/Products.CMFPlone#3937: a new user got the rights of a deleted user of that name.
/// goharbor/harbor#96: the name could not be used again. portainer/portainer#1650: the session went on.
#[tokio::test]
async fn user_with_the_name_of_a_deleted_user_inherits_nothing() {
    let (api, root) = Api::with_root().await;
    let (first, ann) = (add_ann(&api, &root).await, basic("ann", PASSWORD));
    let (token, session) = (api.token(first, &[]).await, Session::of_ann(&api).await);
    api.expect(200, "POST jobs", &token, preheat()).await;
    api.expect(200, "POST schedules", &token, schedule("0 3 * * *")).await;
    assert_eq!(session.status(&api, Method::GET, "user").await, 200);
    api.expect(200, &format!("DELETE users/{first}"), &root, Value::Null).await;

    assert_ne!(add_ann(&api, &root).await, first);
    assert_eq!(session.status(&api, Method::GET, "user").await, 401);
    api.expect(401, "GET user", &token, Value::Null).await;
    api.expect(403, "DELETE jobs/1", &ann, Value::Null).await;
    for list in ["schedules", "sessions", "user/personal-access-tokens"] {
        assert_eq!(api.get(list, &ann).await, json!([]), "{list}");
    }
    assert_eq!(api.get("jobs/1", &root).await["user_id"], first);
}

/// grafana/grafana#12549: a name that was typed in another letter case could not sign in.
#[tokio::test]
async fn sign_in_ignores_the_letter_case_of_the_name() {
    let (api, root) = Api::with_root().await;
    let id = add_ann(&api, &root).await;
    for name in ["ann", "Ann", "ANN"] {
        assert_eq!(api.get("user", &basic(name, PASSWORD)).await["id"], id, "{name}");
    }
    api.expect(401, "GET user", &basic("Ann", &PASSWORD.to_uppercase()), Value::Null).await;
}

/// grafana/grafana#87588: each letter case of a name had its own allowance of wrong passwords.
#[tokio::test]
async fn throttle_holds_for_every_letter_case_of_a_name() {
    let (api, root) = Api::with_root().await;
    add_ann(&api, &root).await;
    lock_out(&api, "ann").await;
    for name in ["Ann", "ANN"] {
        api.expect(429, "GET user", &basic(name, PASSWORD), Value::Null).await;
    }
}

/// grafana/grafana#30161: a user who had tried too many passwords was still refused after a reset.
#[tokio::test]
async fn password_reset_ends_the_wait_of_its_user_only() {
    let (api, root) = Api::with_root().await;
    let id = add_ann(&api, &root).await;
    lock_out(&api, "ann").await;
    lock_out(&api, "root").await;
    let made = api.expect(200, &format!("POST users/{id}/password"), &root, Value::Null).await;
    api.get("user", &basic("ann", made["password"].as_str().unwrap())).await;
    api.expect(429, "GET user", &basic("root", PASSWORD), Value::Null).await;
}

/// goharbor/harbor#7296: stopping a job that had not begun failed. goharbor/harbor#12121: so did stopping one that had ended.
#[tokio::test]
async fn stop_succeeds_in_every_state_and_the_first_ending_stays() {
    let (api, root) = Api::with_root().await;
    let end = async |id: i64, state: JobState| {
        api.manager.db.end_job(id, state, "over", (Timestamp::now(), Timestamp::now())).await.unwrap();
    };
    for (ended, expected) in
        [(None, "stopped"), (Some(JobState::Success), "done"), (Some(JobState::Failure), "failed")]
    {
        let id = api.expect(200, "POST jobs", &root, preheat()).await["id"].as_i64().unwrap();
        if let Some(state) = ended {
            end(id, state).await;
        }
        for _ in 0..2 {
            api.expect(200, &format!("DELETE jobs/{id}"), &root, Value::Null).await;
            assert_eq!(api.get(&format!("jobs/{id}"), &root).await["outcome"], expected);
        }
        // The job's driver may report its result after the stop.
        end(id, JobState::Success).await;
        assert_eq!(api.get(&format!("jobs/{id}"), &root).await["outcome"], expected);
    }
}

/// goharbor/harbor#17862: a policy's run was still in progress after its jobs had been stopped.
#[tokio::test]
async fn schedule_shows_a_stopped_run_and_runs_again() {
    let (api, root) = Api::with_root().await;
    api.expect(200, "POST schedules", &root, schedule("0 3 * * *")).await;
    let shown = async || {
        let shown = api.get("schedules/1", &root).await;
        json!([shown["last_job_id"], shown["last_outcome"]])
    };
    api.manager.run_schedules(Timestamp::now().plus(24 * HOUR)).await.unwrap();
    api.expect(200, "DELETE jobs/1", &root, Value::Null).await;
    assert_eq!(shown().await, json!([1, "stopped"]));
    api.manager.run_schedules(Timestamp::now().plus(48 * HOUR)).await.unwrap();
    assert_eq!(shown().await, json!([2, "running"]));
}

/// goharbor/harbor#23924: a date that does not exist was accepted, and kept a processor busy.
#[tokio::test]
async fn schedule_refuses_a_date_that_never_comes() {
    let (api, root) = Api::with_root().await;
    let leap_day = api.expect(200, "POST schedules", &root, schedule("0 3 29 2 *")).await;
    for cron in ["0 3 30 2 *", "0 3 31 4 *"] {
        api.refuses("never matches", "POST schedules", &root, schedule(cron)).await;
        api.refuses("never matches", "PATCH schedules/1", &root, json!({ "cron": cron })).await;
    }
    assert_eq!(api.get("schedules", &root).await, json!([leap_day]));
}

/// argoproj/argo-workflows#8137: a run at 2:00 was skipped on the day when daylight saving time began.
#[tokio::test]
async fn schedule_stays_in_utc_and_refuses_a_time_zone() {
    let (api, root) = Api::with_root().await;
    for cron in ["CRON_TZ=America/New_York 0 2 * * *", "0 2 * * * America/New_York"] {
        api.refuses("in UTC", "POST schedules", &root, schedule(cron)).await;
    }
    let zoned = json!({ "cron": "0 2 * * *", "image": IMAGE, "timezone": "America/New_York" });
    api.expect(422, "POST schedules", &root, zoned).await;
    api.expect(200, "POST schedules", &root, schedule("0 2 * * *")).await;
    // New York has no 2:00 on 8 March 2099.
    for (now, next) in [("07", "08"), ("08", "09")] {
        let now = chrono::DateTime::parse_from_rfc3339(&format!("2099-03-{now}T02:00:00Z")).unwrap();
        api.manager.run_schedules(Timestamp(now.timestamp_millis())).await.unwrap();
        assert_eq!(api.get("schedules/1", &root).await["next_at"], format!("2099-03-{next}T02:00:00.000Z"));
    }
}

/// goharbor/harbor#21774: the record of a sign-out had no user. authgear/authgear-server#1817: a deletion removed the user from records.
#[tokio::test]
async fn audit_names_the_user_of_a_sign_out_also_after_their_deletion() {
    let (api, root) = Api::with_root().await;
    let id = add_ann(&api, &root).await;
    assert_eq!(Session::of_ann(&api).await.status(&api, Method::DELETE, "sessions/1").await, 200);
    api.expect(200, &format!("DELETE users/{id}"), &root, Value::Null).await;
    let record = &api.get("audits?actor=ann&method=DELETE", &root).await[0];
    assert_eq!([&record["action"], &record["target"]], ["End a session", "0.0.0.0 (ann)"]);
}

/// rancher/rancher#7552: the record of a password change had the password.
#[tokio::test]
async fn audit_of_a_password_change_has_neither_password() {
    const NEW: &str = "a newer secret";
    let (api, root) = Api::with_root().await;
    for (body, status) in [
        (json!({ "old_password": NEW, "new_password": PASSWORD }), 403),
        (json!({ "old_password": PASSWORD, "new_password": NEW.repeat(20) }), 400),
        (json!({ "old_password": PASSWORD, "password": NEW }), 422),
        (json!({ "old_password": PASSWORD, "new_password": NEW }), 200),
    ] {
        api.expect(status, "POST users/1/reset_password", &root, body).await;
        assert_eq!(api.get("audits?actor=root", &root).await[0]["status"], status);
    }
    let records = api.get("audits/export", &root).await.to_string();
    assert!(!records.contains(PASSWORD) && !records.contains(NEW), "{records}");
}

/// goharbor/harbor#7576: the test of a registry passed for an ordinary web site.
#[tokio::test]
async fn registry_login_test_does_not_pass_for_a_web_site() {
    let (api, root) = Api::with_root().await;
    for (status, expected) in [(StatusCode::OK, "inconclusive"), (StatusCode::NOT_FOUND, "unreachable")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let page = move || async move { (status, axum::response::Html("<h1>Welcome</h1>")) };
        let site = axum::Router::new().fallback(page);
        tokio::spawn(async move { axum::serve(listener, site).await });
        assert_eq!(store_and_test(&api, &root, &host, PASSWORD).await, expected);
    }
}

/// goharbor/harbor#3661: after an edit, the test did not send the stored password.
#[tokio::test]
async fn registry_login_test_uses_the_password_that_is_stored_now() {
    let (api, root) = Api::with_root().await;
    let access = Access::Token { login: Login::Password("robot", PASSWORD), uses: 100 };
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    for (password, expected) in [(PASSWORD, "accepted"), ("mistyped", "refused"), (PASSWORD, "accepted")] {
        assert_eq!(store_and_test(&api, &root, &registry.host(), password).await, expected);
    }
}

fn preheat() -> Value {
    json!({ "type": "preheat", "args": { "url": IMAGE } })
}

fn schedule(cron: &str) -> Value {
    json!({ "cron": cron, "image": IMAGE })
}

async fn add_ann(api: &Api, root: &str) -> i64 {
    let new = json!({ "name": "ann", "role": "preheater", "password": PASSWORD });
    api.expect(200, "POST users", root, new).await["id"].as_i64().unwrap()
}

/// Signs in once, and then uses up the user's wrong passwords. They are dated an hour ahead, so that the wait outlasts the test.
async fn lock_out(api: &Api, name: &str) {
    api.get("user", &basic(name, PASSWORD)).await;
    let (wrong, later) = (Try::new(Ipv4Addr::UNSPECIFIED.into(), name), Instant::now() + HOUR);
    while api.manager.logins.throttle.lock().admit(wrong, later).is_ok() {}
    api.expect(429, "GET user", &basic(name, PASSWORD), Value::Null).await;
}

/// Stores a login, and returns the result of its test.
async fn store_and_test(api: &Api, root: &str, registry: &str, password: &str) -> Value {
    let login = json!({ "registry": registry, "username": "robot", "password": password });
    api.expect(200, "POST registry-credentials", root, login).await;
    let listed = api.get(&format!("registry-credentials?registry={registry}"), root).await;
    let test = format!("POST registry-credentials/{}/test", listed[0]["id"]);
    api.expect(200, &test, root, json!({})).await["result"].clone()
}

struct Session {
    cookie: String,
    csrf_token: String,
}

impl Session {
    async fn of_ann(api: &Api) -> Self {
        let login = json!({ "name": "ann", "password": PASSWORD }).to_string();
        let (head, body) = api.exchange(Request::post("/api/v1/sessions"), &login).await;
        let cookie = head.headers[header::SET_COOKIE].to_str().unwrap().split(';').next().unwrap();
        Self { cookie: cookie.to_owned(), csrf_token: body["csrf_token"].as_str().unwrap().to_owned() }
    }

    async fn status(&self, api: &Api, method: Method, path: &str) -> StatusCode {
        let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
        let request = request.header(header::COOKIE, &self.cookie).header("x-csrf-token", &self.csrf_token);
        api.exchange(request, "null").await.0.status
    }
}
