use d7y_manager_db::{JobState, Placement, PlacementState};
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_types::Content;

use super::jobs::site;
use super::*;
use crate::metrics::ByPeer;
use crate::preheat::Terms;
use crate::preheat::follow::read_list;

const DAY: u64 = 86_400;

/// A manager that follows entries of one registry, on a clock that the test moves.
struct Follower {
    api: Api,
    registry: FakeRegistry,
    now: Timestamp,
    max_bytes: u64,
    jobs: usize,
}

impl Follower {
    async fn new(entries: &[&str]) -> Self {
        let (api, registry) = (site(0).await.0, FakeRegistry::start().await);
        // The real time that passes must not matter.
        let now = Timestamp::now().plus(Duration::from_secs(3600));
        let follower = Self { api, registry, now, max_bytes: u64::MAX, jobs: 0 };
        follower.follow(entries).await;
        follower
    }

    async fn follow(&self, entries: &[&str]) {
        let file = self.api._directory.path().join("follow.json");
        let entries: Vec<_> = entries.iter().map(|it| format!("{}/{it}", self.registry.host())).collect();
        std::fs::write(&file, json!(entries).to_string()).unwrap();
        self.api.manager.apply_follow_list(read_list(Some(&file)).await.unwrap()).await.unwrap();
    }

    fn list(&self, tags: &[&str]) {
        self.registry.add_page("/v2/app/tags/list", json!({ "tags": tags }).to_string());
    }

    /// Two managers look after so many seconds. Returns the tags of the new jobs.
    async fn after(&mut self, seconds: u64) -> Vec<String> {
        self.now = self.now.plus(Duration::from_secs(seconds));
        let manager = &self.api.manager;
        let look = || manager.poll_followed(self.now, self.max_bytes);
        tokio::try_join!(look(), look(), manager.run_schedules(self.now)).unwrap();
        let jobs = manager.db.last_jobs(100).await.unwrap();
        let mut tags = Vec::new();
        for job in jobs.iter().rev().skip(self.jobs) {
            let terms = Terms::of(job).unwrap();
            assert_eq!(terms.keep_seconds, 0);
            tags.push(terms.args.url.split_once("/app").unwrap().1.trim_start_matches(':').to_owned());
        }
        self.jobs = jobs.len();
        tags
    }

    fn polls(&self) -> usize {
        self.registry.seen().iter().filter(|seen| seen.target.starts_with("/v2/app/")).count()
    }

    async fn note(&self) -> String {
        self.api.manager.db.schedules().await.unwrap().remove(0).note
    }
}

#[tokio::test]
async fn follow_begins_with_the_highest_tag_and_ends_with_its_entry() {
    let mut follower = Follower::new(&["app", "app:*"]).await;
    assert!(follower.after(0).await.is_empty());
    assert!(follower.note().await.contains("does not exist"));
    follower.list(&["latest", "v1.10", "v1.9"]);
    assert!(follower.after(1).await.is_empty());
    let rows = follower.api.manager.db.schedules().await.unwrap();
    assert_eq!(rows.len(), 1, "both entries mean the same");
    assert_eq!(follower.after(30).await, ["v1.10"]);
    follower.follow(&["app"]).await;
    follower.list(&["latest", "v1.10", "v1.9", "v2", "v3", "v4", "v5"]);
    assert_eq!(follower.after(30).await, ["v3", "v4", "v5"]);
    assert!(follower.after(30).await.is_empty());
    follower.follow(&[]).await;
    follower.list(&["v6"]);
    assert!(follower.after(30).await.is_empty());
    assert_eq!(follower.polls(), 4, "one request for each poll");
}

#[tokio::test]
async fn follow_entries_are_never_due_as_schedules_and_the_api_hides_them() {
    let (api, root) = site(0).await;
    let entry = crate::preheat::PreheatArgs { url: "r.test/app:*".into(), ..Default::default() };
    api.manager.apply_follow_list(vec![entry]).await.unwrap();
    let id = api.manager.db.schedules().await.unwrap()[0].id;
    assert!(api.manager.db.due_schedules(Timestamp(i64::MAX)).await.unwrap().is_empty());
    for method in ["GET", "DELETE"] {
        api.expect(404, &format!("{method} schedules/{id}"), &root, Value::Null).await;
    }
}

#[tokio::test]
async fn follow_preheats_a_plain_tag_whenever_it_moves() {
    let mut follower = Follower::new(&["app:main"]).await;
    follower.registry.add_manifest("app", "main", "{}");
    for (letter, is_new) in [("a", true), ("a", false), ("b", true), ("a", true)] {
        let digest = format!("sha256:{}", letter.repeat(64));
        follower.registry.manifests_then([Turn::Status(
            200,
            vec![("docker-content-digest", digest.clone())],
            String::new(),
        )]);
        assert_eq!(follower.after(30).await, Vec::from_iter(is_new.then(|| format!("@{digest}"))));
    }
    assert!(follower.registry.seen().iter().all(|seen| seen.method == Method::HEAD));
}

#[tokio::test]
async fn follow_keeps_two_tags_of_one_repository_apart() {
    let mut follower = Follower::new(&["app:main", "app:dev"]).await;
    follower.registry.add_manifest("app", "main", "{}");
    follower.registry.add_manifest("app", "dev", "{}");
    let digest = |letter: char| format!("sha256:{}", letter.to_string().repeat(64));
    for (now, new) in [("ab", "ab"), ("ac", "c")] {
        follower.registry.manifests_then(
            now.chars().map(|letter| {
                Turn::Status(200, vec![("docker-content-digest", digest(letter))], String::new())
            }),
        );
        assert_eq!(
            follower.after(30).await,
            Vec::from_iter(new.chars().map(|it| format!("@{}", digest(it))))
        );
    }
}

#[tokio::test]
async fn follow_stops_all_entries_of_a_registry_at_a_429() {
    let mut follower = Follower::new(&["app:v*", "app:w*"]).await;
    follower.list(&["v1", "w1"]);
    follower.registry.then([Turn::Status(429, vec![("retry-after", "3600".to_owned())], String::new())]);
    assert!(follower.after(0).await.is_empty() && follower.after(3000).await.is_empty());
    assert!(follower.note().await.contains("429"));
    assert_eq!(follower.polls(), 1);
    assert_eq!(follower.after(900).await, ["v1", "w1"]);
}

#[tokio::test]
async fn follow_adds_only_its_share_of_the_cache_in_a_day() {
    let mut follower = Follower::new(&["app"]).await;
    follower.max_bytes = 150;
    for (job, tag) in (1..).zip(["v1", "v2", "v3"]) {
        follower.list(&[tag]);
        assert_eq!(follower.after(30).await, [tag]);
        let layers = [vec![0; 1000], tag.repeat(50).into_bytes()];
        let layers = layers.map(|bytes| Content::Layer(follower.registry.add_blob("app", bytes)));
        follower.api.manager.db.keep_layers(job, tag, &layers, Timestamp::now()).await.unwrap();
    }
    follower.list(&["v4"]);
    assert!(follower.after(30).await.is_empty());
    assert!(follower.note().await.contains("narrower pattern"));
    assert_eq!(follower.after(DAY).await, ["v4"]);
}

#[tokio::test]
async fn follow_repeats_a_failed_job_whose_peer_the_metric_names() {
    let mut follower = Follower::new(&["app"]).await;
    follower.list(&["v1"]);
    assert_eq!(follower.after(0).await, ["v1"]);
    let (manager, now) = (follower.api.manager.clone(), follower.now);
    let failed = Placement {
        job_id: 1,
        cluster_id: 1,
        peer: "seed-0".into(),
        layer: 0,
        state: PlacementState::Failed,
        bytes_done: 0,
        bytes_total: 0,
        error: "no space".into(),
        updated_at: now.0,
    };
    manager.db.keep_placements(vec![failed]).await.unwrap();
    let ended = now.plus(Duration::from_secs(600));
    manager.db.end_job(1, JobState::Failure, "no space", (ended, ended)).await.unwrap();
    manager.report_failure(&manager.db.job(1).await.unwrap().unwrap()).await;
    assert!(manager.metrics.preheat_failures.get_or_create(&ByPeer { peer: "seed-0".into() }).get() > 0);
    assert!(follower.after(630).await.is_empty());
    assert_eq!(follower.after(60).await, ["v1"]);
    assert!(follower.after(DAY).await.is_empty());
}

#[tokio::test]
async fn follow_file_is_read_or_refused_with_the_reason() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (list, expected) in [
        (json!(["r.test:5000/app"]), "r.test:5000/app:* single_seed_peer "),
        (
            json!([{ "image": "app:1", "nodeSelector": { "a": "b", "c": "d" } }]),
            "docker.io/library/app:1 all_peers a=b,c=d",
        ),
        (json!([{ "image": "app", "selector": "a=b" }]), "it must list strings"),
        (json!([{ "image": "app", "nodeSelector": { "a": "b c" } }]), "is not a label selector"),
        (json!(["r.test/*:1"]), "is not the name of an image"),
        (json!([format!("app@sha256:{}", "a".repeat(64))]), "has a digest"),
        (json!(vec!["app"; 33]), "more than 32"),
    ] {
        std::fs::write(file.path(), list.to_string()).unwrap();
        let found = match read_list(Some(file.path())).await {
            Ok(all) => format!("{} {} {}", all[0].url, all[0].scope, all[0].selector),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{list}: {found}");
    }
}
