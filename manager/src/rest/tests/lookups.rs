//! Looking up an image by its name.

use d7y_manager_db::JobState;
use d7y_origin::testing::FakeRegistry;
use d7y_types::Sha256Digest;

use super::*;
use crate::preheat::Terms;

impl Api {
    /// Records a successful preheat in which the name had this digest, and returns the job's id.
    async fn preheated_as(&self, url: &str, digest: Sha256Digest, login: &str) -> i64 {
        let job = json!({ "type": "preheat", "args": { "url": url } });
        let id = self.expect(200, "POST jobs", login, job).await["id"].as_i64().unwrap();
        let (db, now) = (&self.manager.db, Timestamp::now());
        let mut terms = Terms::of(&db.job(id).await.unwrap().unwrap()).unwrap();
        terms.resolution.root = Some(digest);
        db.set_job_args(id, &terms.to_json()).await.unwrap();
        db.keep_layers(id, &digest.to_string(), &[], now).await.unwrap();
        db.end_job(id, JobState::Success, "", (now, now)).await.unwrap();
        id
    }
}

#[tokio::test]
async fn lookup_without_a_tag_lists_all_tags_in_any_spelling() {
    let (api, root) = Api::with_root().await;
    for url in ["app:1", "index.docker.io/library/app:2", "app-two:1", "r.example:5000/app:1"] {
        api.preheated_as(url, Sha256Digest([1; 32]), &root).await;
    }
    let table: [(&str, &[i64]); 9] = [
        ("app", &[2, 1]),
        ("docker.io/app", &[2, 1]),
        ("docker.io/library/app", &[2, 1]),
        ("registry-1.docker.io/app:1", &[1]),
        ("library/app:2", &[2]),
        ("app:latest", &[]),
        ("ap", &[]),
        ("R.example:5000/app", &[4]),
        ("r.example/app", &[]),
    ];
    for (name, expected) in table {
        let rows = api.get(&format!("preheated?image={name}"), &root).await;
        let jobs: Vec<_> =
            rows.as_array().unwrap().iter().map(|row| row["job_id"].as_i64().unwrap()).collect();
        assert_eq!(jobs, expected, "{name}");
    }
}

#[tokio::test]
async fn lookup_says_that_a_tag_has_moved() {
    let (api, registry) = (Api::new().await, FakeRegistry::start().await);
    let (login, name) = (api.token(1, &["jobs"]).await, format!("{}/app:1", registry.host()));
    let push = |layer: &'static [u8]| registry.add_image("app", "1", &[registry.add_blob("app", layer)]);
    let look_up = async || {
        let image = api.get(&format!("images?name={name}"), &login).await;
        json!([image["digest"], image["moved_from"], image["preheat_job_id"]])
    };
    let old = push(b"old");
    assert_eq!(look_up().await, json!([old.to_string(), null, null]));
    let first = api.preheated_as(&name, old, &login).await;
    assert_eq!(look_up().await, json!([old.to_string(), null, first]));

    let new = push(b"new");
    assert_eq!(look_up().await, json!([new.to_string(), old.to_string(), null]));
    assert_eq!(api.get(&format!("preheated?image={name}"), &login).await[0]["manifest"], old.to_string());
    let second = api.preheated_as(&name, new, &login).await;
    assert_eq!(look_up().await, json!([new.to_string(), null, second]));
}
