//! Every pulled image becomes complete without help, and is reported as at risk while it cannot.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{command, output, run};
use d7y_rig::counter::{Answer, Rule};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use http::StatusCode;
use serde_json::Value;

use super::status::{d7y, json};
use crate::images::Data;
use crate::reads::Readers;
use crate::stage::{
    SOON, UNLIMITED, fails_with, in_lab, metric, node, options, printed, push, serving, serving_data, start,
    start_with, wait_complete, wait_until, with_nerdctl,
};

/// Shortens the wait before an image is reported as at risk.
const QUICK_FALLBACK: &str = "fetch.originFallbackAfter=3s";

/// Applies an answer to the image's second layer, which holds its data.
pub fn for_second_layer(image: &Image, answer: impl Fn() -> Answer + Send + Sync + 'static) -> Option<Rule> {
    let layer = image.layers[1].0.clone();
    Some(Arc::new(move |asked| if asked.blob.as_ref() == Some(&layer) { answer() } else { Answer::Pass }))
}

/// The pull succeeds while the data layer downloads. The registry then denies access to that layer, as after the end of a
/// login, and the seed loses its download.
pub fn pull_and_lose(lab: &Lab, cluster: &mut Cluster, data: &Data, wanted: &Wanted) -> Result<D7yNode> {
    pull_and_lose_with(&[&Ctr], lab, cluster, data, wanted)
}

fn pull_and_lose_with(
    clients: &[&dyn Client],
    lab: &Lab,
    cluster: &mut Cluster,
    data: &Data,
    wanted: &Wanted,
) -> Result<D7yNode> {
    let stall = || Answer::Stall(&[500_000], Duration::from_secs(3600));
    cluster.registry.counter.set_rule(for_second_layer(&data.image, stall));
    let node = node(cluster, lab, "node", &[QUICK_FALLBACK], &[])?;
    clients.iter().try_for_each(|client| client.pull(&node.node, wanted))?;
    let lazy = metric(&node.snapshotter, "d7y_snapshotter_prepares_total", &[("outcome", "Lazy")])?;
    ensure!(lazy == 2 * clients.len() as u64);
    let denied = || Answer::Refuse(StatusCode::FORBIDDEN, Vec::new());
    cluster.registry.counter.set_rule(for_second_layer(&data.image, denied));
    cluster.seed.service.restart_with(lab, &[])?;
    Ok(node)
}

pub fn not_found() -> Answer {
    Answer::Refuse(StatusCode::NOT_FOUND, Vec::new())
}

fn image_status(lab: &Lab, node: &D7yNode) -> Result<Value> {
    json(&d7y(lab, node, &["image", "status", "-o", "json", "app"])?)
}

fn layers_at_risk(node: &D7yNode) -> Result<u64> {
    metric(&node.peer.service, "d7y_peer_image_layers_at_risk", &[])
}

/// Exports the image from a node without d7y.
fn archive(lab: &Lab, wanted: &Wanted) -> Result<PathBuf> {
    let plain = Node::start(lab, lab.host("plain", UNLIMITED)?, None)?;
    Ctr.pull(&plain, &Wanted { snapshotter: Snapshotter::Overlayfs, ..wanted.clone() })?;
    let file = lab.dir().join("image.tar");
    run(plain.of_pods().ctr(&["images", "export"]).arg(&file).arg(wanted.reference.to_string()))?;
    Ok(file)
}

#[test]
fn unused_image_is_at_risk_during_an_outage_and_completes_after_it() -> Result<()> {
    in_lab(|lab| {
        let data = Data::summing(lab, "data", 4, 400_000)?;
        let mut cluster = Cluster::managed(lab, UNLIMITED)?;
        let wanted = push(&cluster, &data.image)?;
        let mut node = pull_and_lose(lab, &mut cluster, &data, &wanted)?;
        node.peer.service.restart_with(lab, &[])?;

        let names_cause = |risk: &Value| risk.as_str().is_some_and(|cause| cause.contains("refused access"));
        wait_until("the status names the cause", || Ok(names_cause(&image_status(lab, &node)?["atRisk"])))?;
        let status = image_status(lab, &node)?;
        ensure!(status["present"].as_f64() < Some(1.0) && layers_at_risk(&node)? == 1, "{status}");
        for (verb, words) in [("status", "at risk: "), ("doctor", "images.complete")] {
            let text = String::from_utf8(d7y(lab, &node, &[verb])?.stdout)?;
            ensure!(text.contains(words) && text.contains("cannot be downloaded completely"), "{text}");
        }
        let manager = cluster.manager.as_ref().context("a cluster with a manager")?;
        let login = format!("root:{}", manager.password());
        let url = format!("http://{}/api/v1/live/overview", manager.rest());
        let overview = || output(&mut command("curl", ["-sS", "--noproxy", "*", "-u", &login, &url]));
        wait_until("the console shows it", || Ok(overview()?.contains("images_at_risk")))?;

        cluster.registry.counter.set_rule(None);
        wait_until("the image is complete", || Ok(image_status(lab, &node)?["present"] == 1.0))?;
        wait_until("the risk has ended", || Ok(layers_at_risk(&node)? == 0))?;
        cluster.registry.counter.set_rule(for_second_layer(&data.image, not_found));
        cluster.seed.service.daemon.kill()?;
        printed(start(&node, &wanted, "app")?, &data.sum()).map(drop)
    })
}

/// Both clients pull only what is missing, the CRI plugin as for `IfNotPresent`.
#[test]
fn image_with_a_lost_layer_is_pulled_again_but_not_after_an_ended_login() -> Result<()> {
    with_nerdctl(|lab, nerdctl| {
        let (broken, fixed) =
            (Data::summing(lab, "data", 4, 400_000)?, Data::summing(lab, "fixed", 5, 300_000)?);
        let (mut cluster, wanted) = serving(lab, &broken.image)?;
        let node = pull_and_lose_with(&[&Ctr, nerdctl], lab, &mut cluster, &broken, &wanted)?;
        let has_image =
            |client: &Node| anyhow::Ok(output(&mut client.ctr(&["images", "ls", "-q"]))?.contains("/app"));
        let pods = node.node.of_pods();
        wait_until("the image is at risk", || Ok(layers_at_risk(&node)? == 1))?;
        fails_with(start(&node, &wanted, "denied"), "refused access")?;
        ensure!(has_image(&pods)? && has_image(&node.node)?, "an ended login has removed the image");

        cluster.registry.counter.set_rule(for_second_layer(&broken.image, not_found));
        wait_until("the image is removed", || Ok(!has_image(&pods)? && !has_image(&node.node)?))?;
        cluster.registry.push_as(&fixed.image, "app", &broken.image.tag)?;
        let _run = printed(start_with(nerdctl, &node, &wanted, "run")?, &fixed.sum())?;
        printed(start(&node, &wanted, "pod")?, &fixed.sum()).map(drop)
    })
}

#[test]
fn shared_layer_comes_from_the_second_repository_when_the_first_has_lost_it() -> Result<()> {
    in_lab(|lab| {
        let (idle, data) = (Data::idle(lab, "idle", 4, 400_000)?, Data::summing(lab, "data", 4, 400_000)?);
        ensure!(idle.image.layers == data.image.layers && idle.image.digest != data.image.digest);
        let (mut cluster, first) = serving(lab, &idle.image)?;
        let reference = cluster.registry.push_as(&data.image, "other", "1")?.parse()?;
        let second = Wanted { reference, ..first.clone() };
        let node = pull_and_lose(lab, &mut cluster, &idle, &first)?;
        Ctr.pull(&node.node, &second)?;
        cluster.registry.counter.set_rule(Some(Arc::new(|asked| {
            if asked.path.starts_with("/v2/app/") { not_found() } else { Answer::Pass }
        })));
        let _started = printed(start(&node, &second, "app")?, &data.sum())?;
        let names = output(&mut node.node.of_pods().ctr(&["images", "ls", "-q"]))?;
        ensure!(names.contains("/app"), "an image that can start was removed: {names}");
        wait_complete(&node.peer, &data.image)
    })
}

#[test]
fn loaded_archive_completes_a_layer_without_an_index() -> Result<()> {
    in_lab(|lab| {
        let (data, mut cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let archive = archive(lab, &wanted)?;
        let node = pull_and_lose(lab, &mut cluster, &data, &wanted)?;
        fails_with(start(&node, &wanted, "before"), "refused access")?;

        output(node.node.of_pods().ctr(&["images", "import", "--no-unpack"]).arg(archive))?;
        let _started = printed(start(&node, &wanted, "after")?, &data.sum())?;
        wait_complete(&node.peer, &data.image)
    })
}

#[test]
fn loaded_archive_completes_a_layer_under_a_running_container() -> Result<()> {
    in_lab(|lab| {
        let data = Data::idle(lab, "data", 4, 400_000)?;
        let (cluster, wanted) = serving(lab, &data.image)?;
        let archive = archive(lab, &wanted)?;
        let mut node = node(&cluster, lab, "node", &["fetch.background=false"], &[])?;
        let held = Ctr.hold(&node.node, &wanted, "held")?;
        cluster.registry.counter.set_rule(for_second_layer(&data.image, not_found));
        cluster.seed.service.daemon.kill()?;
        node.peer.service.restart_with(lab, &options(&["fetch.background=true"]))?;
        ensure!(node.peer.share_present(&data.image)? < 1.0, "nothing is missing");

        output(node.node.of_pods().ctr(&["images", "import", "--no-unpack"]).arg(archive))?;
        Readers::start(&held.rootfs, data.files()).finish(SOON)
    })
}
