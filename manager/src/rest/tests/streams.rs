use axum::body::BodyDataStream;
use d7y_manager_db::JobState;
use futures_util::StreamExt;

use super::*;
use crate::changes::{Audience, Glance, Topic};

struct Ear(BodyDataStream);

impl Ear {
    async fn open(router: &Router, login: &str) -> Result<Self, StatusCode> {
        let request = Request::get("/api/v1/live/events").header(header::AUTHORIZATION, login);
        let request = request.header(header::ACCEPT, "text/event-stream").body(Body::empty()).unwrap();
        let answer = router.clone().oneshot(request).await.unwrap();
        if answer.status() != StatusCode::OK {
            return Err(answer.status());
        }
        let mut ear = Self(answer.into_body().into_data_stream());
        assert_eq!(ear.next().await.unwrap(), "everything");
        Ok(ear)
    }

    async fn next(&mut self) -> Option<String> {
        let event = tokio::time::timeout(Duration::from_secs(60), self.0.next()).await.unwrap()?.unwrap();
        Some(str::from_utf8(&event).unwrap().strip_prefix("data: ").unwrap().trim().to_owned())
    }

    async fn until_survey(&mut self) -> String {
        let mut heard = Vec::new();
        while let Some(word) = self.next().await.filter(|word| word != "survey") {
            heard.push(word);
        }
        heard.join(" ")
    }
}

fn end_a_survey(api: &Api) {
    api.manager.changes.tell([(Topic::Survey, Audience::All)].into());
}

/// Only the database connects a change with its notice, as between two replicas.
#[tokio::test]
async fn each_hears_of_changes_and_a_tenant_not_of_those_elsewhere() {
    let api = Api::with_two_clusters().await;
    let (db, router) = (&api.manager.db, router(api.manager.clone()));
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    let mut ears = [Ear::open(&router, &root).await.unwrap(), Ear::open(&router, &tenant).await.unwrap()];
    let mut before = Glance::at(db).await.unwrap();
    let mut heard = async || {
        let now = Glance::at(db).await.unwrap();
        api.manager.changes.tell(now.since(&before));
        before = now;
        end_a_survey(&api);
        [ears[0].until_survey().await, ears[1].until_survey().await]
    };
    let job = |cluster: i64| json!({ "type": "preheat", "args": { "url": "app" }, "scheduler_cluster_ids": [cluster] });
    for (by, method, path, body, expected) in [
        (&root, Method::GET, "clusters", json!({}), ["", ""]),
        (&tenant, Method::POST, "users", json!({}), ["audits", ""]),
        (&tenant, Method::GET, "audits", json!({}), ["audits", ""]),
        (&root, Method::GET, "audits", json!({}), ["", ""]),
        (&root, Method::PATCH, "clusters/2", json!({ "bio": "x" }), ["everything", ""]),
        (&root, Method::PATCH, "clusters/1", json!({ "bio": "x" }), ["everything", "everything"]),
        (&root, Method::POST, "personal-access-tokens", json!({ "name": "x" }), ["everything", ""]),
        (&tenant, Method::POST, "personal-access-tokens", json!({ "name": "x" }), ["everything"; 2]),
        (&root, Method::POST, "jobs", job(2), ["jobs everything", ""]),
        (&root, Method::POST, "jobs", job(1), ["jobs everything", "jobs"]),
    ] {
        api.ask(method.clone(), &format!("/api/v1/{path}"), Some(by), &body).await;
        assert_eq!(heard().await, expected, "{method} {path} {body}");
    }
    assert_eq!(heard().await, ["jobs"; 2], "they are under way");
    for id in [1, 2] {
        db.end_job(id, JobState::Success, "", (Timestamp::now(), Timestamp::now())).await.unwrap();
    }
    assert_eq!([heard().await, heard().await], [["jobs"; 2], [""; 2]]);
}

#[tokio::test]
async fn a_stream_ends_with_its_token_and_when_it_is_not_read() {
    let api = Api::new().await;
    let (router, first, second) =
        (router(api.manager.clone()), api.token(1, &[]).await, api.token(1, &[]).await);
    let (mut revoked, mut idle) =
        (Ear::open(&router, &first).await.unwrap(), Ear::open(&router, &second).await.unwrap());
    api.ask(Method::DELETE, "/api/v1/personal-access-tokens/1", Some(&second), &Value::Null).await;
    end_a_survey(&api);
    assert_eq!([revoked.next().await, idle.next().await], [None, Some("survey".into())]);
    (0..100).for_each(|_| end_a_survey(&api));
    assert_eq!(idle.next().await, None);
}

#[tokio::test]
async fn streams_leave_connections_for_questions() {
    let api = Api::new().await;
    let (router, root) = (router(api.manager.clone()), api.token(1, &[]).await);
    let mut ears = Vec::new();
    for _ in 0..serve::MAX_CONNECTIONS_PER_ADDRESS / 2 {
        ears.extend(Ear::open(&router, &root).await);
    }
    assert!(ears.len() >= 50, "a team behind one proxy: {}", ears.len());
    assert_eq!(Ear::open(&router, &root).await.err(), Some(StatusCode::TOO_MANY_REQUESTS));
    ears.pop();
    assert!(Ear::open(&router, &root).await.is_ok());
}
