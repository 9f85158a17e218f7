//! The transfers of a job: their progress, their end when the job is stopped, and the figures of the cache afterwards.

use std::collections::BTreeSet;

use d7y_proto::file_to_wire;
use d7y_types::FileRef;

use super::*;
use crate::rig::{FROM_ORIGIN, total};

/// The registry sends this much of each blob, and holds the rest back.
const SENT: usize = 1 << 20;

async fn downloads(peer: &Peer) -> BTreeSet<String> {
    let all = peer.client.tasks_and_downloads(SOON).await.unwrap();
    all.downloads.into_iter().map(|download| download.task.unwrap().id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_the_downloads_on_the_node_and_on_the_seed() {
    // The peers of the job, whether it fetches blobs too, and whether its content is a file.
    for (peers, wants_blobs, is_file) in [
        (&["node", "seed"][..], false, false),
        (&["node"][..], false, false),
        (&["node", "seed"][..], true, false),
        (&["node"][..], false, true),
    ] {
        let site = Site::new().await;
        let both = [site.join("seed", Role::Seed, |_| ()).await, site.join("node", Role::Node, |_| ()).await];
        let layer = site.layer(30);
        let _held = site.registry.withhold(SENT..usize::MAX);
        let job = match is_file {
            true => PreheatRequest {
                files: vec![file_to_wire(&FileRef::of_blob(&layer))],
                ..job("1", &[], peers)
            },
            false => PreheatRequest { wants_blobs, ..job("1", &[&layer], peers) },
        };
        site.order(&job).await;
        both[0].wait_for_metric(FROM_ORIGIN, SENT as f64).await;
        until("the node downloads", async || !downloads(&both[1]).await.is_empty()).await;

        site.end(&job, 0, false).await;
        for peer in &both {
            let what = format!("the downloads end: {peers:?}, blobs {wants_blobs}, file {is_file}");
            until(&what, async || downloads(peer).await.is_empty()).await;
        }
        assert!(total(&both, FROM_ORIGIN).await < layer.size as f64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_runs_out_of_its_time_to_finish_ends_its_download() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    let job = job("1", &[&site.layer(30)], &["node"]);
    let _held = site.registry.withhold(SENT..usize::MAX);
    site.order(&job).await;
    node.wait_for_metric(FROM_ORIGIN, SENT as f64).await;
    site.end(&job, 1, true).await;
    until("the download ends", async || downloads(&node).await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_spares_the_downloads_of_images_and_other_jobs() {
    let site = Site::new().await;
    let seed = site.join("seed", Role::Seed, |_| ()).await;
    let (one, two) = (site.join("one", Role::Node, |_| ()).await, site.join("two", Role::Node, |_| ()).await);
    let [alone, of_image, of_job, of_two] = [20, 21, 22, 23].map(|files| site.layer(files));
    let held = site.registry.withhold(SENT..usize::MAX);
    let stopped = job("1", &[&alone, &of_image, &of_job, &of_two], &["one"]);
    let others = [job("2", &[&of_job], &["one"]), job("3", &[&of_two], &["two"])];
    for job in others.iter().chain([&stopped]) {
        site.order(job).await;
    }
    one.client.set_image_layers([of_image.digest], &[], SOON).await.unwrap();
    seed.wait_for_tasks("serve an opening", 5).await;

    site.end(&stopped, 0, false).await;
    let ids = |layers: &[&LayerRef]| BTreeSet::from_iter(layers.iter().map(|it| it.task().to_string()));
    let needed = [&of_image, &of_job, &of_two];
    until("the node's downloads end", async || downloads(&one).await == ids(&needed[..2])).await;
    until("the seed's download ends", async || downloads(&seed).await == ids(&needed)).await;
    drop(held);
    for job in &others {
        site.finish(job).await;
    }
    until("the image is complete", async || has(&one, of_image.task()).await).await;
    assert!(has(&two, of_two.task()).await);
    let tasks = seed.client.tasks(SOON).await.unwrap();
    let from_origin: u64 = tasks.iter().map(|task| task.origin_bytes).sum();
    assert_eq!(from_origin, needed.iter().map(|layer| layer.size).sum::<u64>());
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_has_bytes_before_the_index_exists() {
    let site = Site::new().await;
    let _peers = [site.join("seed", Role::Seed, |_| ()).await, site.join("node", Role::Node, |_| ()).await];
    let layer = site.layer(30);
    let job = job("1", &[&layer], &["node", "seed"]);
    let held = site.registry.withhold(SENT..usize::MAX);
    let bytes =
        async || Vec::from_iter(site.order(&job).await.iter().map(|it| (it.bytes_done, it.bytes_total)));
    let (sent, size) = (SENT as u64, layer.size);
    until("both peers report the bytes", async || bytes().await == [(sent / 2, size), (sent, size)]).await;
    drop(held);
    site.finish(&job).await;
    assert_eq!(bytes().await, [(size, size); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_task_list_shows_the_pin_of_a_preheat() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    let (pinned, kept) = (site.layer(2), site.layer(3));
    let pin_until = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + u64::from(HOUR);
    site.preheat(&PreheatRequest { pin_until, ..job("1", &[&pinned], &["node"]) }).await;
    site.preheat(&job("2", &[&kept], &["node"])).await;
    let tasks = node.client.tasks(SOON).await.unwrap();
    let listed = BTreeSet::from_iter(tasks.into_iter().map(|task| (task.id, task.pinned)));
    assert_eq!(listed, BTreeSet::from([(pinned.task().to_string(), true), (kept.task().to_string(), false)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_accounts_for_all_bytes_of_the_cache() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, |_| ()).await;
    site.preheat(&job("1", &[&site.layer(2)], &["node"])).await;
    let (unfinished, _held) = (site.layer(120), site.registry.withhold(10 * SENT..usize::MAX));
    site.order(&job("2", &[&unfinished], &["node"])).await;
    let adds_up = async || {
        let report = site.report("node").await;
        let listed: u64 = report.tasks.iter().map(|task| task.kept_bytes.unwrap()).sum();
        let cached = node.metric("d7y_peer_store_bytes").await as u64;
        listed > 0 && report.other_bytes() > 0 && listed + report.other_bytes() == cached
    };
    until("the listed and the other bytes add up", adds_up).await;
}
