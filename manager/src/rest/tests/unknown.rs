//! Data that the manager cannot fetch is unknown, and the answer names the cause.

use d7y_manager_db::entity::member;
use d7y_proto::observe::Census;

use super::surveys::peer;
use super::*;

const NO_SCHEDULER: &str = "no scheduler is connected";
const UNREACHABLE: &str = "cannot query the scheduler two";
const LISTS: [&str; 4] = ["peers", "peers/offline", "live/peers", "live/throughput"];

impl Api {
    /// A survey in which these schedulers report the node `a`, and those fail.
    async fn hear(&self, answering: &[&member::Model], failing: &[&member::Model]) {
        let census = || Ok(Census { peers: vec![peer("a", 1, "")], ..Census::default() });
        let good = answering.iter().map(|row| ((*row).clone(), census()));
        let bad = failing.iter().map(|row| ((*row).clone(), Err("connection\nrefused".to_owned())));
        let answers = good.chain(bad).collect();
        self.manager.survey.take(self.manager.db.clusters().await.unwrap(), answers, Timestamp(7));
        self.manager.survey_offline().await.unwrap();
    }

    /// The `X-Incomplete` header of a list, or an empty text.
    async fn incomplete(&self, list: &str, login: &str) -> String {
        let request = Request::get(format!("/api/v1/{list}")).header(header::AUTHORIZATION, login);
        let (head, body) = self.exchange(request, "").await;
        assert!(head.status == 200 && body.is_array(), "{list}: {body}");
        let path = format!("/api/v1/{}", list.split('?').next().unwrap());
        let described = &crate::rest::openapi()["paths"][path]["get"]["responses"]["200"]["headers"];
        assert!(described["X-Incomplete"].is_object(), "{list}: {described}");
        head.headers.get("x-incomplete").map_or("", |value| value.to_str().unwrap()).to_owned()
    }

    async fn peer_error(&self, status: u16, name: &str, login: &str) -> String {
        self.expect(status, &format!("GET live/peers/1/{name}"), login, Value::Null).await["message"]
            .to_string()
    }
}

#[tokio::test]
async fn killed_peer_is_offline_and_has_no_figures() {
    let api = Api::with_two_clusters().await;
    let root = api.token(1, &[]).await;
    let scheduler = api.report("one", "a", Timestamp::now()).await;
    api.hear(&[&scheduler], &[]).await;
    let silent = api.get("live/peers/1/a", &root).await;
    assert!(silent["silent"].as_str().unwrap().contains("through the scheduler one"), "{silent}");
    assert!(["vitals", "per_second", "task_count"].iter().all(|key| silent[key].is_null()), "{silent}");

    api.report("one", "", Timestamp::now()).await;
    assert!(api.peer_error(404, "a", &root).await.contains("offline since 2"), "the survey still has it");
    api.survey(vec![(1, vec![])]).await;
    assert!(api.peer_error(404, "a", &root).await.contains("offline since 2"));
    assert!(api.peer_error(404, "b", &root).await.contains("no such peer"));
    assert!(api.peer_error(404, "a", &api.tenant(&[2]).await).await.contains("no such peer"));
}

#[tokio::test]
async fn stopped_scheduler_is_the_cause_of_unknown_figures() {
    let api = Api::with_two_clusters().await;
    let root = api.token(1, &[]).await;
    let scheduler = api.report("one", "a", Timestamp::now()).await;
    api.hear(&[&scheduler], &[]).await;
    for list in LISTS {
        assert_eq!(api.incomplete(list, &root).await, "", "{list}: the second cluster is not in use");
    }
    api.expect(200, "POST jobs", &root, json!({ "type": "preheat", "args": { "url": "app" } })).await;
    let digest = format!("sha256:{}", "0".repeat(64));
    api.manager.db.keep_layers(1, &digest, &[], Timestamp::now()).await.unwrap();

    api.manager.db.silence(&scheduler).await.unwrap();
    api.hear(&[], &[]).await;
    for list in LISTS {
        assert!(api.incomplete(list, &root).await.contains(NO_SCHEDULER), "{list}");
    }
    assert!(api.peer_error(424, "a", &root).await.contains(NO_SCHEDULER));
    let cluster = &api.get("live/overview", &root).await["clusters"][0];
    assert!(cluster["nodes"].is_null() && cluster["seeds"].is_null(), "{cluster}");
    assert!(cluster["problem_count"] == 1 && cluster["problems"][0]["kind"] == "no_scheduler", "{cluster}");
    let holders = api.get(&format!("live/holders?tasks={digest}"), &root).await;
    assert!(holders["whole"].is_null() && holders["count"].is_null() && holders["copies"] == json!([null]));
    let preheated = &api.get("preheated", &root).await[0];
    assert!(preheated["whole"].is_null() && preheated["partial"].is_null(), "{preheated}");
    for cause in [&cluster["unknown"], &holders["silent"][0], &preheated["silent"]] {
        assert!(cause.as_str().unwrap().contains(NO_SCHEDULER), "{cause}");
    }
}

#[tokio::test]
async fn stopped_scheduler_of_one_cluster_leaves_the_others_known() {
    let api = Api::with_two_clusters().await;
    let (root, tenant) = (api.token(1, &[]).await, api.tenant(&[1]).await);
    let scheduler = api.report("one", "a", Timestamp::now()).await;
    api.survey(vec![(2, vec![])]).await;
    api.hear(&[&scheduler], &[]).await;
    for list in LISTS {
        assert!(api.incomplete(list, &root).await.starts_with("cluster theirs: no scheduler"), "{list}");
        assert_eq!(api.incomplete(list, &tenant).await, "", "{list}");
    }
    for list in ["peers?scheduler_cluster_id=1", "peers/offline?cluster_id=1", "live/peers?cluster=1"] {
        assert_eq!(api.incomplete(list, &root).await, "", "{list}");
    }
    let clusters = &api.get("live/overview", &root).await["clusters"];
    assert!(clusters[0]["nodes"]["count"] == 1 && clusters[1]["nodes"].is_null(), "{clusters}");
}

#[tokio::test]
async fn unreachable_scheduler_among_several_is_named() {
    let (api, root) = Api::with_root().await;
    let now = Timestamp::now();
    let (one, two) = (api.report("one", "a", now).await, api.report("two", "ab", now).await);
    api.hear(&[&one], &[&two]).await;
    let cluster = &api.get("live/overview", &root).await["clusters"][0];
    assert!(cluster["nodes"].is_null() && cluster["unknown"].to_string().contains(UNREACHABLE), "{cluster}");
    assert!(api.incomplete("live/peers", &root).await.contains(UNREACHABLE));
    assert_eq!(api.incomplete("peers", &root).await, "", "it still reports its peers");
    assert!(api.peer_error(424, "b", &root).await.contains(UNREACHABLE));
}
