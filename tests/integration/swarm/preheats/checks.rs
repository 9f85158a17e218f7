//! The life of a job on a peer: checks, repeated orders, the keep time and removal.

use d7y_proto::file_to_wire;
use d7y_types::FileRef;

use super::*;
use crate::blob_requests;

#[tokio::test(flavor = "multi_thread")]
async fn a_check_finds_a_lost_part_which_is_then_fetched_again() {
    let site = Site::new().await;
    let node =
        site.join("node", Role::Node, |config| config.labels = [("gpu".into(), "a100".into())].into()).await;
    let vitals = site.vitals("node").await.unwrap();
    assert!(vitals.platform.starts_with("linux/") && vitals.labels == ["gpu=a100"] && !vitals.wants_blobs);
    let (base, top) = (site.layer(2), site.layer(3));
    let job = job("1", &[&base, &top], &["node"]);
    site.finish(&job).await;
    assert_eq!(site.check("node", &["1", "unknown"]).await.lacking_jobs, ["unknown"]);
    assert!(site.report("node").await.tasks.iter().all(|task| task.kept == "cached"));

    let requests = blob_requests(&site.registry);
    std::fs::remove_file(node.file_of(&top, "device")).unwrap();
    assert_eq!(site.check("node", &["1"]).await.lacking_jobs, ["1"]);
    site.preheat(&job).await;
    assert!(node.file_of(&top, "device").exists());
    assert_eq!(blob_requests(&site.registry), requests + 1, "only the lost layer");
    let is_kept = |task: &d7y_proto::observe::Task| task.kept == "preheated" && task.pinned_until.is_some();
    assert_eq!(site.report("node").await.tasks.iter().filter(|task| is_kept(task)).count(), 2);
}

/// On a busy disk the write outlasts the scheduler's wait, so the job ends only if a repeated check needs none.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_check_does_not_wait_for_the_disk_again() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    site.finish(&job("1", &[&site.layer(2)], &["node"])).await;
    assert_eq!(site.check("node", &["1"]).await.problem, "");
    let second = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let (first, kept) = (second(), std::fs::read(node.store.join("kept")).unwrap());
    until("a new keep time would end later", async || second() > first).await;
    assert_eq!(site.check("node", &["1"]).await.problem, "");
    assert_eq!(std::fs::read(node.store.join("kept")).unwrap(), kept);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_passes_the_check_without_the_registry() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    let job = job("1", &[&site.layer(2)], &["node"]);
    site.finish(&job).await;
    node.stop().await;
    let requests = site.registry.seen().len();
    let _node = site.join("node", Role::Node, |_| ()).await;
    site.preheat(&job).await;
    assert_eq!(site.registry.seen().len(), requests);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_names_a_snapshotter_that_has_ended() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    site.finish(&job("1", &[&site.layer(2)], &["node"])).await;
    drop(node.client.offer_starts(SOON).await.unwrap());
    until("the check fails", async || site.check("node", &["1"]).await.problem.contains("d7y-snapshotter"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_peer_finishes_after_the_end_and_keeps_the_content() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    let job = job("1", &[&site.layer(5)], &["node"]);
    let withheld = site.registry.withhold(300_000..400_000);
    site.order(&job).await;
    assert_eq!(site.check("node", &["1"]).await.lacking_jobs, ["1"]);
    site.end(&job, HOUR, true).await;
    // The peer answers this after it has taken the end.
    site.check("node", &["1"]).await;
    drop(withheld);
    node.wait_for_tasks("preheat", 0).await;
    assert_eq!(site.report("node").await.tasks[0].kept, "preheated");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_takes_layers_blobs_and_small_files_from_a_seed_unless_they_are_shared() {
    let site = Site::new().await;
    let seed = site.join("seed", Role::Seed, |_| ()).await;
    let (base, top) = (site.layer(2), site.layer(3));
    let small = FileRef::of_blob(&site.registry.add_blob("app", vec![7; 1000]));
    let files = vec![file_to_wire(&small)];
    let old = PreheatRequest { files, wants_blobs: true, ..job("old", &[&base, &top], &["seed"]) };
    let new = job("new", &[&base], &["seed"]);
    site.preheat(&old).await;
    site.finish(&new).await;
    assert_eq!(site.remove("seed", &new).await[0].kept_because, "a running preheat needs it");
    site.preheat(&new).await;
    seed.wait_for_tasks("preheat", 0).await;

    let parts = site.remove("seed", &old).await;
    let reasons: Vec<_> = parts.iter().map(|part| part.kept_because.as_str()).collect();
    assert_eq!(reasons, ["another preheat keeps or pins it", "", ""]);
    assert!(parts[0].freed_bytes == 0 && parts[1].freed_bytes >= 2 * 300_000 && parts[2].freed_bytes >= 1000);
    assert!(site.remove("seed", &new).await[0].freed_bytes > 0);
    assert_eq!(seed.client.tasks(SOON).await.unwrap(), []);
    let requests = site.registry.seen().len();
    assert_eq!(site.remove("seed", &old).await, vec![RemovedPart::default(); 3]);
    assert_eq!(site.registry.seen().len(), requests);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_layer_on_a_seed_outlasts_the_release_that_has_the_same_chunks() {
    let site = Site::new().await;
    let _seed = site.join("seed", Role::Seed, |_: &mut Config| {}).await;
    let [old, new] = [0..8, 1..9].map(|files| TestLayer::numbered(files, 100_000).push(&site.registry));
    let (old, new) = (job("old", &[&old], &["seed"]), job("new", &[&new], &["seed"]));
    site.preheat(&old).await;
    site.finish(&new).await;
    assert!(site.remove("seed", &old).await[0].freed_bytes > 0);
    assert_eq!(site.check("seed", &["new"]).await.lacking_jobs, [""; 0]);
}
