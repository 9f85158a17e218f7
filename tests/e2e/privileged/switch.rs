//! A node changes its snapshotter in both directions under running pods, and recovers when containerd or the FUSE connection lost track.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, ensure};
use d7y_rig::client::{Client, Cri, Wanted};
use d7y_rig::cluster::{D7yNode, Extra};
use d7y_rig::command::run;
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::measure::drop_caches;
use d7y_rig::node::Containerd;

use super::complete::not_found;
use super::containerds::{all_was_prepared_lazily, on_containerd_2, pod_site, push_pause};
use super::doctor::Found;
use super::secrets::{BASIC, SECRET, closed_without};
use crate::images::Data;
use crate::reads::Readers;
use crate::stage::{
    SOON, UNLIMITED, in_lab, metric, printed, push, restart_containerd, serving, start_with, wait_complete,
    wait_until, with_nerdctl,
};

#[test]
fn both_directions_under_running_pods_on_containerd_1() -> Result<()> {
    in_lab(|lab| both_directions(lab, Containerd::Packaged))
}

#[test]
fn both_directions_under_running_pods_on_containerd_2() -> Result<()> {
    on_containerd_2(both_directions)
}

mod nightly {
    use anyhow::Context;

    use super::*;

    #[test]
    fn both_directions_under_running_pods_on_containerd_1_7() -> Result<()> {
        in_lab(|lab| {
            both_directions(lab, lab.places.containerd_1_7().context("containerd 1.7 is not unpacked")?)
        })
    }
}

/// With discarded layers and private images, which the registry deletes while they have containers.
fn both_directions(lab: &Lab, containerd: Containerd) -> Result<()> {
    let data = Data::summing(lab, "data", 4, 100_000)?;
    let old = Data::summing(lab, "old", 2, 50_000)?;
    let (cluster, wanted) = serving(lab, &data.image)?;
    let pause = push_pause(lab, &cluster)?;
    let reference = cluster.registry.push(&old.image.layout, &old.image.tag, "old")?.parse()?;
    let deleted = Wanted { reference, ..wanted.clone() };
    let idle = Data::summing(lab, "idle", 3, 30_000)?;
    let reference = cluster.registry.push(&idle.image.layout, &idle.image.tag, "idle")?.parse()?;
    let unused = Wanted { reference, ..wanted.clone() };
    cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
    let mut node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
    let (config, line) = (node.node.config_file(), "disable_snapshot_annotations =");
    let text =
        std::fs::read_to_string(&config)?.replace(line, &format!("discard_unpacked_layers = true\n{line}"));
    std::fs::write(&config, text)?;
    containerd_command(lab, &node, &["config", "--undo"])?;
    restart_containerd(lab, &mut node)?;
    let cri = Cri { secret: Some(SECRET), if_not_present: true, ..Cri::default() };
    let run_pod = |node: &D7yNode, (wanted, data): (&Wanted, &Data), name: &str| {
        printed(start_with(&cri, node, wanted, name)?, &data.sum())
    };
    let before = run_pod(&node, (&deleted, &old), "before")?;
    cri.pull(&node.node, &unused)?;
    let delete_all_but = |repository: &'static str| {
        let private = closed_without(BASIC);
        cluster.registry.counter.set_rule(Some(Arc::new(move |asked| {
            match asked.path == "/v2/" || asked.path.starts_with(&format!("/v2/{repository}/")) {
                true => private(asked),
                false => not_found(),
            }
        })));
    };
    delete_all_but("app");

    node.introduce(lab)?;
    restart_containerd(lab, &mut node)?;
    ensure!(Found::by(lab, &cluster, &node)?.state("containerd.images")? == "failed", "no image is stranded");
    repair(lab, &node)?;
    let found = Found::by(lab, &cluster, &node)?;
    ensure!([found.state("containerd.images")?, found.state("containerd.sandbox")?] == ["ok", "ok"]);
    run_pod(&node, (&deleted, &old), "kept")?.end();
    run_pod(&node, (&unused, &idle), "unused")?.end();
    let lazy = run_pod(&node, (&wanted, &data), "lazy")?;
    Readers::start(&before.rootfs, old.files()).finish(SOON)?;
    let lazy_layers = super::fallback::prepares(&node, "Lazy")?;
    let own_layers = data.image.layers.iter().filter(|layer| !old.image.layers.contains(layer)).count();
    ensure!(lazy_layers == own_layers as u64, "{lazy_layers} layers are lazy");

    // Only d7y has the pause image now, as on a node that pulled it after the switch.
    let pause_id = &pause.diff_ids()?[0];
    before.end();
    let remove = ["--namespace", "k8s.io", "snapshots", "--snapshotter", "overlayfs", "rm", pause_id];
    run(&mut node.node.ctr(&remove))?;
    delete_all_but("none");
    containerd_command(lab, &node, &["config", "--undo", "--keep-plugin"])?;
    restart_containerd(lab, &mut node)?;
    repair(lab, &node)?;
    drop_caches();
    Readers::start(&lazy.rootfs, data.files()).finish(SOON)?;
    let after = run_pod(&node, (&wanted, &data), "after")?;
    let on_overlayfs =
        ["--namespace", "k8s.io", "snapshots", "--snapshotter", "overlayfs", "info", &after.id];
    run(&mut node.node.ctr(&on_overlayfs))
}

/// The container's record names only the tag, which a later pull has given to another image.
#[test]
fn an_image_whose_tag_has_moved_on_the_node_is_kept_by_its_id() -> Result<()> {
    in_lab(|lab| {
        let first = Data::summing(lab, "app", 2, 50_000)?;
        let (cluster, wanted) = serving(lab, &first.image)?;
        push_pause(lab, &cluster)?;
        let mut node = cluster.node(lab, "node", UNLIMITED, &Extra::default())?;
        let (cri, ids) = (Cri::default(), |node: &D7yNode| {
            let images = Cri::default().images(&node.node)?;
            anyhow::Ok(images.into_iter().map(|image| image.id).collect::<BTreeSet<_>>())
        });
        let _running = start_with(&cri, &node, &wanted, "app")?;
        let in_use = ids(&node)?;
        Data::remove(lab, "app")?;
        cri.pull(&node.node, &push(&cluster, &Data::summing(lab, "app", 3, 50_000)?.image)?)?;
        containerd_command(lab, &node, &["config", "--undo", "--keep-plugin"])?;
        restart_containerd(lab, &mut node)?;
        repair(lab, &node)?;
        ensure!(ids(&node)?.is_superset(&in_use), "the container's image is gone");
        ensure!(Found::by(lab, &cluster, &node)?.state("containerd.images")? == "ok");
        Ok(())
    })
}

#[test]
fn images_that_the_cri_plugin_forgot_are_found_and_reloaded() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (_, cluster, wanted, mut node) = pod_site(lab, containerd)?;
        start_with(&Cri::default(), &node, &wanted, "app")?.0.end();
        node.snapshotter.daemon.kill()?;
        // While the peer holds the FUSE connection, containerd waits for the links of its blobs instead.
        node.peer.service.restart_with(lab, &[])?;
        restart_containerd(lab, &mut node)?;
        ensure!(Cri::default().images(&node.node)?.is_empty(), "containerd no longer forgets images");
        node.snapshotter.restart(lab)?;
        // containerd reconnects after a pause, and until then the check fails for that reason.
        node.await_containerd(SOON)?;
        ensure!(Found::by(lab, &cluster, &node)?.state("containerd.images")? == "failed");
        repair(lab, &node)?;
        ensure!(Cri::default().images(&node.node)?.len() == 2, "the images are still forgotten");
        Ok(())
    })
}

#[test]
fn the_store_is_counted_and_a_lost_fuse_connection_ends_its_containers() -> Result<()> {
    with_nerdctl(|lab, nerdctl| {
        let (data, cluster, wanted, mut node) = pod_site(lab, Containerd::Packaged)?;
        let cri = Cri { secret: Some(SECRET), ..Cri::default() };
        let (running, _) = start_with(&cri, &node, &wanted, "first")?;
        all_was_prepared_lazily(&node, data.image.layers.len())?;
        // containerd does not count this image, because it is in another namespace.
        let other = Data::summing(lab, "other", 4, 2 << 20)?;
        let _other = start_with(nerdctl, &node, &push(&cluster, &other.image)?, "other")?;
        wait_complete(&node.peer, &other.image)?;
        wait_until("the kubelet is told of the whole store", || {
            let stored = metric(&node.peer.service, "d7y_peer_store_bytes", &[])?;
            let (by_containerd, by_d7y) = (Cri::default().image_fs(&node.node)?, cri.image_fs(&node.node)?);
            Ok(by_containerd.used_bytes < stored && stored <= by_d7y.used_bytes)
        })?;

        node.snapshotter.daemon.kill()?;
        node.peer.service.restart_with(lab, &[])?;
        node.snapshotter.restart(lab)?;
        wait_until("the container has ended", || Ok(mounts_below(&running.rootfs).is_empty()))?;
        node.await_containerd(SOON)?;
        printed(start_with(&cri, &node, &wanted, "second")?, &data.sum()).map(drop)
    })
}

pub fn repair(lab: &Lab, node: &D7yNode) -> Result<()> {
    containerd_command(lab, node, &["repair", "--address", &node.node.socket().to_string_lossy()])
}

pub fn containerd_command(lab: &Lab, node: &D7yNode, words: &[&str]) -> Result<()> {
    let mut command = node.node.host.command(lab.places.daemon("d7y")?);
    command.arg("containerd").args(words).arg("--config").arg(node.node.config_file());
    run(command.arg("--containerd").arg(node.node.program()))
}
