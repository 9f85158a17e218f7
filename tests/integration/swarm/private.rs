//! Preheats of images that only the manager can open.

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Seen, Turn};
use d7y_peer::{Config, Role};
use d7y_proto::local::{PutLogin, Reason};
use d7y_transfer::Open;
use d7y_types::LayerRef;
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::daemon::Scheduler;
use crate::files::content;
use crate::layer::TestLayer;
use crate::managed::{Site, image, is_fetching, layer_requests};
use crate::mirror::{mirrored, path, token, write_login};
use crate::rig::{Cluster, FROM_ORIGIN, seed_with, total, until};
use crate::scheduled::{join_nodes, join_with};
use crate::tickets::Bob;
use crate::{SOON, blob_requests, refused};

const PASSWORD: &str = "hunter2";
const UNSCOPED: Access = Access::Token { login: Login::Unscoped("robot", PASSWORD), uses: 1000 };

fn login() -> Value {
    json!({ "username": "robot", "password": PASSWORD })
}

async fn with_tokens() -> FakeRegistry {
    let access = Access::Token { login: Login::Password("robot", PASSWORD), uses: 1000 };
    FakeRegistry::start_with(access, Ending::Orderly).await
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_open_a_private_image_with_a_token_and_read_it_once() {
    let registry = with_tokens().await;
    let (name, layers) = image(&registry);
    let site = Site::new().await;
    let seed = site.join("seed", Role::Seed).await;
    let one = site.join("one", Role::Node).await;
    // The seed is not chosen, and reads the layers for those who are.
    for (scope, more) in [("100%", login()), ("all-peers", json!({}))] {
        let stored = json!({ "registry": registry.host(), "username": "robot", "password": PASSWORD });
        if more == json!({}) {
            site.ask("POST", "/api/v1/registry-credentials", &stored).await;
        }
        let ended = site.assert_ends(site.preheat_with(&name, scope, more).await, "SUCCESS").await;
        let shown = ended.to_string();
        assert!(!shown.contains(PASSWORD) && !shown.contains("token-"), "{shown}");
    }
    for seen in registry.seen() {
        let password = seen.authorization.as_deref().is_some_and(|header| header.starts_with("Basic "));
        assert!(!password || seen.target.starts_with("/token"), "only the token service sees it: {seen:?}");
    }
    let served = registry.seen().into_iter().filter(|seen| seen.authorization.is_some()).count();
    assert!(served > 0);
    // For each layer the seed asks as anybody, and seed and node ask for two parts; the node may be challenged for each.
    let parts = registry.seen().into_iter().filter_map(|seen| seen.range).collect::<Vec<_>>();
    assert!(parts.len() <= 7 * layers.len() && parts.iter().all(|part| !part.ends_with('-')), "{parts:?}");
    let refused_or_served = layer_requests(&registry, &layers) - parts.len();
    assert!(
        refused_or_served <= 4,
        "one reader: a challenge and an answer for each layer, {refused_or_served}"
    );
    assert_eq!(one.metric(FROM_ORIGIN).await, 0.0);
    for (reference, layer) in &layers {
        one.assert_reads(reference, layer).await;
        assert!(!Bob::called("bob").gets_by_open(&one, &Open::new(reference), None).await);
    }
    drop(seed);
}

/// Somebody knows the digest of a private layer, and names it in an image at a registry of his own.
#[tokio::test(flavor = "multi_thread")]
async fn a_digest_opens_a_layer_only_by_the_name_of_a_registry_that_has_it() {
    let (alices, bobs) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let layer = TestLayer::random(60, 50_000);
    let private = layer.push(&alices);
    let port = bobs.host().rsplit_once(':').unwrap().1.to_owned();
    let forged = LayerRef { registry: format!("localhost:{port}"), ..private.clone() };
    let cluster = Cluster::new();
    let (seed, one) = cluster.seed_and_node().await;
    one.assert_reads(&private, &layer).await;
    let other = cluster.start("other", Role::Node, &[&seed, &one]).await;
    let refusal = || async { refused(other.client.open_layer(&forged, SOON).await) };
    assert_eq!(refusal().await.0, Reason::NotFound);
    // It has something else there.
    layer.push(&bobs);
    layer.change(&bobs, &forged);
    assert_ne!(refusal().await.0, Reason::Deadline);
    assert_eq!(other.metric("d7y_peer_received_bytes_total{source=\"seed\"}").await, 0.0);
    assert_eq!(other.metric("d7y_peer_received_bytes_total{source=\"node\"}").await, 0.0);

    // Once that registry shows two parts of it, the swarm gives it, and neither is read again.
    layer.push(&bobs);
    let asked = blob_requests(&bobs);
    let later = cluster.start("later", Role::Node, &[&seed, &one]).await;
    later.assert_reads(&forged, &layer).await;
    assert_eq!(later.metric(FROM_ORIGIN).await, 0.0);
    let shown = bobs.seen().into_iter().filter(|seen| seen.is_blob()).skip(asked);
    let ranges: Vec<_> = shown.map(|seen| seen.range.unwrap_or_default()).collect();
    assert!(ranges.len() == 2 && ranges.iter().all(|range| !range.ends_with('-')), "{ranges:?}");
    later.client.open_layer(&private, SOON).await.unwrap();
    assert_eq!(blob_requests(&alices), 1);
}

/// Image pull secrets are where the images are used. Each node read what the seed could not.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_reads_with_what_the_nodes_are_logged_in_with() {
    let registry = with_tokens().await;
    let layer = TestLayer::random(40, 50_000);
    let reference = layer.push(&registry);
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let login = write_login(&cluster, &registry);
    let nowhere = seed_with(|config| config.origin.docker_config = Some("/nonexistent".into()));
    let seed = join_with(&cluster, scheduler.address, "seed", nowhere).await;
    let logged_in = |config: &mut Config| config.origin.docker_config = Some(login.clone());
    let nodes = join_nodes(&cluster, scheduler.address, 4, logged_in).await;
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(total(&nodes, FROM_ORIGIN).await, 0.0);
    seed.assert_metric(FROM_ORIGIN, reference.size as f64).await;
    let password =
        |seen: &Seen| seen.authorization.as_deref().is_some_and(|header| header.starts_with("Basic "));
    assert!(registry.seen().iter().filter(|seen| password(seen)).all(|seen| !seen.is_blob()));
}

/// One 403 of a registry that is open to all made every node read it.
#[tokio::test(flavor = "multi_thread")]
async fn one_refusal_that_a_seed_meets_sends_no_node_to_the_registry() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(40, 50_000).await;
    let scheduler = Scheduler::start().await;
    let seed = join_with(&cluster, scheduler.address, "seed", |config| config.role = Role::Seed).await;
    let nodes = join_nodes(&cluster, scheduler.address, 4, |_| {}).await;
    registry.then([Turn::status(403)]);
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(total(&nodes, FROM_ORIGIN).await, 0.0);
    seed.assert_metric(FROM_ORIGIN, reference.size as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_ends_in_the_middle_of_a_job_is_renewed() {
    let registry = with_tokens().await;
    registry.set_token_life(2);
    let (name, _) = image(&registry);
    let mut site = Site::new().await;
    let idle = Some(std::time::Duration::from_secs(4));
    let seed = site
        .start_with("seed", Role::Seed, |config| config.origin.timeouts.idle = idle.map(Into::into))
        .await;
    seed.wait_for_scheduler().await;
    // No layer comes to its end yet. The config is read first, so it must come.
    registry.then([Turn::Serve]);
    registry.always(Turn::Stall(5000));
    let job = site.preheat_with(&name, "all-seeds", login()).await;
    site.wait(&format!("/api/v1/jobs/{job}"), |job| is_fetching(job, 2)).await;
    registry.end_tokens();
    // Nobody remembers the old one either.
    site.restart_scheduler().await;
    registry.end_tokens();
    registry.always(Turn::Serve);
    site.assert_ends(job, "SUCCESS").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_login_of_a_job_does_not_hide_the_stored_one() {
    let registry = with_tokens().await;
    let ((name, _), site) = (image(&registry), Site::new().await);
    let _seed = site.join("seed", Role::Seed).await;
    let outdated = json!({ "username": "robot", "password": "old" });
    let ended =
        site.assert_ends(site.preheat_with(&name, "single-seed", outdated.clone()).await, "FAILURE").await;
    assert!(ended["note"].as_str().unwrap().contains("refused access to app"), "{ended}");
    let stored = json!({ "registry": registry.host(), "username": "robot", "password": PASSWORD });
    site.ask("POST", "/api/v1/registry-credentials", &stored).await;
    site.assert_ends(site.preheat_with(&name, "single-seed", outdated).await, "SUCCESS").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_narrow_tokens_the_manager_makes_the_requests_of_peers_that_have_no_login() {
    for access in [Access::Basic("robot", PASSWORD), UNSCOPED] {
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        let ((name, layers), site) = (image(&registry), Site::new().await);
        let (seed, one) = (site.join("seed", Role::Seed).await, site.join("one", Role::Node).await);
        let ended = site.assert_ends(site.preheat_with(&name, "100%", login()).await, "SUCCESS").await;
        assert!(!ended.to_string().contains(PASSWORD), "{ended}");
        let bytes: u64 = layers.iter().map(|(layer, _)| layer.size).sum();
        assert_eq!([seed.metric(FROM_ORIGIN).await, one.metric(FROM_ORIGIN).await], [bytes as f64, 0.0]);
        for (reference, layer) in &layers {
            one.assert_reads(reference, layer).await;
            assert!(!Bob::called("bob").gets_by_open(&one, &Open::new(reference), None).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_login_is_enough_for_basic_authentication() {
    let registry = FakeRegistry::start_with(Access::Basic("robot", PASSWORD), Ending::Orderly).await;
    let ((name, layers), site) = (image(&registry), Site::new().await);
    let (_seed, one) = (site.join("seed", Role::Seed).await, site.join("one", Role::Node).await);
    let stored = json!({ "registry": registry.host(), "username": "robot", "password": PASSWORD });
    site.ask("POST", "/api/v1/registry-credentials", &stored).await;
    site.assert_ends(site.preheat_with(&name, "all-peers", json!({})).await, "SUCCESS").await;
    for (reference, layer) in &layers {
        one.assert_reads(reference, layer).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_narrow_tokens_the_mirror_keeps_its_clients_token_from_the_seed() {
    let registry = FakeRegistry::start_with(UNSCOPED, Ending::Orderly).await;
    let blob = registry.add_blob("team/app", content(300_000));
    let cluster = Cluster::new();
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let node = cluster.start_with("node", &[&seed], mirrored(&registry)).await;
    let answer = node.ask("GET", &path(&blob), &[&token(&registry).await]).await;
    assert!(answer.status() == 200 && answer.body == content(300_000), "{}", answer.head);
    assert_eq!(seed.metric(FROM_ORIGIN).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_pull_secret_gets_its_token_before_any_layer_is_opened() {
    let (registry, cluster, scheduler) = (with_tokens().await, Cluster::new(), Scheduler::start().await);
    let (name, layers) = image(&registry);
    let nowhere = |config: &mut Config| config.origin.docker_config = Some("/nonexistent".into());
    let seed = join_with(&cluster, scheduler.address, "seed", seed_with(nowhere)).await;
    let node = join_with(&cluster, scheduler.address, "node", nowhere).await;
    let is_login = |seen: &Seen| seen.authorization.as_deref().is_some_and(|it| it.starts_with("Basic "));
    let logins = || registry.seen().into_iter().filter(is_login).count();
    let secret = PutLogin { image: name, auth: "cm9ib3Q6aHVudGVyMg==".into(), ..PutLogin::default() };
    node.client.put_login(secret, SOON).await.unwrap();
    until("the node has logged in", async || logins() == 1).await;
    join_all(layers.iter().map(|(reference, layer)| node.assert_reads(reference, layer))).await;
    seed.assert_metric(FROM_ORIGIN, layers.iter().map(|(layer, _)| layer.size as f64).sum()).await;
}

fn pull_secret(image: &str, password: &str) -> PutLogin {
    PutLogin {
        image: image.into(),
        username: "robot".into(),
        password: password.into(),
        ..PutLogin::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_pull_secret_does_not_replace_the_one_that_works() {
    let registry = FakeRegistry::start_with(Access::Basic("robot", PASSWORD), Ending::Orderly).await;
    let ((name, layers), cluster) = (image(&registry), Cluster::new());
    let node = cluster.start("node", Role::Node, &[]).await;
    let logins = || registry.seen().into_iter().filter(|seen| seen.authorization.is_some()).count();
    node.client.put_login(pull_secret(&name, PASSWORD), SOON).await.unwrap();
    node.client.put_login(pull_secret(&name, "old"), SOON).await.unwrap();
    until("the node has tried the second login", async || logins() == 1).await;
    node.assert_reads(&layers[0].0, &layers[0].1).await;
    node.stop().await;
    let node = cluster.start("node", Role::Node, &[]).await;
    node.assert_reads(&layers[1].0, &layers[1].1).await;

    // A rotated password is accepted, and replaces it.
    registry.change_access(Access::Basic("robot", "new"));
    node.client.put_login(pull_secret(&name, "new"), SOON).await.unwrap();
    let is_new = |seen: &Seen| seen.authorization.as_deref() == Some("Basic cm9ib3Q6bmV3");
    until("the node has tried the new login", async || registry.seen().iter().any(is_new)).await;
    let layer = TestLayer::random(5, 50_000);
    node.assert_reads(&layer.push(&registry), &layer).await;
}

/// The registry with passwords redirects, as ECR does. The other one issues narrow tokens.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_uses_the_login_of_one_node_for_its_own_jobs_only() {
    let (by_token, storage) = (with_tokens().await, FakeRegistry::start().await);
    let by_password = FakeRegistry::start_with(Access::Basic("robot", PASSWORD), Ending::Orderly).await;
    let site = Site::new().await;
    let _seed = site.join("seed", Role::Seed).await;
    let (new, old) = (site.join("new", Role::Node).await, site.join("old", Role::Node).await);
    site.wait_for_count("/api/v1/peers", 3).await;
    site.wait_for_count("/api/v1/live/peers", 3).await;
    let (mut names, mut layers) = (Vec::new(), Vec::new());
    for (registry, files) in [(&by_token, 10), (&by_password, 11)] {
        let layer = TestLayer::random(files, 50_000);
        let (reference, name) = (layer.push(registry), format!("{}/app:1", registry.host()));
        registry.add_image("app", "1", std::slice::from_ref(&reference));
        registry.add_page("/v2/app/tags/list", json!({ "tags": ["1"] }).to_string());
        old.client.put_login(pull_secret(&name, PASSWORD), SOON).await.unwrap();
        site.assert_ends(site.preheat_with(&name, "single-seed", json!({})).await, "FAILURE").await;
        names.push(name);
        layers.push((reference, layer));
    }
    let followed = json!({ "cron": "0 0 1 1 *", "image": format!("{}/app:*", by_password.host()) });
    site.ask("POST", "/api/v1/schedules", &followed).await;

    // The config is read first.
    by_password.then([Turn::Serve]);
    by_password.always(Turn::Redirect(format!(
        "http://{}{}",
        storage.host(),
        path(&layers[1].1.push(&storage))
    )));
    site.ask("PATCH", "/api/v1/clusters/1", &json!({ "warm_up": names })).await;
    for job in [3, 4] {
        site.wait("/api/v1/jobs", |jobs| jobs.as_array().unwrap().len() >= job).await;
        site.assert_ends(job as i64, "SUCCESS").await;
    }
    for (reference, layer) in &layers {
        new.assert_reads(reference, layer).await;
    }
    assert_eq!(new.metric(FROM_ORIGIN).await, 0.0);
}

/// The registry lets the seed in between its two requests, as when another layer has brought a node's token.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_lookup_of_a_published_index_is_repeated_once_the_layer_is_open() {
    let (registry, cluster, layer) =
        (FakeRegistry::start().await, Cluster::new(), TestLayer::random(4, 50_000));
    let (reference, host) = (layer.push(&registry), registry.host());
    let looks = seed_with(move |config| config.index_trust.published_at = vec![host.clone()]);
    let seed = cluster.start_with("seed", &[], looks).await;
    registry.add_manifest(&reference.repository, &format!("d7y-{}", reference.task().to_hex()), "{}");
    registry.manifests_then([Turn::status(403)]);
    seed.client.open_layer(&reference, SOON).await.unwrap();
    assert_eq!(registry.seen().iter().filter(|seen| seen.target.contains("/manifests/d7y-")).count(), 2);
}
