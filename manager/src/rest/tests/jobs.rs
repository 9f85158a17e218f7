use d7y_manager_db::entity::warm_up;
use d7y_manager_db::{
    ClusterChange, JobState, Kind, NewMember, PeerRole, Placement, PlacementState, SeenPeer,
};
use d7y_proto::manager::warm_up_image::State;

use super::*;
use crate::preheat::Terms;

const DIGEST: &str = "sha256:0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a";

/// The clusters default (1), east (2) and west (3), each with a scheduler and so many nodes; and a token of root.
pub(super) async fn site(nodes: u16) -> (Api, String) {
    let api = Api::new().await;
    let (db, now) = (&api.manager.db, Timestamp::now());
    for name in ["east", "west"] {
        db.add_cluster(name, ClusterChange::default(), now).await.unwrap();
    }
    for cluster_id in 1..=3 {
        let (name, address, version) = ("s".into(), "127.0.0.1:1".into(), "1".into());
        let new = NewMember { kind: Kind::Scheduler, cluster_id, name, address, version };
        // Alive however slow the machine is.
        let scheduler = db.register(new, now, now.plus(Duration::from_secs(3600))).await.unwrap();
        let node = |n: u16| SeenPeer {
            name: format!("node-{cluster_id}-{n}"),
            role: PeerRole::Node,
            address: format!("10.{cluster_id}.{}.{}:4000", n / 256, n % 256),
        };
        db.replace_peers(&scheduler, None, &Vec::from_iter((0..nodes).map(node)), now).await.unwrap();
    }
    let root = api.token(1, &[]).await;
    (api, root)
}

impl Api {
    async fn preheat(&self, status: u16, login: &str, clusters: &[&str], ips: &[&str]) -> Value {
        let job = json!({ "type": "preheat", "args": { "url": "app", "ips": ips }, "clusters": clusters });
        self.expect(status, "POST jobs", login, job).await
    }

    async fn job_ids(&self, query: &str, login: &str) -> Vec<i64> {
        let jobs = self.get(&format!("jobs?per_page=1000&{query}"), login).await;
        jobs.as_array().unwrap().iter().map(|job| job["id"].as_i64().unwrap()).collect()
    }

    /// Its clusters, and its chosen peers.
    async fn aim(&self, job: i64) -> (Vec<i64>, Vec<String>) {
        let job = self.manager.db.job(job).await.unwrap().unwrap();
        (job.cluster_ids(), Terms::of(&job).unwrap().chosen.into_iter().map(|(_, peer)| peer).collect())
    }

    async fn end_job(&self, job: i64, state: JobState) {
        self.manager.db.end_job(job, state, "over", (Timestamp::now(), Timestamp::now())).await.unwrap();
    }

    async fn place(&self, job_id: i64, cluster_id: i64, peer: &str, state: PlacementState) {
        let (peer, error) = (peer.to_owned(), String::new());
        let row = Placement {
            job_id,
            cluster_id,
            peer,
            layer: 0,
            state,
            bytes_done: 0,
            bytes_total: 0,
            error,
            updated_at: 0,
        };
        self.manager.db.keep_placements(vec![row]).await.unwrap();
    }
}

fn says(answer: &Value, part: &str) -> bool {
    answer["message"].as_str().unwrap().contains(part)
}

#[tokio::test]
async fn a_tenant_has_the_jobs_of_his_clusters_and_hears_of_no_other() {
    let (api, root) = site(1).await;
    let tenant = api.tenant(&[2]).await;
    for clusters in [&["east"][..], &["west"], &["east", "west"]] {
        api.preheat(200, &root, clusters, &[]).await;
    }
    api.preheat(200, &tenant, &[], &[]).await;
    assert_eq!(api.aim(4).await.0, [2]);
    assert_eq!(api.job_ids("", &tenant).await, [4, 1]);
    assert_eq!(api.job_ids("user_id=1&state=PENDING&search=library/app&sort=id", &root).await, [1, 2, 3]);
    for job in [2, 3] {
        api.end_job(job, JobState::Failure).await;
        for request in ["GET jobs/#", "GET /preheats/#", "DELETE jobs/#", "POST jobs/#/retry"] {
            api.expect(404, &request.replace('#', &job.to_string()), &tenant, json!({})).await;
        }
    }
    for job in 1..=3 {
        api.manager.db.keep_layers(job, DIGEST, &[], Timestamp::now()).await.unwrap();
    }
    let stat = api.get("preheated", &tenant).await;
    assert!(stat[0]["job_id"] == 1 && stat[1].is_null(), "{stat}");
    let refused = api.preheat(400, &tenant, &["west"], &[]).await;
    assert_eq!(refused["message"], r#"there is no cluster "west" (known clusters: "east")"#);
    api.preheat(400, &tenant, &[], &["node-3-0"]).await;
    api.expect(403, "PATCH clusters/2", &tenant, json!({ "warm_up": ["app"] })).await;
}

#[tokio::test]
async fn preheated_omits_a_job_that_failed_before_it_chose_a_peer() {
    let (api, root) = site(1).await;
    for job in 1..=2 {
        api.preheat(200, &root, &["default"], &[]).await;
        api.manager.db.keep_layers(job, DIGEST, &[], Timestamp::now()).await.unwrap();
    }
    api.place(1, 1, "node-1-0", PlacementState::Done).await;
    for job in 1..=2 {
        api.end_job(job, JobState::Failure).await;
    }
    let rows = api.get("preheated", &root).await;
    assert!(rows[0]["job_id"] == 1 && rows[1].is_null(), "{rows}");
}

/// Neither a stored login nor one in the manager's own files, however the job comes about.
#[tokio::test]
async fn a_tenant_reads_a_registry_with_his_own_login_alone() {
    use d7y_origin::testing::{Access, Ending, FakeRegistry, Login};
    let access = Access::Token { login: Login::Password("robot", "secret"), uses: 100 };
    let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
    registry.add_image("app", "1", &[registry.add_blob("app", &b"layer"[..])]);
    let (host, image) = (registry.host(), format!("{}/app:1", registry.host()));
    let (mut api, root) = site(0).await;
    let file = api._directory.path().join("docker.json");
    std::fs::write(&file, json!({ "auths": { &host: { "auth": base64_of("robot:secret") } } }).to_string())
        .unwrap();
    let origin = Origin::new(OriginConfig { docker_config: Some(file), ..OriginConfig::default() });
    api.manager_mut().origin = origin.unwrap();
    let (tenant, login) = (api.tenant(&[2]).await, json!({ "username": "robot", "password": "secret" }));
    let stored = json!({ "registry": host, "username": "robot", "password": "secret" });
    api.expect(200, "POST registry-credentials", &root, stored).await;

    let job = json!({ "type": "preheat", "args": { "url": image }, "clusters": ["east"] });
    api.expect(200, "POST jobs", &root, job.clone()).await;
    api.expect(200, "POST jobs", &tenant, job).await;
    api.end_job(1, JobState::Failure).await;
    api.expect(200, "POST jobs/1/retry", &tenant, json!({})).await;
    api.expect(200, "POST jobs/1/retry", &tenant, login).await;
    api.expect(200, "POST schedules", &tenant, json!({ "cron": "* * * * *", "image": image })).await;
    api.manager.run_schedules(Timestamp::now().plus(Duration::from_secs(61))).await.unwrap();
    api.expect(200, "POST /oapi/v1/pushes", &tenant, distribution("push", "1", DIGEST)).await;
    for (job, expected) in (1..).zip([true, false, false, true, false, false]) {
        let keyring = Terms::of(&api.manager.db.job(job).await.unwrap().unwrap()).unwrap().keyring;
        let (name, platform) = (image.parse().unwrap(), "linux/amd64".parse().unwrap());
        let read = api.manager.resolve(crate::preheat::Reader::of_user(job, keyring), &name, &platform).await;
        assert_eq!(read.is_ok(), expected, "job {job}");
    }
    let layers = format!("GET images?name={image}");
    api.expect(200, &layers, &root, Value::Null).await;
    api.expect(424, &layers, &tenant, Value::Null).await;
}

#[tokio::test]
async fn pull_secrets_are_read_for_each_job_and_never_for_a_tenant() {
    use d7y_origin::testing::{Access, Ending, FakeRegistry};

    use crate::preheat::{Keyring, Reader};
    let registry = FakeRegistry::start_with(Access::Basic("robot", "secret"), Ending::Orderly).await;
    registry.add_image("app", "1", &[]);
    let (mut api, host) = (Api::new().await, registry.host());
    let files = ["missing", "malformed", "rotated"].map(|name| api._directory.path().join(name));
    api.manager_mut().config.pull_secrets = files.to_vec();
    std::fs::write(&files[1], "{").unwrap();
    let (admin, tenant) = (Reader::of_user(1, Keyring::All), Reader::of_user(1, Keyring::Own));
    let of_pod = Reader { started_by: Some(1), ..tenant };
    let (name, platform) = (format!("{host}/app:1").parse().unwrap(), "linux/amd64".parse().unwrap());
    for (password, reader, expected) in
        [("old", admin, false), ("secret", admin, true), ("secret", of_pod, true), ("secret", tenant, false)]
    {
        let secret = json!({ "auths": { &host: { "username": "robot", "password": password } } });
        std::fs::write(&files[2], secret.to_string()).unwrap();
        assert_eq!(
            api.manager.resolve(reader, &name, &platform).await.is_ok(),
            expected,
            "{password} {reader:?}"
        );
    }
    // As for the kubelet, each entry whose key matches the repository is tried, and no other.
    for (refused, accepted, expected) in
        [("/another", "/app", true), ("", "/app", true), ("/app", "", true), ("/app", "/another", false)]
    {
        let entry = |password: &str| json!({ "username": "robot", "password": password });
        let auths = json!({ (format!("{host}{refused}")): entry("old"), (format!("https://{host}{accepted}")): entry("secret") });
        std::fs::write(&files[2], json!({ "auths": auths }).to_string()).unwrap();
        assert_eq!(api.manager.resolve(admin, &name, &platform).await.is_ok(), expected, "{auths}");
    }
}

#[tokio::test]
async fn a_cluster_whose_switch_is_off_is_refused_by_name_and_left_out_of_all() {
    let (api, root) = site(0).await;
    api.expect(200, "PATCH clusters/2", &root, json!({ "preheats": false })).await;
    for (login, clusters) in [(&root, &["east", "west"][..]), (&api.tenant(&[2]).await, &[][..])] {
        let refused = api.preheat(409, login, clusters, &[]).await;
        assert!(says(&refused, "`preheats` of cluster east is off; turn it on"));
    }
    api.preheat(200, &root, &[], &[]).await;
    assert_eq!(api.aim(1).await.0, [1, 3]);

    api.expect(200, "PATCH clusters/3", &root, json!({ "schedule": false })).await;
    let refused = api.preheat(409, &root, &["west"], &[]).await;
    assert!(says(&refused, "`schedule` of cluster west is off; turn it on"));
    assert_eq!(api.get("schedulers", &root).await[2]["features"], json!(["preheat"]));
}

#[tokio::test]
async fn a_cluster_whose_scheduler_is_down_is_not_left_out() {
    let (api, root) = site(1).await;
    api.manager.db.add_cluster("unused", ClusterChange::default(), Timestamp::now()).await.unwrap();
    api.manager.db.silence(&api.manager.alive(Kind::Scheduler).await.unwrap()[1]).await.unwrap();
    api.preheat(200, &root, &[], &[]).await;
    assert_eq!(api.aim(1).await.0, [1, 2, 3]);
}

#[tokio::test]
async fn a_share_of_one_seed_is_refused_and_a_push_has_no_keep_time() {
    let (api, root) = site(1).await;
    let job = |scope| json!({ "type": "preheat", "args": { "url": "app", "scope": scope, "min_share": 90 } });
    assert!(says(&api.expect(400, "POST jobs", &root, job("single-seed")).await, "scope all-peers"));
    assert_eq!(api.expect(200, "POST jobs", &root, job("")).await["keep_seconds"], 3600);
    api.expect(200, "POST /oapi/v1/pushes", &root, distribution("push", "1", DIGEST)).await;
    assert_eq!(api.get("jobs/2", &root).await["keep_seconds"], 0);
}

#[tokio::test]
async fn peers_are_named_and_a_retry_is_for_those_that_lack_something() {
    let (api, root) = site(3).await;
    api.preheat(200, &root, &[], &["10.2.0.1", "node-3-2", "::ffff:10.2.0.1"]).await;
    assert_eq!(api.aim(1).await, (vec![2, 3], vec!["node-2-1".into(), "node-3-2".into()]));
    assert!(says(&api.preheat(400, &root, &[], &["10.2.0.1", "10.9.9.9"]).await, "10.9.9.9"));

    api.preheat(200, &root, &[], &[]).await;
    use PlacementState::{Done, Failed, Fetching};
    for (cluster, peer, state) in [(1, "a", Done), (2, "b", Done), (2, "c", Failed), (2, "d", Fetching)] {
        api.place(2, cluster, peer, state).await;
    }
    api.expect(409, "POST jobs/2/retry", &root, json!({})).await;
    api.end_job(2, JobState::Failure).await;
    api.expect(200, "POST jobs/2/retry", &root, json!({})).await;
    assert_eq!(api.aim(3).await, (vec![2, 3], vec!["c".into(), "d".into()]), "in west it never began");
}

#[tokio::test]
async fn a_schedule_with_a_pattern_preheats_each_new_tag_once() {
    use d7y_origin::testing::{Access, Ending, FakeRegistry, Turn};
    let (api, root) = site(0).await;
    let registry = FakeRegistry::start_with(Access::Basic("robot", "secret"), Ending::Orderly).await;
    let list = |tags: &[&str]| registry.add_page("/v2/app/tags/list", json!({ "tags": tags }).to_string());
    list(&["latest", "v1"]);
    let new = json!({ "cron": "* * * * *", "image": format!("{}/app:v*", registry.host()) });
    let refusal = api.expect(409, "POST schedules", &root, new.clone()).await;
    assert!(says(&refusal, "wants a login"), "{refusal}");
    let stored = json!({ "registry": registry.host(), "username": "robot", "password": "secret" });
    api.expect(200, "POST registry-credentials", &root, stored).await;
    assert_eq!(api.expect(200, "POST schedules", &root, new.clone()).await["image"], new["image"]);

    let began = Timestamp::now();
    // The tags of all jobs, and the schedule's note.
    let after = async |minutes: u64| {
        api.manager.run_schedules(began.plus(Duration::from_secs(61 * minutes))).await.unwrap();
        let jobs = api.get("jobs", &root).await;
        let tag = |job: &Value| job["args"]["url"].as_str().unwrap().rsplit(':').next().unwrap().to_owned();
        let mut tags: Vec<_> = jobs.as_array().unwrap().iter().map(tag).collect();
        tags.sort();
        (tags.join(" "), api.manager.db.schedule(1).await.unwrap().unwrap().note)
    };
    assert_eq!(after(1).await, (String::new(), String::new()), "tags from before the schedule");
    let link = vec![("link", r#"</v2/app/tags/list?last=v2&n=1000>; rel="next""#.to_owned())];
    registry.then([Turn::Status(200, link, json!({ "tags": ["latest", "v1", "v2"] }).to_string())]);
    list(&["v3", "v/4", "w5"]);
    assert_eq!(after(2).await.0, "v2 v3");
    assert!(registry.seen().last().unwrap().target.ends_with("?last=v2&n=1000"));
    registry.then([Turn::status(404)]);
    assert!(after(3).await.1.ends_with("the registry answered 404 Not Found"));
    list(&[]);
    assert_eq!(after(4).await.0, "v2 v3");
    list(&["v1", "v2", "v3", "v4"]);
    assert_eq!(after(5).await, ("v2 v3 v4".into(), String::new()), "an incomplete list makes no tag new");
    // Quay sends 100 tags per page, however many were requested.
    registry.then((0..25).map(|page| {
        let link = vec![("link", format!(r#"</v2/app/tags/list?last=a{page}>; rel="next""#))];
        let tags: Vec<_> = (0..100).map(|tag| format!("a{page}-{tag}")).collect();
        Turn::Status(200, link, json!({ "tags": tags }).to_string())
    }));
    list(&["v1", "v2", "v3", "v4", "v5"]);
    assert_eq!(after(6).await, ("v2 v3 v4 v5".into(), String::new()));
}

#[tokio::test]
async fn a_schedule_has_one_job_for_a_time_and_none_without_its_users_rights() {
    let (api, root) = site(0).await;
    let (tenant, other) = (api.tenant(&[2]).await, api.tenant(&[3]).await);
    let new = json!({ "cron": "0 3 * * *", "image": "app", "scope": "all-peers" });
    let user = api.expect(200, "POST schedules", &tenant, new.clone()).await["user_id"].as_i64().unwrap();
    assert_eq!(api.get("schedules", &other).await, json!([]));
    for method in ["GET", "PATCH", "DELETE"] {
        api.expect(404, &format!("{method} schedules/1"), &other, json!({})).await;
    }
    let began = Timestamp::now();
    // Two managers look; then the schedule's last job and note.
    let on_day = async |day: u64| {
        let now = began.plus(Duration::from_secs(day * 24 * 3600));
        let looked = tokio::join!(api.manager.run_schedules(now), api.manager.run_schedules(now));
        assert!(looked.0.is_ok() && looked.1.is_ok(), "{looked:?}");
        let row = api.manager.db.schedule(1).await.unwrap().unwrap();
        (api.job_ids("", &root).await.len(), row.last_job_id, row.note)
    };
    assert_eq!(on_day(5).await, (1, Some(1), String::new()), "five times were missed");
    assert_eq!(api.aim(1).await.0, [2]);
    assert_eq!(on_day(6).await, (1, Some(1), "job 1 was still running".into()));
    api.end_job(1, JobState::Success).await;
    assert_eq!(on_day(6).await.0, 1);
    assert_eq!(on_day(7).await, (2, Some(2), String::new()));
    api.end_job(2, JobState::Success).await;
    let pause = async |paused: bool| {
        api.expect(200, "PATCH schedules/1", &root, json!({ "paused": paused, "cron": "0 4 * * *" })).await
    };
    assert!(pause(true).await["next_at"].is_null());
    assert_eq!(on_day(8).await.0, 2);
    assert_eq!(pause(false).await["user_id"], user, "it does not get the rights of who changes it");
    api.expect(200, &format!("PATCH users/{user}"), &root, json!({ "state": "disable" })).await;
    assert_eq!(
        on_day(9).await,
        (2, Some(2), "the schedule's user is disabled, or no longer has permission to preheat".into())
    );

    api.expect(400, "PATCH schedules/1", &root, json!({ "cron": "often" })).await;
    api.expect(200, "DELETE schedules/1", &root, Value::Null).await;
    let row = d7y_manager_db::entity::schedule::Model { user_id: 1, paused: true, ..Default::default() };
    while api.manager.db.add_schedule(row.clone()).await.unwrap().is_some() {}
    assert!(says(&api.expect(409, "POST schedules", &root, new).await, "limit of 100 schedules per user"));
}

#[tokio::test]
async fn a_tenant_may_pause_a_schedule_that_has_the_stored_logins_and_not_start_it() {
    let (api, root) = site(0).await;
    let new = json!({ "cron": "0 3 * * *", "image": "app", "clusters": ["east"] });
    api.expect(200, "POST schedules", &root, new).await;
    let (tenant, set) = (api.tenant(&[2]).await, "PATCH schedules/1");
    api.expect(200, set, &tenant, json!({ "paused": true })).await;
    for change in [json!({ "paused": false }), json!({ "cron": "* * * * *" })] {
        api.expect(403, set, &tenant, change).await;
    }
}

fn distribution(action: &str, tag: &str, digest: &str) -> Value {
    let url = format!("http://registry.example/v2/team/app/manifests/{digest}");
    json!({ "events": [{ "action": action, "target": { "digest": digest, "tag": tag, "url": url } }] })
}

fn harbor(kind: &str, key: &str, repository: &str, tag: &str) -> Value {
    let url = format!("harbor.example/{repository}:{tag}");
    json!({ "type": kind, key: { "resources": [{ "digest": DIGEST, "tag": tag, "resource_url": url }] } })
}

#[tokio::test]
async fn only_a_new_push_of_a_wanted_tag_makes_a_job_and_an_audit_record() {
    let (api, root) = site(0).await;
    let hook = "POST /oapi/v1/pushes?repository=team/*&tag=v*,sha*&cluster=east&scope=all-peers";
    let table = [
        (distribution("pull", "v1", DIGEST), None),
        (distribution("push", "", DIGEST), None),
        (distribution("push", "nightly", DIGEST), None),
        (distribution("push", &format!("{}.sig", DIGEST.replace(':', "-")), DIGEST), None),
        (distribution("push", "v1", DIGEST), Some("registry.example/team/app:v1")),
        (distribution("push", "v1", DIGEST), None),
        (distribution("push", "v1.0", DIGEST), None),
        (harbor("PULL_ARTIFACT", "event_data", "team/a", "v1"), None),
        (harbor("PUSH_ARTIFACT", "event_data", "others/a", "v1"), None),
        (harbor("PUSH_ARTIFACT", "event_data", "team/a", DIGEST), None),
        (harbor("PUSH_ARTIFACT", "event_data", "team/a", "v1"), Some("harbor.example/team/a:v1")),
        (harbor("harbor.artifact.pulled", "data", "team/b", "v1"), None),
        (harbor("harbor.artifact.pushed", "data", "team/b", "v1"), Some("harbor.example/team/b:v1")),
        (json!({}), None),
    ];
    for (event, expected) in table {
        let answer = api.expect(200, hook, &root, event.clone()).await;
        let Some(name) = expected else {
            assert_eq!(answer, json!({ "job_ids": [], "refused": [] }), "{event}");
            continue;
        };
        let job = api.get(&format!("jobs/{}", answer["job_ids"][0]), &root).await;
        assert_eq!(
            (&job["url"], &job["args"]["scope"]),
            (&json!(format!("{name}@{DIGEST}")), &json!("all_peers"))
        );
        assert_eq!(job["scheduler_clusters"], json!([{ "id": 2 }]));
    }
    let push = distribution("push", "v1", DIGEST);
    let refused = api.expect(200, "POST /oapi/v1/pushes?cluster=moon", &root, push.clone()).await;
    assert!(refused["refused"][0].as_str().unwrap().contains("no cluster \"moon\""), "{refused}");
    api.expect(400, "POST /oapi/v1/pushes?scope=moon", &root, push).await;
    let audits = api.get("audits", &root).await;
    assert_eq!(audits.as_array().unwrap().len(), 3, "{audits}");
    assert_eq!(audits[0]["after"], json!({ "job_ids": [3] }));
}

#[tokio::test]
async fn five_hundred_nodes_warm_up_in_two_waves_and_one_cannot_make_many_jobs() {
    let (api, root) = site(500).await;
    api.expect(200, "PATCH clusters/2", &root, json!({ "warm_up": ["a", "b"] })).await;
    let cluster = api.manager.db.cluster(2).await.unwrap().unwrap();
    let ask = async |node: u16, attempt: i64, second: i64| {
        let (peer, platform) = (format!("node-2-{node}"), "linux/arm64".to_owned());
        let node =
            warm_up::Model { cluster_id: 2, peer, attempt, platform, wave: None, asked_at: second * 1000 };
        let images = api.manager.warm_up(&cluster, node).await.unwrap();
        images.iter().map(|image| image.state()).collect::<Vec<_>>()
    };
    let jobs = async || api.job_ids("", &root).await.len();
    assert_eq!((ask(500, 1, 0).await, jobs().await), (vec![State::Pending; 2], 0), "no scheduler knows it");
    for node in 0..500 {
        ask(node, 1, 0).await;
    }
    assert_eq!(jobs().await, 2);
    tokio::join!(ask(1, 1, 6), ask(2, 1, 6));
    assert_eq!((jobs().await, api.aim(1).await.1.len(), api.aim(4).await.1.len()), (4, 1, 499));

    api.place(3, 2, "node-2-1", PlacementState::Done).await;
    api.place(4, 2, "node-2-1", PlacementState::Failed).await;
    assert_eq!(ask(1, 1, 7).await, [State::Done, State::Failed], "it does not wait for its wave");
    assert_eq!(ask(2, 1, 7).await, [State::Pending; 2]);
    for attempt in 2..20 {
        ask(1, attempt, attempt + 6).await;
        ask(2, attempt, attempt * 60).await;
    }
    assert_eq!(jobs().await, 4, "the one is too early, and the other stays in its wave");
    assert_eq!(
        (ask(1, 20, 40).await, jobs().await),
        (vec![State::Pending; 2], 6),
        "a later attempt begins anew"
    );

    // Nodes that come one by one and never finish.
    for node in 0..40 {
        ask(node + 100, 1, 7).await;
        api.place(3, 2, &format!("node-2-{}", node + 100), PlacementState::Done).await;
        api.place(4, 2, &format!("node-2-{}", node + 100), PlacementState::Done).await;
        ask(node + 100, 2, 100 + i64::from(node) * 10).await;
    }
    assert_eq!(jobs().await, 64);
}
