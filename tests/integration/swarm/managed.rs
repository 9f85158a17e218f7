//! The same with a manager: peers know nobody but it, and it may be killed. Preheats end whatever else is killed.

mod abandoned;
mod blobs;
mod checked;
mod layer_lists;
mod rules;
mod scopes;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use d7y_chassis::HumanDuration;
use d7y_manager_client::ManagerConfig;
use d7y_origin::testing::{FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_types::{ByteRange, LayerRef};
use serde_json::{Value, json};

use crate::daemon::{Manager, Scheduler};
use crate::endpoints::scripted;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, any, in_cluster, loopback_origin, member, wait_for_metric_at};

/// `root:` and the password of [`Manager`], in Base64.
pub const LOGIN: &str = "cm9vdDpjb3JyZWN0IGhvcnNlIGJhdHRlcnk=";
/// Leases, reconnects and retries add up; a test that waits this long has failed.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Manager, scheduler, a seed and nodes, each of which can be killed and started again where it was.
pub struct Site {
    cluster: Cluster,
    pub manager: Manager,
    pub scheduler: Scheduler,
    token: String,
}

async fn manager(cluster: &Cluster, change: impl FnOnce(&mut d7y_manager::Config)) -> Manager {
    let set = |config: &mut d7y_manager::Config| {
        config.origin = loopback_origin();
        change(config);
    };
    Manager::start(cluster.directory.path(), Duration::ZERO, set).await
}

async fn scheduler(name: &str, manager: ManagerConfig, listen: SocketAddr) -> Scheduler {
    Scheduler::start_with(|config| {
        (config.name, config.manager, config.server.listen) = (name.into(), manager, listen);
    })
    .await
}

impl Site {
    /// With a registry that has [`image`].
    pub async fn with_image() -> (Self, FakeRegistry, String, Vec<(LayerRef, TestLayer)>) {
        let registry = FakeRegistry::start().await;
        let (name, layers) = image(&registry);
        (Self::new().await, registry, name, layers)
    }

    pub async fn new() -> Self {
        let cluster = Cluster::new();
        let manager = manager(&cluster, |_| ()).await;
        let scheduler = scheduler("scheduler", manager.section(), any()).await;
        let mut site = Self { cluster, manager, scheduler, token: format!("Basic {LOGIN}") };
        let name = json!({ "name": "test" });
        let made = site.ask("POST", "/api/v1/personal-access-tokens", &name).await;
        site.token = format!("Bearer {}", made["token"].as_str().unwrap());
        site
    }

    pub async fn join(&self, name: &str, role: Role) -> Peer {
        let peer = self.start_with(name, role, |_| ()).await;
        peer.wait_for_scheduler().await;
        peer
    }

    pub async fn start_with(&self, name: &str, role: Role, change: impl FnOnce(&mut Config)) -> Peer {
        let manager = self.manager.section();
        let managed = move |config: &mut Config| {
            config.standalone = false;
            config.manager = manager;
            config.role = role;
            config.fetch.background = false;
            config.fetch.origin_fallback_after = HumanDuration::from_secs(8);
            config.origin.retry.max_delay = Duration::from_millis(500).into();
            change(config);
        };
        self.cluster.start_with(name, &[], managed).await
    }

    async fn restart_manager(&mut self) {
        self.manager.daemon.kill().await;
        let same = (self.manager.rest, self.manager.grpc);
        self.manager = manager(&self.cluster, |config| (config.rest.listen, config.grpc.listen) = same).await;
    }

    pub async fn restart_scheduler(&mut self) {
        self.scheduler.daemon.kill().await;
        self.scheduler = scheduler("scheduler", self.manager.section(), self.scheduler.address).await;
    }

    async fn preheat(&self, image: &str, scope: &str) -> i64 {
        self.preheat_with(image, scope, json!({})).await
    }

    pub async fn preheat_with(&self, image: &str, scope: &str, more: Value) -> i64 {
        let mut args = json!({ "type": "image", "url": image, "scope": scope });
        args.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        let job = self.ask("POST", "/api/v1/jobs", &json!({ "type": "preheat", "args": args })).await;
        job["id"].as_i64().unwrap()
    }

    pub async fn wait(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let answer = self.ask("GET", path, &Value::Null).await;
            if wanted(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{path} is still {answer}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until the list at this path has so many entries.
    pub async fn wait_for_count(&self, path: &str, count: usize) {
        self.wait(path, |list| list.as_array().unwrap().len() == count).await;
    }

    /// Waits for the end of the job, which has to be in this state.
    pub async fn assert_ends(&self, id: i64, state: &str) -> Value {
        let job = self.wait(&format!("/api/v1/jobs/{id}"), |job| job["state"] != "PENDING").await;
        assert_eq!(job["state"], state, "{job}");
        job
    }

    pub async fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let headers = format!("Host: d7y\nAuthorization: {}\nContent-Type: application/json", self.token);
        let answer = scripted::ask(self.manager.rest, &format!("{method} {path}\n{headers}\n\n{body}")).await;
        assert_eq!(answer.status(), 200, "{method} {path}: {}", answer.text());
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }
}

/// An image of two layers in the registry.
pub fn image(registry: &FakeRegistry) -> (String, Vec<(LayerRef, TestLayer)>) {
    let layers: Vec<_> = [TestLayer::random(40, 50_000), TestLayer::random(20, 30_000)]
        .into_iter()
        .map(|layer| (layer.push(registry), layer))
        .collect();
    let references: Vec<_> = layers.iter().map(|(reference, _)| reference.clone()).collect();
    registry.add_image("app", "1", &references);
    (format!("{}/app:1", registry.host()), layers)
}

/// One row of a job for each peer and layer.
pub fn placements(job: &Value) -> &[Value] {
    job["progress"]["placements"].as_array().map_or(&[], Vec::as_slice)
}

/// True when the job has so many placements, and all of them are fetching.
pub fn is_fetching(job: &Value, count: usize) -> bool {
    placements(job).len() == count && placements(job).iter().all(|row| row["state"] == "fetching")
}

fn peers_of(job: &Value) -> usize {
    placements(job).iter().map(|row| row["peer"].as_str().unwrap()).collect::<BTreeSet<_>>().len()
}

pub async fn assert_read(nodes: impl IntoIterator<Item = &Peer>, layers: &[(LayerRef, TestLayer)]) {
    for node in nodes {
        for (reference, layer) in layers {
            node.assert_reads(reference, layer).await;
        }
    }
}

/// The nodes get the indexes, and the only peer with the chunks is killed.
async fn leave_with_indexes(seed: Peer, nodes: &[Peer], layers: &[(LayerRef, TestLayer)]) {
    for (reference, _) in layers {
        for peer in [&seed].into_iter().chain(nodes) {
            peer.client.open_layer(reference, TIMEOUT).await.unwrap();
        }
    }
    seed.crash().await;
}

pub fn layer_requests(registry: &FakeRegistry, layers: &[(LayerRef, TestLayer)]) -> usize {
    let seen = registry.seen();
    let of_layers =
        |target: &str| layers.iter().any(|(layer, _)| target.ends_with(&layer.digest.to_string()));
    seen.iter().filter(|seen| of_layers(&seen.target)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_find_each_other_through_the_manager_and_do_not_notice_its_death() {
    let registry = FakeRegistry::start().await;
    let (known, new) = (TestLayer::random(20, 50_000), TestLayer::random(21, 50_000));
    let (known_reference, new_reference) = (known.push(&registry), new.push(&registry));
    let mut site = Site::new().await;
    let seed = site.join("seed", Role::Seed).await;
    let one = site.join("one", Role::Node).await;
    site.wait_for_count("/api/v1/peers", 2).await;
    site.wait("/api/v1/seed-peers", |seeds| seeds[0]["host_name"] == "seed").await;
    one.assert_reads(&known_reference, &known).await;
    // The node took it from the seed.
    seed.wait_for_metric("d7y_peer_uploaded_bytes_total", 1.0).await;

    site.manager.daemon.kill().await;
    one.assert_reads(&new_reference, &new).await;
    one.stop().await;
    let again = site.join("one", Role::Node).await;
    again.assert_reads(&new_reference, &new).await;
    assert_eq!(crate::blob_requests(&registry), 2, "each layer once, by the seed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheated_image_needs_nobody_any_more() {
    let (site, registry, name, layers) = Site::with_image().await;
    let seed = site.join("seed", Role::Seed).await;
    let (one, two) = (site.join("one", Role::Node).await, site.join("two", Role::Node).await);
    let ended = site.assert_ends(site.preheat(&name, "all-peers").await, "SUCCESS").await;
    let placements = placements(&ended);
    assert_eq!(placements.len(), 3 * 2, "two layers on a seed and two nodes: {placements:?}");
    for placement in placements {
        assert_eq!(placement["state"], "done");
        assert!(placement["bytes_total"].as_i64().unwrap() > 0, "{placement}");
        assert_eq!(placement["bytes_done"], placement["bytes_total"]);
    }
    assert_eq!(layer_requests(&registry, &layers), 2, "each layer once");
    drop(registry);
    seed.kill();
    assert_read([&one, &two], &layers).await;
    let failed = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    assert!(failed["note"].as_str().unwrap().contains("cannot be reached"), "{}", failed["note"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_of_a_rebuilt_layer_ends_once_its_chunks_are_written() {
    let (site, registry) = (Site::new().await, FakeRegistry::start().await);
    let seed = site.join("seed", Role::Seed).await;
    let node = site.join("one", Role::Node).await;
    for (files, more) in [(100, json!({})), (101, json!({})), (102, json!({ "pin_until": "48h" }))] {
        let layer = TestLayer::release(&Vec::from_iter(0..files), 1, 60_000);
        let reference = layer.push(&registry);
        registry.add_image(&reference.repository, "new", std::slice::from_ref(&reference));
        let name = format!("{}/{}:new", reference.registry, reference.repository);
        site.assert_ends(site.preheat_with(&name, "single-seed", more).await, "SUCCESS").await;
        assert!(std::fs::read(seed.file_of(&reference, "device")).unwrap() == layer.device);
        node.assert_reads(&reference, &layer).await;
        assert_eq!(layer_requests(&registry, &[(reference, layer)]), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_ends_on_a_node_whose_readers_never_rest() {
    let (site, registry, name, layers) = Site::with_image().await;
    let busy = TestLayer::random(400, 16 << 10);
    let read = busy.push(&registry);
    let seed = site.join("seed", Role::Seed).await;
    // Whoever comes while the seed still reads the registry is given all that it reads.
    seed.client.open_layer(&read, TIMEOUT).await.unwrap();
    let one = site.join("one", Role::Node).await;
    one.client.open_layer(&read, TIMEOUT).await.unwrap();
    site.assert_ends(site.preheat(&name, "single-seed").await, "SUCCESS").await;
    let job = site.preheat(&name, "all-peers").await;
    let path = format!("/api/v1/jobs/{job}");
    // Backwards: nothing is read ahead, so that each read wants something that is missing.
    for number in (0..400).rev() {
        let range = ByteRange::new(number * (16 << 10), 16 << 10);
        one.client.ensure_range(read.digest, range, TIMEOUT).await.unwrap();
        let now = site.ask("GET", &path, &Value::Null).await;
        if now["state"] != "PENDING" {
            assert_eq!(now["state"], "SUCCESS", "{now}");
            assert_eq!(layer_requests(&registry, &layers), 2, "each layer once");
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the reader has read all, and the preheat has not ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_for_which_a_store_has_no_room_is_not_said_to_be_there() {
    let (site, registry, name, layers) = Site::with_image().await;
    let _seed = site.join("seed", Role::Seed).await;
    // Either layer fits, both do not.
    let limit = |config: &mut Config| config.store.limit = d7y_chassis::ByteSize::bytes(2_500_000);
    let one = site.start_with("one", Role::Node, limit).await;
    one.wait_for_scheduler().await;
    let ended = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    let placements = placements(&ended);
    let of = |peer: &str, state: &str| {
        placements.iter().filter(|row| row["peer"] == peer && row["state"] == state).count()
    };
    assert_eq!((of("seed", "done"), of("one", "failed")), (2, 2), "{placements:?}");
    assert!(ended.to_string().contains("raise store.limit"), "{ended}");
    assert!(layer_requests(&registry, &layers) <= 2, "each layer once");
}

/// Peers that have the indexes, and nobody the chunks: one of them reads, and the others take from it.
#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_of_what_nobody_holds_any_more_reads_the_origin_once() {
    let (site, registry, name, layers) = Site::with_image().await;
    let seed = site.join("seed", Role::Seed).await;
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        nodes.push(site.join(name, Role::Node).await);
    }
    leave_with_indexes(seed, &nodes, &layers).await;
    assert_eq!(layer_requests(&registry, &layers), layers.len());
    site.assert_ends(site.preheat(&name, "all-peers").await, "SUCCESS").await;
    assert_eq!(layer_requests(&registry, &layers), 2 * layers.len(), "once more for all");
    assert_read(&nodes, &layers).await;
}

/// What the registry says to whoever reads again is what the job says.
#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_of_what_nobody_holds_and_the_registry_has_deleted_fails_and_says_so() {
    let (site, registry, name, layers) = Site::with_image().await;
    let seed = site.join("seed", Role::Seed).await;
    let nodes = [site.join("node", Role::Node).await];
    leave_with_indexes(seed, &nodes, &layers).await;
    // The manager reads the image's config first, so that must come.
    registry.then([Turn::Serve]);
    registry.always(Turn::status(404));
    let job = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    assert!(job.to_string().contains("no such blob"), "{job}");
}

/// Nor does anybody ever give a layer whose blob has changed.
#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_of_a_new_layer_that_the_registry_has_changed_fails_and_says_so() {
    let (site, registry, name, layers) = Site::with_image().await;
    let _seed = site.join("seed", Role::Seed).await;
    let _node = site.join("node", Role::Node).await;
    layers[0].1.touch(&registry, &layers[0].0);
    let job = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    assert!(job.to_string().contains("fetch it again, or from another source"), "{job}");
}

/// Its index is known, and what it describes is nowhere any more.
#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_of_a_known_layer_that_the_registry_has_changed_fails_and_says_so() {
    let (site, registry, name, layers) = Site::with_image().await;
    let seed = site.join("seed", Role::Seed).await;
    let nodes = [site.join("one", Role::Node).await, site.join("two", Role::Node).await];
    leave_with_indexes(seed, &nodes, &layers).await;
    layers[0].1.change(&registry, &layers[0].0);
    let job = site.assert_ends(site.preheat(&name, "all-peers").await, "FAILURE").await;
    let placements = placements(&job);
    let said =
        |placement: &&Value| placement["error"].as_str().unwrap().contains("the registry has changed it");
    assert_eq!(placements.iter().filter(said).count(), nodes.len(), "{job}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_ends_whoever_is_killed_meanwhile() {
    let (mut site, registry, name, layers) = Site::with_image().await;
    let seed = site.join("seed", Role::Seed).await;
    let one = site.join("one", Role::Node).await;
    // No layer comes to its end before everybody has died once. The config is read first, so it must come.
    registry.then([Turn::Serve]);
    let rest = registry.withhold(5000..usize::MAX);
    let job = site.preheat(&name, "all-peers").await;
    let path = format!("/api/v1/jobs/{job}");
    let under_way = |job: &Value| is_fetching(job, 4);
    site.wait(&path, under_way).await;

    site.restart_manager().await;
    assert_eq!(site.ask("GET", &path, &Value::Null).await["state"], "PENDING");
    site.restart_scheduler().await;
    seed.kill();
    seed.crash().await;
    let waits =
        |job: &Value| placements(job).iter().any(|row| row["peer"] == "seed" && row["state"] == "waiting");
    let missing = site.wait(&path, waits).await;
    assert_eq!(missing["state"], "PENDING", "it waits for the seed");
    let _seed = site.join("seed", Role::Seed).await;
    site.wait(&path, under_way).await;
    drop(rest);
    site.assert_ends(job, "SUCCESS").await;
    drop(registry);
    assert_read([&one], &layers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scopes_name_their_peers_and_an_empty_one_says_what_to_do() {
    let (site, _registry, name, _) = Site::with_image().await;
    let _one = site.join("one", Role::Node).await;
    let _two = site.join("two", Role::Node).await;
    let none = site.preheat(&name, "single-seed").await;
    let ended = site.assert_ends(site.preheat(&name, "50%").await, "SUCCESS").await;
    assert_eq!(peers_of(&ended), 1, "{ended}");
    let failed = site.assert_ends(none, "FAILURE").await;
    let note = failed["note"].as_str().unwrap();
    assert!(note.contains("no seed peer is connected; start d7y-peer with role: seed"), "{note}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_placed_over_all_schedulers_of_the_cluster() {
    let (site, _registry, name, layers) = Site::with_image().await;
    let mut second = scheduler("second", site.manager.section(), any()).await;
    site.wait_for_count("/api/v1/schedulers", 2).await;
    let mut peers = Vec::new();
    for n in 0..4 {
        // Two with a session of each.
        let pinned = [&site.scheduler, &second][n % 2].address.to_string();
        peers.push(
            site.start_with(&format!("node-{n}"), Role::Node, |config| config.scheduler.address = pinned)
                .await,
        );
    }
    site.wait_for_count("/api/v1/peers", 4).await;
    for (scope, expected) in [("25%", 1), ("75%", 3), ("all-peers", 4)] {
        let ended = site.assert_ends(site.preheat(&name, scope).await, "SUCCESS").await;
        assert_eq!(peers_of(&ended), expected, "{scope}: {ended}");
    }
    assert_read(&peers, &layers).await;
    // One of them is gone: its peers are not among those that can be reached, and the other's still are.
    second.daemon.kill().await;
    site.wait_for_count("/api/v1/schedulers", 1).await;
    let ended = site.assert_ends(site.preheat(&name, "all-peers").await, "SUCCESS").await;
    assert_eq!(peers_of(&ended), 2, "{ended}");
}
