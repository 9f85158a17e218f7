//! The pins and content of other users, unknown keys of jobs, and the last run of a schedule.

use d7y_manager_db::JobState;

use super::jobs::site;
use super::*;

/// A job for all peers and a list of files, each named by one letter.
fn files(kind: &str, name: &str, letters: &str, pin: Option<&str>) -> Value {
    let file = |letter| json!({ "url": format!("https://files.example/{letter}"), "version": { "bytes": 1, "entity_tag": "a" } });
    let files = Vec::from_iter(letters.chars().map(file));
    let args = json!({ "type": "file", "url": format!("hf://org/{name}"), "files": files, "scope": "all_peers", "pin_until": pin });
    json!({ "type": kind, "args": args })
}

fn pin(name: &str, letters: &str, until: &str) -> Value {
    files("preheat", name, letters, Some(until))
}

fn removal(name: &str, letters: &str) -> Value {
    files("delete_task", name, letters, None)
}

/// Starts a job, and has it succeed so many hours ago.
async fn done(api: &Api, login: &str, job: Value, hours_ago: u64) {
    let id = api.expect(200, "POST jobs", login, job).await["id"].as_i64().unwrap();
    let at = Timestamp::now().minus(Duration::from_secs(3600 * hours_ago));
    api.manager.db.end_job(id, JobState::Success, "", (at, at)).await.unwrap();
}

async fn refused(api: &Api, login: &str, job: Value, cause: &str) {
    let answer = api.expect(403, "POST jobs", login, job).await;
    let message = answer["message"].as_str().unwrap();
    assert!(message.contains(cause) && message.contains("all-jobs"), "{message}");
}

async fn preheater(api: &Api, name: &str) -> String {
    let user = api.manager.db.add_user(name, "none", "preheater".into(), Timestamp::now()).await.unwrap();
    api.token(user.id, &[]).await
}

#[tokio::test]
async fn pin_of_another_user_cannot_be_removed_or_shortened_under_any_name() {
    let (api, root) = site(1).await;
    let ann = preheater(&api, "ann").await;
    done(&api, &root, pin("model", "ab", "48h"), 0).await;
    // Neither a preheat of her own nor a longer pin makes root's pin hers.
    done(&api, &ann, files("preheat", "mine", "ab", None), 0).await;
    done(&api, &ann, pin("model", "ab", "72h"), 0).await;
    for job in [
        removal("model", ""),
        removal("mine", ""),
        removal("other", "ab"),
        removal("with-listing", "abc"),
        pin("other", "ab", "0s"),
        pin("model", "ab", "1h"),
    ] {
        refused(&api, &ann, job, "job 1 of user root pins it").await;
    }
    // Peers give another list its own pin.
    done(&api, &ann, pin("overlap", "ac", "1h"), 0).await;
    done(&api, &ann, removal("overlap", ""), 0).await;

    // A token needs the scope too.
    refused(&api, &api.token(1, &["jobs"]).await, removal("model", ""), "job 3 of user ann").await;
    let mut on_one_node = removal("model", "");
    on_one_node["args"]["ips"] = json!(["node-1-0"]);
    done(&api, &root, on_one_node, 0).await;
    refused(&api, &ann, removal("mine", ""), "job 1 of user root").await;
    done(&api, &root, removal("model", ""), 0).await;
    done(&api, &ann, removal("mine", ""), 0).await;
}

#[tokio::test]
async fn preheat_of_another_user_is_removed_only_after_its_keep_time_by_a_user_who_preheated_it_too() {
    let (api, root) = site(0).await;
    let ann = preheater(&api, "ann").await;
    done(&api, &root, files("preheat", "new", "a", None), 0).await;
    done(&api, &root, files("preheat", "old", "b", None), 2).await;
    refused(&api, &ann, removal("old", ""), "job 2 of user root has preheated it").await;
    for (name, letter) in [("new", "a"), ("old", "b")] {
        done(&api, &ann, pin(name, letter, "1h"), 0).await;
    }
    for job in [removal("new", ""), pin("new", "a", "0s")] {
        refused(&api, &ann, job, "job 1 of user root keeps it").await;
    }
    done(&api, &ann, removal("old", ""), 0).await;
}

#[tokio::test]
async fn pin_holds_in_its_clusters_and_outlasts_pruning() {
    let (api, root) = site(0).await;
    let ann = preheater(&api, "ann").await;
    let placed = |mut job: Value, cluster: &str| {
        job["clusters"] = json!([cluster]);
        job
    };
    done(&api, &root, placed(pin("model", "a", "48h"), "east"), 0).await;
    for _ in 0..3 {
        done(&api, &ann, placed(removal("model", "a"), "west"), 0).await;
    }
    let day = Duration::from_secs(24 * 3600);
    let (tomorrow, yesterday) = (Timestamp::now().plus(day), Timestamp::now().minus(day));
    assert_eq!(api.manager.db.prune_jobs(tomorrow, 1, yesterday).await.unwrap(), 3);
    refused(&api, &ann, placed(removal("model", "a"), "east"), "job 1 of user root").await;
    assert_eq!(api.manager.db.prune_jobs(tomorrow, 1, tomorrow).await.unwrap(), 1);
}

#[tokio::test]
async fn jobs_and_schedules_name_their_owners() {
    let (api, root) = site(0).await;
    let ann = preheater(&api, "ann").await;
    for (list, new, shown) in [
        ("jobs", files("preheat", "model", "a", None), ["user_name", "outcome", "missed_peers"]),
        (
            "schedules",
            json!({ "cron": "0 3 * * *", "image": "app" }),
            ["user_name", "last_outcome", "last_cause"],
        ),
    ] {
        for (login, name) in [(&root, "root"), (&ann, "ann")] {
            assert_eq!(api.expect(200, &format!("POST {list}"), login, new.clone()).await["user_name"], name);
        }
        let rows = api.get(&format!("{list}?sort=id"), &ann).await;
        assert_eq!([&rows[0]["user_name"], &rows[1]["user_name"]], ["root", "ann"]);
        assert_eq!(api.get(&format!("{list}/1"), &ann).await["user_name"], "root");
        let columns = &crate::rest::openapi()["paths"][format!("/api/v1/{list}")]["get"]["x-columns"];
        assert!(shown.iter().all(|name| columns.as_array().unwrap().contains(&json!(name))), "{columns}");
    }
}

#[tokio::test]
async fn job_with_an_unknown_key_is_refused_and_keys_of_dragonfly_are_ignored() {
    let (api, root) = site(1).await;
    for (request, body, key) in [
        ("POST jobs", json!({ "type": "preheat", "args": { "url": "app" }, "cluster": "east" }), "cluster"),
        (
            "POST jobs",
            json!({ "type": "delete_task", "args": { "url": "app", "selecter": "gpu" } }),
            "args.selecter",
        ),
        ("POST /oapi/v1/jobs", json!({ "type": "preheat", "args": { "url": "app", "ip": [] } }), "args.ip"),
        ("POST /preheats", json!({ "url": "app", "clusters": ["east"] }), "clusters"),
        ("POST jobs/1/retry", json!({ "ips": ["node-1-0"] }), "ips"),
    ] {
        assert_eq!(api.expect(422, request, &root, body).await["field"], key);
    }
    assert_eq!(api.get("jobs", &root).await, json!([]));
    let args = json!({
        "type": "image", "url": "app", "urls": null, "piece_length": null, "tag": "", "application": "",
        "filtered_query_params": "", "headers": null, "username": "", "password": "", "platform": "", "scope": "",
        "ips": null, "percentage": null, "count": null, "concurrent_task_count": 8, "concurrent_peer_count": 500,
        "timeout": 0, "enable_task_id_based_blob_digest": true,
    });
    let job =
        json!({ "bio": "", "type": "preheat", "args": args, "user_id": 7, "scheduler_cluster_ids": null });
    assert_eq!(api.expect(200, "POST /oapi/v1/jobs", &root, job).await["user_id"], 1);
    let old =
        json!({ "type": "image", "url": "app", "image": "app", "tag": "1", "digest": "", "extra_attrs": {} });
    api.expect(200, "POST /preheats", &root, old).await;
}

#[tokio::test]
async fn schedule_shows_the_outcome_and_cause_of_its_last_run() {
    let (api, root) = site(0).await;
    api.expect(200, "POST schedules", &root, json!({ "cron": "0 3 * * *", "image": "app" })).await;
    let now = Timestamp::now();
    let run = async |day: u64| {
        api.manager.run_schedules(now.plus(Duration::from_secs(day * 24 * 3600))).await.unwrap()
    };
    let shown = async || {
        let list = api.get("schedules", &root).await;
        json!([list[0]["last_outcome"], list[0]["last_cause"]])
    };
    assert_eq!(shown().await, json!([null, ""]));
    run(1).await;
    assert_eq!(shown().await, json!(["running", ""]));
    api.manager.db.end_job(1, JobState::Failure, "no such tag", (now, now)).await.unwrap();
    assert_eq!(shown().await, json!(["failed", "job 1: no such tag"]));
    run(2).await;
    api.manager.db.end_job(2, JobState::Success, "", (now, now)).await.unwrap();
    assert_eq!(shown().await, json!(["done", ""]));
    run(3).await;
    run(4).await;
    api.manager.db.end_job(3, JobState::Success, "", (now, now)).await.unwrap();
    assert_eq!(shown().await, json!(["failed", "job 3 was still running"]));
}

#[tokio::test]
async fn schedule_with_a_pattern_fails_if_any_new_tag_does() {
    let ((api, root), registry) = (site(0).await, d7y_origin::testing::FakeRegistry::start().await);
    let list = |tags: &[&str]| registry.add_page("/v2/app/tags/list", json!({ "tags": tags }).to_string());
    list(&["v1"]);
    let new = json!({ "cron": "* * * * *", "image": format!("{}/app:v*", registry.host()) });
    api.expect(200, "POST schedules", &root, new).await;
    list(&["v1", "v2", "v3"]);
    let now = Timestamp::now();
    api.manager.run_schedules(now.plus(Duration::from_secs(61))).await.unwrap();
    for (job, state) in [(1, JobState::Failure), (2, JobState::Success)] {
        api.manager.db.end_job(job, state, "over", (now, now)).await.unwrap();
    }
    assert_eq!(api.get("schedules/1", &root).await["last_cause"], "job 1: over");
}
