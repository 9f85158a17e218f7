use d7y_manager_db::entity::member;
use d7y_manager_db::{ClusterChange, Kind};
use d7y_origin::testing::{Access, Ending, FakeRegistry, Login};
use d7y_proto::observe::{Census, Peer, Traffic, Vitals};

use super::*;
use crate::survey::PeerOrder;

impl Api {
    /// Makes the cluster 2.
    pub(super) async fn with_two_clusters() -> Self {
        let api = Self::new().await;
        api.manager.db.add_cluster("theirs", ClusterChange::default(), Timestamp::now()).await.unwrap();
        api
    }

    /// As if the scheduler of each cluster had said so; asked again, it is not there.
    pub(super) async fn survey(&self, clusters: Vec<(i64, Vec<Peer>)>) {
        let answer = |(cluster_id, peers)| {
            let scheduler = member::Model {
                id: cluster_id,
                kind: Kind::Scheduler,
                cluster_id,
                name: format!("scheduler-{cluster_id}"),
                address: "127.0.0.1:1".into(),
                version: "1".into(),
                last_keep_alive_at: 0,
                created_at: 0,
                updated_at: 0,
            };
            (scheduler, Ok(Census { peers, ..Census::default() }))
        };
        let rows = self.manager.db.clusters().await.unwrap();
        self.manager.survey.take(rows, clusters.into_iter().map(answer).collect(), Timestamp(7));
    }
}

pub(super) fn peer(name: &str, origin_bytes: u64, unhealthy: &str) -> Peer {
    Peer {
        name: name.into(),
        vitals: Some(Vitals { version: "1".into(), unhealthy: unhealthy.into(), ..Vitals::default() }),
        per_second: Some(Traffic { origin_bytes, ..Traffic::default() }),
        ..Peer::default()
    }
}

fn names(rows: &Value) -> Vec<&str> {
    rows.as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_tenant_sees_nothing_of_what_goes_on_elsewhere() {
    let api = Api::with_two_clusters().await;
    api.survey(vec![(1, vec![peer("ours", 1, "")]), (2, vec![peer("secret", 20, "full")])]).await;
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    let holders = format!("holders?tasks=sha256:{}", "0".repeat(64));
    for (path, of_theirs) in [
        ("overview", "theirs"),
        ("throughput", "[7,21,"),
        ("throughput?cluster=2", "[7,20,"),
        ("peers", "secret"),
        ("peers?cluster=2&search=sec", "secret"),
        (&holders, "scheduler-2"),
    ] {
        let path = format!("/api/v1/live/{path}");
        assert!(api.get(&path, &root).await.to_string().contains(of_theirs), "{path}");
        assert!(!api.get(&path, &tenant).await.to_string().contains(of_theirs), "{path}");
    }
    assert_eq!(api.get("live/throughput", &tenant).await, json!([[7, 1, 0, 0]]));
    assert!(api.get("live/peers/1/ours", &tenant).await["silent"].is_string());
    api.expect(404, "GET live/peers/2/secret", &tenant, Value::Null).await;
}

#[tokio::test]
async fn a_tenant_does_not_look_into_images_with_the_managers_logins() {
    let access = Access::Token { login: Login::Password("robot", "secret"), uses: 100 };
    let (mut api, registry) = (Api::new().await, FakeRegistry::start_with(access, Ending::Orderly).await);
    registry.add_image("app", "1", &[registry.add_blob("app", &b"layer"[..])]);
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    let path = format!("/api/v1/images?name={}/app:1", registry.host());
    let only_root_sees = async |api: &Api| {
        assert_eq!(api.get(&path, &root).await["layers"][0]["size"], 5);
        let refused = api.ask(Method::GET, &path, Some(&tenant), &Value::Null).await;
        assert_eq!(refused.0, 424, "{refused:?}");
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let auths = json!({ "auths": { registry.host(): { "auth": base64_of("robot:secret") } } });
    std::fs::write(&file, auths.to_string()).unwrap();
    let config = OriginConfig { docker_config: Some(file.path().into()), ..OriginConfig::default() };
    api.manager_mut().origin = Origin::new(config).unwrap();
    only_root_sees(&api).await;
    std::fs::write(&file, "{}").unwrap();
    let login = json!({ "registry": registry.host(), "username": "robot", "password": "secret" });
    api.ask(Method::POST, "/api/v1/registry-credentials", Some(&root), &login).await;
    only_root_sees(&api).await;
}

#[tokio::test]
async fn peers_are_sorted_once_for_each_survey() {
    let api = Api::with_two_clusters().await;
    let root = api.token(1, &[]).await;
    api.survey(vec![
        (1, vec![peer("d", 0, "full"), peer("b", 1, "")]),
        (2, vec![peer("c", 2, ""), peer("a", 0, "")]),
    ])
    .await;
    for (query, expected) in [
        ("", "dabc"),
        ("sort=name", "abcd"),
        ("sort=download", "cbad"),
        ("sort=download&cluster=1", "bd"),
        ("sort=name&per_page=3&page=2", "d"),
        ("search=c", "c"),
    ] {
        assert_eq!(names(&api.get(&format!("live/peers?{query}"), &root).await).concat(), expected);
    }
    let surveyed = api.manager.survey.clusters();
    assert!(std::ptr::eq(surveyed.order(PeerOrder::Name), surveyed.order(PeerOrder::Name)));
    api.manager.db.remove_cluster(2, None).await.unwrap();
    api.survey(vec![(1, vec![peer("e", 0, "")])]).await;
    assert_eq!(names(&api.get("live/peers", &root).await), ["e"]);
    assert!(!api.manager.survey.clusters().contains_key(&2), "it would lack a scheduler for ever");
}

#[tokio::test]
async fn cold_starts_are_summed_and_lead_to_the_slowest_node() {
    let (api, root) = Api::with_root().await;
    let node = |name: &str, cold_starts: &[u64]| Peer {
        name: name.into(),
        vitals: Some(Vitals { cold_starts: cold_starts.to_vec(), ..Vitals::default() }),
        ..Peer::default()
    };
    api.survey(vec![(1, vec![node("a", &[]), node("b", &[7, 0, 0]), node("c", &[1, 0, 2])])]).await;
    let overview = api.get("live/overview", &root).await;
    assert_eq!(overview["clusters"][0]["nodes"]["cold_starts"], json!([8, 0, 2, 0, 0, 0, 0, 0, 0, 0]));
    assert_eq!(names(&api.get("live/peers?sort=cold_start", &root).await), ["c", "b", "a"]);
}

#[tokio::test]
async fn the_overview_says_that_the_database_is_ill_and_does_without_it() {
    let api = Api::new().await;
    api.survey(vec![(1, vec![peer("a", 0, "")])]).await;
    let overview = async || json!(live::Overview::of(&api.manager, &crate::auth::reach::Reach::Whole).await);
    assert_eq!(overview().await["problems"], json!([]));
    api.manager.db.clone().close().await.unwrap();
    assert_eq!(overview().await["problems"][0]["kind"], "unhealthy_manager");
    api.manager.health.fail("database", "it is full");
    let ill = overview().await;
    assert_eq!(ill["problems"][0]["detail"], "database: it is full");
    assert!(names(&ill["clusters"]) == ["default"] && ill["clusters"][0]["nodes"]["count"] == 1, "{ill}");
}
