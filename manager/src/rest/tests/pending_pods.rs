use std::sync::atomic::{AtomicUsize, Ordering};

use axum::response::IntoResponse;
use d7y_manager_db::{JobState, Kind, NewMember};
use d7y_origin::RegistryConfig;
use tokio::task::JoinSet;

use super::jobs::site;
use super::*;
use crate::preheat::pending_pods::{PendingPods, Skipped};
use crate::preheat::{Keyring, Terms};

/// An event for a pod that has just been found unschedulable.
fn pod(namespace: &str, image: &str) -> Value {
    json!({ "type": "MODIFIED", "object": {
        "metadata": { "namespace": namespace, "name": "web", "creationTimestamp": pages::time(Timestamp::now().0) },
        "spec": { "containers": [{ "image": image }] },
        "status": { "conditions": [{ "type": "PodScheduled", "status": "False" }] },
    }})
}

impl Api {
    async fn with_seed() -> Self {
        let ((api, _), now) = (site(0).await, Timestamp::now());
        let (name, address, version) = ("seed".into(), "127.0.0.1:1".into(), "1".into());
        let new = NewMember { kind: Kind::Seed, cluster_id: 1, name, address, version };
        api.manager.db.register(new, now, now.plus(Duration::from_secs(86_400))).await.unwrap();
        api
    }

    fn pods(&self) -> PendingPods {
        PendingPods::new(self.manager.clone())
    }

    /// Ends the pending jobs, and returns their terms.
    async fn end_pending(&self) -> Vec<Terms> {
        let db = &self.manager.db;
        let (mut jobs, mut all) =
            (db.jobs_caused_by(&db.pending_causes("").await.unwrap()).await.unwrap(), Vec::new());
        jobs.sort_by_key(|job| job.id);
        for job in jobs {
            all.extend(Terms::of(&db.job(job.id).await.unwrap().unwrap()));
            db.end_job(job.id, JobState::Success, "", (Timestamp::now(), Timestamp::now())).await.unwrap();
        }
        all
    }
}

#[tokio::test]
async fn only_images_that_a_waiting_pod_will_pull_get_jobs() {
    let api = Api::with_seed().await;
    let spec = json!({
        "nodeSelector": { "kubernetes.io/arch": "arm64" },
        "initContainers": [{ "image": "r.test/init" }],
        "containers": [{ "image": "r.test/local", "imagePullPolicy": "Never" }, { "image": "http://r.test/v2/a/manifests/1" }, { "image": "?" }],
        "volumes": [{ "emptyDir": {} }, { "image": { "reference": "r.test/model:1" } }],
    });
    for (place, value, expected) in [
        ("/type", json!("DELETED"), &[][..]),
        ("/object/status", json!({}), &[]),
        ("/object/metadata", json!({ "deletionTimestamp": "2030-01-01T00:00:00Z" }), &[]),
        (
            "/object/spec",
            json!({ "nodeSelector": { "kubernetes.io/os": "windows" }, "containers": [{ "image": "a" }] }),
            &[],
        ),
        ("/object/spec", spec, &["r.test/init:latest linux/arm64", "r.test/model:1 linux/arm64"]),
    ] {
        let mut event = pod("team", "r.test/app:1");
        *event.pointer_mut(place).unwrap() = value;
        api.pods().consider(&event).await.unwrap();
        let jobs = api.end_pending().await;
        let images: Vec<_> =
            jobs.iter().map(|job| format!("{} {}", job.args.url, job.args.platform)).collect();
        assert_eq!(images, expected, "{event}");
    }
}

#[tokio::test]
async fn replicas_share_a_job_that_only_a_new_pod_repeats_after_an_hour() {
    let (mut api, mut old) = (Api::with_seed().await, pod("team", "r.test/app:1"));
    for mut manager in [api.pods(), api.pods()] {
        for _ in 0..1000 {
            manager.consider(&old).await.unwrap();
        }
    }
    assert_eq!(api.end_pending().await.len(), 1);
    let later = || Timestamp::now().plus(Duration::from_secs(3700));
    api.manager_mut().clock = Clock::of(later);
    let mut pods = api.pods();
    pods.consider(&old).await.unwrap();
    assert!(api.end_pending().await.is_empty());
    old["object"]["metadata"]["creationTimestamp"] = json!(pages::time(later().0));
    pods.consider(&old).await.unwrap();
    assert_eq!(api.end_pending().await.len(), 1);
}

#[tokio::test]
async fn jobs_need_a_seed_and_are_limited_at_once_and_by_namespace() {
    let no_seed = site(0).await.0.pods().consider(&pod("team", "r.test/app")).await;
    assert!(matches!(no_seed, Err(Skipped::NoSeed)), "{no_seed:?}");
    let api = Api::with_seed().await;
    let mut pods = api.pods();
    for tag in 0..60 {
        let event = pod("team", &format!("r.test/app:{tag}"));
        if let Err(skipped) = pods.consider(&event).await {
            assert!(matches!(skipped, Skipped::Busy) && api.end_pending().await.len() == 4, "{skipped}");
            pods.consider(&event).await.unwrap();
        }
    }
    assert_eq!(api.end_pending().await.len(), 4);
    assert!(matches!(pods.consider(&pod("team", "r.test/app:60")).await, Err(Skipped::Rate)));
    pods.consider(&pod("other", "r.test/app:60")).await.unwrap();
    assert_eq!(api.end_pending().await.len(), 1);
}

#[tokio::test]
async fn a_namespace_or_a_registry_leaves_places_and_skipped_pods_are_tried_again() {
    let api = Api::with_seed().await;
    let mut pods = api.pods();
    let mut started = async |team: u32, registry: &str| {
        let mut count = 0;
        for tag in 0..5 {
            let mut event = pod(&format!("team-{team}"), &format!("{registry}/app-{team}:{tag}"));
            event["object"]["metadata"]["uid"] = json!(format!("{team} {registry} {tag}"));
            count += usize::from(pods.consider(&event).await.is_ok());
        }
        count
    };
    for (team, registry, expected) in [
        (0, "a.test", 4),
        (1, "a.test", 4),
        (2, "a.test", 4),
        (3, "a.test", 0),
        (4, "b.test", 4),
        (5, "c.test", 0),
    ] {
        assert_eq!(started(team, registry).await, expected, "{team}");
    }
    let mut jobs = 0;
    for _ in 0..3 {
        jobs += api.end_pending().await.len();
        pods.retry_skipped().await;
    }
    assert_eq!(jobs, 30);
}

#[tokio::test]
async fn stored_logins_are_used_only_if_that_is_configured() {
    let mut api = Api::with_seed().await;
    for (stored_logins, keyring) in [(false, Keyring::Own), (true, Keyring::All)] {
        api.manager_mut().config.pending_pods.stored_logins = stored_logins;
        let event = pod("team", &format!("r.test/app:{stored_logins}"));
        api.pods().consider(&event).await.unwrap();
        assert_eq!(api.end_pending().await[0].keyring, keyring);
    }
}

/// A hub whose repositories behave as their names say.
struct FakeHub {
    endpoint: String,
    requests: Arc<AtomicUsize>,
    _server: JoinSet<std::io::Result<()>>,
}

impl FakeHub {
    async fn start(api: &mut Api) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (host, requests) = (listener.local_addr().unwrap().to_string(), Arc::<AtomicUsize>::default());
        let config = OriginConfig { registries: vec![RegistryConfig::new(&host)], ..OriginConfig::default() };
        api.manager_mut().origin = Origin::new(config).unwrap();
        let (counter, mut server) = (requests.clone(), JoinSet::new());
        let routes = axum::Router::new().fallback(move |uri| {
            counter.fetch_add(1, Ordering::Relaxed);
            Self::answer(uri)
        });
        server.spawn(axum::serve(listener, routes).into_future());
        Self { endpoint: format!("http://{host}"), requests, _server: server }
    }

    async fn answer(uri: axum::http::Uri) -> axum::response::Response {
        let commit = "0a".repeat(20);
        let files = |count: usize, digits: usize| {
            let file = |at| json!({ "type": "file", "oid": commit, "size": 1, "path": format!("{at:0digits$}.bin") });
            Value::from_iter((0..count).map(file)).to_string().into_response()
        };
        // Each page has a new link, because a repeated one ends the listing at once.
        let next =
            format!("<?cursor={}>; rel=next", uri.query().unwrap_or_default().replace(['=', '&'], "-"));
        let endless = |page: String| ([("link", next.clone())], page).into_response();
        match uri.path().split('/').skip(4).take(2).collect::<Vec<_>>()[..] {
            ["silent", _] => {
                tokio::time::pause();
                tokio::time::advance(Duration::from_secs(11)).await;
                tokio::time::resume();
                std::future::pending().await
            }
            [_, "revision"] => json!({ "sha": commit }).to_string().into_response(),
            ["large", "tree"] => files(1000, 40),
            ["long-path", "tree"] => files(1, 2000),
            ["long-paths", "tree"] => files(1000, 1000),
            ["long-fields", "tree"] => endless(format!(r#"[{{"a":"{}"}}]"#, "a".repeat(2_000_000))),
            ["small-objects", "tree"] => endless(format!("[[{}0]]", r#"{"":0},"#.repeat(30_000))),
            _ => ([("x-repo-commit", commit.as_str()), ("etag", "\"1\"")], "a").into_response(),
        }
    }

    fn pod(&self, namespace: &str, repository: &str, include: &str) -> Value {
        let attributes = json!({ "source": format!("hf://org/{repository}"), "endpoint": self.endpoint, "include": include });
        let mut event = pod(namespace, "");
        event["object"]["spec"] =
            json!({ "volumes": [{ "csi": { "driver": "d7y.io", "volumeAttributes": attributes } }] });
        event
    }
}

#[tokio::test]
async fn models_get_jobs_only_within_the_limits() {
    let mut api = Api::with_seed().await;
    let hub = FakeHub::start(&mut api).await;
    let nested = |depth| format!("{}a{}", "{".repeat(depth), "}".repeat(depth));
    for (repository, include, requests, jobs) in [
        ("large", "", 3, 1),
        ("large", "*.pt,*7.bin", 3, 1),
        ("large", "*.pt", 3, 0),
        ("large", &nested(500), 3, 0),
        ("large", &nested(100_000), 0, 0),
        ("long-path", "", 3, 0),
        ("long-paths", "", 3, 0),
        ("long-fields", "", 10, 0),
        ("small-objects", "", 2, 0),
    ] {
        api.pods().consider(&hub.pod("team", repository, include)).await.unwrap();
        let found = (hub.requests.swap(0, Ordering::Relaxed), api.end_pending().await.len());
        assert_eq!(found, (requests, jobs), "{repository} {include:.20}");
    }
}

#[tokio::test]
async fn a_silent_hub_uses_up_only_its_namespaces_listing_time() {
    let mut api = Api::with_seed().await;
    let hub = FakeHub::start(&mut api).await;
    let mut pods = api.pods();
    for include in ["a", "b", "c"] {
        pods.consider(&hub.pod("team", "silent", include)).await.unwrap();
    }
    assert!(matches!(pods.consider(&hub.pod("team", "silent", "d")).await, Err(Skipped::SlowListings)));
    pods.consider(&pod("team", "r.test/app:1")).await.unwrap();
    pods.consider(&hub.pod("other", "large", "")).await.unwrap();
    assert_eq!(api.end_pending().await.len(), 2);
}
