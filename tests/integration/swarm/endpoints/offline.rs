//! Pulls through the mirror while the registry is away, and its token service with it.

use std::num::NonZeroU32;
use std::sync::Arc;

use d7y_origin::RegistryConfig;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::registry::digest;
use super::scripted::{Endpoint, Message, Scripted};
use crate::daemon::Scheduler;
use crate::mirror::LOGIN;

const TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const OTHER_LOGIN: &str = "Authorization: Basic bm86Ym9keQ==";

fn manifest() -> String {
    json!({"config": {"digest": digest("config"), "size": 6}}).to_string()
}

/// A mirror before a registry with one image in each repository. `private` asks for a password, and `public` for anybody's token.
struct Scene {
    endpoint: Endpoint,
    registry: Option<Scripted>,
    /// The head of all answers, where there is one.
    mood: Arc<Mutex<&'static str>>,
}

impl Scene {
    /// Tags are resolved offline, unless `offline` is null. Then the mirror has its defaults.
    async fn new(mut offline: Value) -> Self {
        match offline.as_object_mut() {
            Some(settings) => drop(settings.insert("tags".into(), true.into())),
            None => offline = json!({}),
        }
        let mood = Arc::new(Mutex::new(""));
        let now = mood.clone();
        let registry = Scripted::start(move |request| match *now.lock() {
            "" => answer(request),
            head => Message::new(head, ""),
        });
        let mirror = json!({"defaultRegistry": registry.address, "offline": offline});
        let endpoint = Endpoint::open_with(json!({"mirror": mirror}), |config| {
            config.origin.retry.attempts = NonZeroU32::MIN
        });
        Self { endpoint: endpoint.await, registry: Some(registry), mood }
    }

    /// The outcomes of containerd's requests: the tag, the manifest by its digest, the blob.
    async fn pull(&self, repository: &str, login: &str) -> String {
        let mut outcomes = Vec::new();
        for (method, path, body) in [
            ("HEAD", "manifests/1".to_owned(), String::new()),
            ("GET", format!("manifests/{}", digest(&manifest())), manifest()),
            ("GET", format!("blobs/{}", digest("config")), "config".to_owned()),
        ] {
            let answer = self
                .endpoint
                .ask(&format!("{method} /v2/{repository}/{path}\nAccept: {TYPE}\n{login}"))
                .await;
            assert!(answer.status() != 200 || answer.text() == body, "{path}: {}", answer.text());
            outcomes.push(answer.outcome());
        }
        outcomes.join(", ")
    }
}

fn answer(request: &Message) -> Message {
    let (path, login) = (request.path(), request.header("authorization"));
    let realm = format!("http://{}/token", request.header("host").unwrap());
    match path.split('/').nth(2) {
        None => Message::new("200", json!({"token": "anybody"}).to_string()),
        Some("public") if login.is_none() => {
            Message::new(&format!("401\nWWW-Authenticate: Bearer realm=\"{realm}\""), "")
        }
        Some("private") if !login.is_some_and(|login| LOGIN.ends_with(login)) => {
            Message::new("401\nWWW-Authenticate: Basic realm=\"r\"", "")
        }
        _ if path.contains("/blobs/") => request.file("", b"config"),
        _ => {
            let head = format!("200\nContent-Type: {TYPE}\nDocker-Content-Digest: {}", digest(&manifest()));
            Message::new(&head, manifest())
        }
    }
}

const FRESH: &str = "200, 200, 200";
const KEPT: &str = "200 offline, 200 offline, 200";

#[tokio::test(flavor = "multi_thread")]
async fn by_default_only_a_digest_is_served_offline() {
    let scene = Scene::new(Value::Null).await;
    assert_eq!(scene.pull("open", "").await, FRESH);
    assert_eq!(scene.endpoint.ask("GET /v2/open/manifests/1").await.status(), 200);
    for mood in ["503", "429"] {
        *scene.mood.lock() = mood;
        assert_eq!(scene.pull("open", "").await, format!("{mood}, 200 offline, 200"));
        let tag = scene.endpoint.ask("GET /v2/open/manifests/1").await;
        assert!(tag.status() != 200 && tag.header("warning").unwrap().contains("mirror.offline.tags"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_image_is_given_to_anybody_and_marked() {
    let mut scene = Scene::new(json!({})).await;
    assert_eq!(scene.pull("public", "").await, FRESH);
    for mood in ["500", "503", "no HTTP"] {
        *scene.mood.lock() = mood;
        assert_eq!(scene.pull("public", "").await, KEPT, "{mood}");
    }
    *scene.mood.lock() = "";
    assert_eq!(scene.pull("public", "").await, FRESH);
    scene.registry = None;
    // The blob too has the registry asked first: this login has never been admitted.
    assert_eq!(scene.pull("public", OTHER_LOGIN).await, KEPT);
    assert_eq!(scene.endpoint.peer.metric("d7y_peer_offline_answers_total").await, 9.0);
    assert_eq!(scene.pull("other", "").await, "502, 502, 502");
    let tag = scene.endpoint.ask("GET /v2/public/manifests/1").await;
    let headers = ["content-type", "docker-content-digest"].map(|name| tag.header(name).unwrap());
    assert_eq!((tag.text(), headers), (manifest(), [TYPE, &digest(&manifest())]));
    assert!(tag.header("warning").unwrap().starts_with("299 - ") && tag.header("age").is_some());
    for request in ["manifests/2", "manifests/1\nAccept: a/b", "tags/list"] {
        assert_eq!(scene.endpoint.ask(&format!("GET /v2/public/{request}")).await.status(), 502, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_image_is_given_for_the_login_that_the_registry_admitted() {
    let scene = Scene::new(json!({})).await;
    assert_eq!(scene.pull("private", LOGIN).await, FRESH);
    for stranger in ["", OTHER_LOGIN] {
        assert_eq!(scene.pull("private", stranger).await, "401, 401, 401");
    }
    *scene.mood.lock() = "503";
    assert_eq!(scene.pull("private", LOGIN).await, KEPT);
    assert_eq!(scene.pull("private", OTHER_LOGIN).await, "503, 503, 503");
    assert_eq!(scene.pull("private", "").await, "401, 401, 401");
    let first = scene.endpoint.ask("HEAD /v2/private/manifests/1").await;
    assert_eq!(first.header("www-authenticate"), Some("Basic realm=\"r\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admission_ends_after_its_time() {
    // A blob needs no question for five minutes.
    let (ended, never) = ("503, 503, 200", "0s");
    for (offline, expected) in
        [(json!({"publicFor": never}), [ended, KEPT]), (json!({"privateFor": never}), [KEPT, ended])]
    {
        let scene = Scene::new(offline).await;
        assert_eq!([scene.pull("open", "").await, scene.pull("private", LOGIN).await], [FRESH; 2]);
        *scene.mood.lock() = "503";
        assert_eq!([scene.pull("open", "").await, scene.pull("private", LOGIN).await], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_passed_on_and_holds_when_the_registry_has_gone() {
    let scene = Scene::new(json!({})).await;
    for (repository, login) in [("open", ""), ("private", LOGIN)] {
        let nothing = "503, 503, 503";
        for (status, then) in [("401", nothing), ("403", nothing), ("404", "503, 200 offline, 200")] {
            *scene.mood.lock() = "";
            assert_eq!(scene.pull(repository, login).await, FRESH);
            *scene.mood.lock() = status;
            let refused = scene.endpoint.ask(&format!("GET /v2/{repository}/manifests/1\n{login}")).await;
            assert_eq!(refused.outcome(), status);
            *scene.mood.lock() = "503";
            assert_eq!(scene.pull(repository, login).await, then, "{repository} after {status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_login_has_brought_is_not_for_anybody() {
    let scene = Scene::new(json!({})).await;
    assert_eq!([scene.pull("open", "").await, scene.pull("open", LOGIN).await], [FRESH; 2]);
    *scene.mood.lock() = "503";
    assert_eq!([scene.pull("open", "").await, scene.pull("open", LOGIN).await], ["503, 503, 503", KEPT]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_takes_nothing_away_and_a_rate_limit_does_not_stop_a_kept_pull() {
    let scene = Scene::new(json!({})).await;
    assert_eq!(scene.pull("private", LOGIN).await, FRESH);
    for status in ["400", "403", "404"] {
        *scene.mood.lock() = status;
        assert_eq!(
            scene.endpoint.ask(&format!("GET /v2/private/manifests/1\n{OTHER_LOGIN}")).await.outcome(),
            status
        );
    }
    *scene.mood.lock() = "503";
    assert_eq!(scene.pull("private", LOGIN).await, KEPT);
    *scene.mood.lock() = "429";
    for (login, expected) in [(LOGIN, "200 offline"), (OTHER_LOGIN, "429")] {
        assert_eq!(
            scene.endpoint.ask(&format!("GET /v2/private/manifests/1\n{login}")).await.outcome(),
            expected
        );
    }
}

/// Docker Hub counts a GET of a manifest as a pull, but not a HEAD.
#[tokio::test(flavor = "multi_thread")]
async fn a_kept_manifest_costs_only_heads_with_the_callers_login() {
    let scene = Scene::new(json!({})).await;
    let registry = scene.registry.as_ref().unwrap();
    assert_eq!(scene.pull("private", LOGIN).await, FRESH);
    registry.asked();
    for name in [digest(&manifest()), "1".to_owned()] {
        let answer = scene.endpoint.ask(&format!("GET /v2/private/manifests/{name}\n{LOGIN}")).await;
        assert_eq!((&*answer.outcome(), answer.text()), ("200", manifest()));
        let methods = registry.methods();
        assert!(methods.contains("HEAD") && !methods.contains("GET"), "{methods}");
        for stranger in ["", OTHER_LOGIN] {
            let answer = scene.endpoint.ask(&format!("GET /v2/private/manifests/{name}\n{stranger}")).await;
            assert_eq!(
                (answer.status(), answer.header("www-authenticate")),
                (401, Some("Basic realm=\"r\""))
            );
            assert!(!registry.methods().contains("GET"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_manifest_is_read_again_if_its_tag_moved_or_head_is_refused() {
    let state = Arc::new(Mutex::new(("old", "200")));
    let now = state.clone();
    let registry = Scripted::start(move |request| {
        let (body, head_status) = *now.lock();
        let status = if request.method() == "HEAD" { head_status } else { "200" };
        Message::new(
            &format!("{status}\nContent-Type: {TYPE}\nDocker-Content-Digest: {}", digest(body)),
            body,
        )
    });
    for refusal in ["405", "501"] {
        let endpoint = Endpoint::open(json!({"mirror": {"defaultRegistry": registry.address}})).await;
        for (body, head_status, methods) in [
            ("old", "200", "GET"),
            ("new", "200", "HEAD GET"),
            ("old", "200", "HEAD"),
            ("new", refusal, "HEAD GET"),
            ("new", refusal, "GET"),
            ("old", refusal, "GET"),
        ] {
            *state.lock() = (body, head_status);
            let answer = endpoint.ask("GET /v2/app/manifests/1").await;
            assert_eq!((&*answer.text(), &*registry.methods()), (body, methods), "{refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_registry_is_not_waited_for() {
    let scene = Scene::new(json!({"after": "1s"})).await;
    assert_eq!(scene.endpoint.ask("GET /v2/open/manifests/1").await.outcome(), "200");
    *scene.mood.lock() = super::scripted::SILENT;
    assert_eq!(scene.endpoint.ask("GET /v2/open/manifests/1").await.outcome(), "200 offline");
}

/// Or the last answer would be given for a tag that the registry has moved.
#[tokio::test(flavor = "multi_thread")]
async fn a_registry_is_not_away_because_a_mirror_before_it_fails() {
    let (before, registry) = (Scripted::start(|_| Message::new("503", "")), Scripted::start(answer));
    let mirrors = vec![before.address.to_string()];
    let entry = RegistryConfig { mirrors, ..RegistryConfig::new(registry.address.to_string()) };
    let sections = json!({"mirror": {"defaultRegistry": registry.address}});
    let endpoint = Endpoint::open_with(sections, |config| config.origin.registries.push(entry)).await;
    assert_eq!(endpoint.ask("GET /v2/open/manifests/1").await.outcome(), "200");
    assert_eq!([before.methods(), registry.methods()], ["GET", "GET"]);
}

/// The same under a budget: the last of them waits for its turn three times as long as a registry may be silent.
#[tokio::test(flavor = "multi_thread")]
async fn a_registry_is_not_away_because_its_budget_is_used_up() {
    let registry = Scripted::start(answer);
    let budget = json!({"host": registry.address, "requestsPerSecond": 2});
    let scheduler =
        Scheduler::start_with(|config| config.origin_budgets = vec![serde_json::from_value(budget).unwrap()])
            .await;
    let sections = json!({"mirror": {"defaultRegistry": registry.address, "offline": {"after": "1s"}}});
    let endpoint = Endpoint::open_with(sections, |config| {
        (config.standalone, config.scheduler.address) = (false, scheduler.address.to_string());
    });
    let endpoint = endpoint.await;
    endpoint.peer.wait_for_scheduler().await;
    let ask = async |_| endpoint.ask("GET /v2/open/manifests/1").await.outcome();
    assert_eq!(ask(0).await, "200");
    assert_eq!(join_all((0..6).map(ask)).await, ["200"; 6]);
    endpoint.peer.wait_for_metric("d7y_peer_origin_budget_wait_seconds_total", 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_page_in_place_of_a_manifest_is_an_error() {
    let scene = Scene::new(json!({})).await;
    *scene.mood.lock() = "200\nContent-Type: text/html; charset=utf-8";
    for method in ["HEAD", "GET"] {
        assert_eq!(
            scene.endpoint.ask(&format!("{method} /v2/public/manifests/1")).await.status(),
            502,
            "{method}"
        );
    }
}
