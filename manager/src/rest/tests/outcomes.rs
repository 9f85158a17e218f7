//! The outcome and the progress of jobs, and the facts for a preheat's form.

use d7y_manager_db::{JobState, Placement, PlacementState};
use d7y_types::{Compression, Content, LayerRef, Sha256Digest};

use super::jobs::site;
use super::*;

impl Api {
    /// Starts a job for all peers of the default cluster.
    async fn start_for_all(&self, kind: &str, login: &str) -> i64 {
        let args = json!({ "url": "app", "scope": "all-peers" });
        let job = json!({ "type": kind, "args": args, "clusters": ["default"] });
        self.expect(200, "POST jobs", login, job).await["id"].as_i64().unwrap()
    }

    /// Adds keys to the stored arguments of a pending job, as its driver does.
    async fn store_terms(&self, job: i64, more: Value) {
        let db = &self.manager.db;
        let mut terms: Value = serde_json::from_str(&db.job(job).await.unwrap().unwrap().args).unwrap();
        terms.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        db.set_job_args(job, &terms.to_string()).await.unwrap();
    }

    async fn end_with_note(&self, job: i64, state: JobState, note: &str) {
        self.manager.db.end_job(job, state, note, (Timestamp::now(), Timestamp::now())).await.unwrap();
    }
}

fn missed(name: &str) -> Value {
    json!({ "missed": [{ "cluster": 1, "name": name, "offline_since": 0 }] })
}

#[tokio::test]
async fn outcome_is_the_same_in_lists_filters_and_orders() {
    let (api, root) = site(1).await;
    for _ in 1..=6 {
        api.start_for_all("preheat", &root).await;
    }
    api.store_terms(3, missed("offline")).await;
    api.store_terms(4, json!({ "missed_peers": 2 })).await;
    api.store_terms(5, missed("offline")).await;
    for job in 2..=4 {
        api.end_with_note(job, JobState::Success, "").await;
    }
    api.end_with_note(5, JobState::Failure, "1 of 1 peers failed").await;
    api.expect(200, "DELETE jobs/6", &root, Value::Null).await;
    let listed = async |query: &str, field: &str| {
        let jobs = api.get(&format!("jobs?{query}"), &root).await;
        Value::from_iter(jobs.as_array().unwrap().iter().map(|job| job[field].clone()))
    };
    let outcomes = json!(["running", "done", "partial", "partial", "failed", "stopped"]);
    assert_eq!(listed("sort=id", "outcome").await, outcomes);
    assert_eq!(listed("sort=id", "missed_peers").await, json!([null, 0, 1, 2, 1, null]));
    let columns = &crate::rest::openapi()["paths"]["/api/v1/jobs"]["get"]["x-columns"];
    assert!(columns.as_array().unwrap().contains(&json!("missed_peers")), "{columns}");
    for (query, ids) in [
        ("outcome=running", json!([1])),
        ("outcome=done", json!([2])),
        ("outcome=partial", json!([4, 3])),
        ("outcome=failed", json!([5])),
        ("outcome=stopped", json!([6])),
        ("state=FAILURE", json!([6, 5])),
        ("sort=outcome", json!([2, 5, 4, 3, 1, 6])),
    ] {
        assert_eq!(listed(query, "id").await, ids, "{query}");
    }
}

#[tokio::test]
async fn retry_of_a_success_is_for_its_missed_nodes() {
    let (api, root) = site(1).await;
    for kind in ["preheat", "delete_task"] {
        let job = api.start_for_all(kind, &root).await;
        api.store_terms(job, missed("offline")).await;
        api.end_with_note(job, JobState::Success, "").await;
        let retry = api.expect(200, &format!("POST jobs/{job}/retry"), &root, json!({})).await;
        let id = retry["id"].as_i64().unwrap();
        let row = api.manager.db.job(id).await.unwrap().unwrap();
        assert_eq!(row.kind, kind);
        assert_eq!(retry["named_peers"], 1);
        assert!(api.get(&format!("jobs/{job}"), &root).await["named_peers"].is_null());
        assert_eq!(crate::preheat::Terms::of(&row).unwrap().chosen, [(1, "offline".to_owned())]);
        api.end_with_note(id, JobState::Success, "").await;
        api.expect(409, &format!("POST jobs/{id}/retry"), &root, json!({})).await;
    }
}

#[tokio::test]
async fn progress_weights_layers_by_size_and_drops_an_old_rate() {
    use PlacementState::{Done, Fetching, Waiting};
    let (api, root) = site(1).await;
    let (job_id, db) = (api.start_for_all("preheat", &root).await, &api.manager.db);
    let figures = async || {
        let progress = api.get("jobs/1", &root).await["progress"].clone();
        json!(
            ["bytes_done", "bytes_total", "bytes_per_second", "seconds_left"]
                .map(|name| progress[name].clone())
        )
    };
    assert_eq!(figures().await, json!([null, null, null, null]));

    let layer = |size| {
        Content::Layer(LayerRef {
            registry: "registry.example".into(),
            repository: "app".into(),
            digest: Sha256Digest([1; 32]),
            diff_id: Sha256Digest([2; 32]),
            size,
            compression: Compression::Gzip,
            format: Default::default(),
        })
    };
    db.keep_layers(job_id, "manifest", &[layer(1000), layer(100)], Timestamp::now()).await.unwrap();
    // Peer b has gone offline after its second layer.
    let rows = [
        ("a", 0, Fetching, 750, 3000),
        ("a", 1, Done, 0, 0),
        ("b", 0, Fetching, 5, 0),
        ("b", 1, Waiting, 9, 9),
    ];
    let rows = rows.map(|(peer, layer, state, bytes_done, bytes_total)| Placement {
        job_id,
        cluster_id: 1,
        peer: peer.into(),
        layer,
        state,
        bytes_done,
        bytes_total,
        error: String::new(),
        updated_at: 0,
    });
    db.keep_placements(rows.into()).await.unwrap();
    let old = json!({ "bytes_per_second": 100, "measured_at": Timestamp::now().0 - 60_000 });
    api.store_terms(job_id, json!({ "rate": old })).await;
    assert_eq!(figures().await, json!([350, 2200, null, null]));
}

#[tokio::test]
async fn form_gets_its_clusters_and_an_outage_with_only_jobs() {
    let (api, _) = site(1).await;
    let jobs = api.token(1, &["jobs"]).await;
    assert_eq!(api.get("preheat-settings", &jobs).await["clusters"].as_array().unwrap().len(), 3);
    let of_tenant = api.get("preheat-settings", &api.tenant(&[2]).await).await;
    assert_eq!(of_tenant["clusters"], json!([{ "id": 2, "name": "east" }]));

    let scheduler = api.manager.alive(d7y_manager_db::Kind::Scheduler).await.unwrap();
    api.manager.db.silence(scheduler.iter().find(|row| row.cluster_id == 2).unwrap()).await.unwrap();
    let request = |scope| json!({ "clusters": ["east"], "workloads": [{ "scope": scope }] });
    let refusal = api.expect(409, "POST preheat-nodes", &jobs, request("all_peers")).await;
    assert!(refusal["message"].as_str().unwrap().contains("cluster east has no scheduler"), "{refusal}");
    api.refuses("not a scope", "POST preheat-nodes", &jobs, request("moon")).await;
}
