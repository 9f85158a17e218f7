//! Layers that are not what they say: containerd's error, nothing kept. Layers that d7y does not take: containerd has them.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::client::{Client, Ctr, Nerdctl, Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{output, run};
use d7y_rig::compare::{self, Tree};
use d7y_rig::counter::{Answer, Rule};
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::node::Snapshotter;

use crate::images::{STAY, noise, over_busybox};
use crate::privileged::complete::for_second_layer;
use crate::privileged::fallback::prepares;
use crate::privileged::formats::changed;
use crate::privileged::status::d7y;
use crate::stage::{
    SOON, ctr, fails_with, in_lab, metric, node, printed, serving, start, start_with, wait_until,
};
use crate::tar::Tar;

/// Zeros that deflate 1,030 times.
const ZEROS_BYTES: usize = (1 << 30) + (8 << 20);

#[test]
fn changed_bytes_are_refused() -> Result<()> {
    in_lab(|lab| {
        let tar = Tar::default().file(b"noise", &noise(1, 300_000)).end();
        refused(lab, Content::Tar(&tar), |cluster, image| {
            cluster.registry.counter.set_rule(for_second_layer(image, || Answer::Flip(200_000)));
            Ok(())
        })
    })
}

#[test]
fn a_truncated_blob_is_refused() -> Result<()> {
    in_lab(|lab| {
        let tar = Tar::default().file(b"noise", &noise(2, 300_000)).end();
        refused(lab, Content::Tar(&tar), |_, image| {
            let (digest, size) = &image.layers[1];
            let hex = digest.trim_start_matches("sha256:");
            let blob = lab.dir().join("registry/data/docker/registry/v2/blobs/sha256").join(&hex[..2]);
            let file = fs::File::options().write(true).open(blob.join(hex).join("data"));
            Ok(file.context("the registry's own file of the blob")?.set_len(size / 2)?)
        })
    })
}

#[test]
fn one_changed_byte_in_one_reply_is_noticed_by_nobody() -> Result<()> {
    in_lab(|lab| {
        let tar = Tar::default().file(b"noise", &noise(3, 300_000)).end();
        let image = over_busybox(lab, "once", Content::Tar(&tar))?;
        let (cluster, wanted) = serving(lab, &image)?;
        let once = AtomicBool::new(true);
        let answer =
            move || if once.swap(false, Ordering::Relaxed) { Answer::Flip(200_000) } else { Answer::Pass };
        cluster.registry.counter.set_rule(for_second_layer(&image, answer));
        let node = node(&cluster, lab, "node", &[], &[])?;
        let _started = printed(start(&node, &wanted, "once")?, "up")?;
        ensure!(prepares(&node, "Lazy")? == 2, "a layer was left to containerd");
        ensure!(metric(&cluster.seed.service, "d7y_peer_bad_replies_total", &[])? == 1, "nothing was bad");
        Ok(())
    })
}

/// To d7y they are one chunk without a frame.
#[test]
fn a_gigabyte_of_zeros_is_lazy_like_any_layer() -> Result<()> {
    in_lab(|lab| {
        let mut tar = Tar::default().file(b"before", b"before").end();
        tar.resize(ZEROS_BYTES, 0);
        let image = over_busybox(lab, "zeros", Content::Tar(&tar))?;
        let (cluster, wanted) = serving(lab, &image)?;
        let node = node(&cluster, lab, "node", &[], &[])?;
        let (started, line) = start(&node, &wanted, "zeros")?;
        ensure!(line == "up" && started.rootfs.join("before").exists(), "the container said {line}");
        ensure!(prepares(&node, "Lazy")? == 2, "a layer was left to containerd");
        Ok(())
    })
}

/// Below it a lazy layer, above it one that containerd pulls because of it.
#[test]
fn a_layer_that_d7y_does_not_take_is_unpacked_by_containerd() -> Result<()> {
    in_lab(|lab| {
        let base = busybox(lab, "odd-base")?;
        let odd = Tar::default().file(b"../../escaped", b"inside\n").file(b"odd", b"odd\n").end();
        let upper = Tar::default().file(b"above", b"above\n").end();
        let layers = [Content::Tree(&base), Content::Tar(&odd), Content::Tar(&upper)];
        let image = assemble(lab, "odd", &STAY, &layers)?;
        left_to_containerd(lab, &image, "odd", &["escaped", "odd", "above", "bin/sh"])
    })
}

/// A registry that stops in the middle of a layer, once, for longer than containerd is kept waiting.
pub fn stopping_in(layer: &str) -> Rule {
    let (layer, asked) = (layer.to_owned(), AtomicU32::new(0));
    Arc::new(move |request| match &request.blob {
        Some(blob) if *blob == layer => match asked.fetch_add(1, Ordering::Relaxed) {
            0 => Answer::Break(100_000),
            1 => Answer::Late(Duration::from_secs(2)),
            _ => Answer::Pass,
        },
        _ => Answer::Pass,
    })
}

/// The verdict comes after containerd was told that the layer is here, because the registry stops in the middle of it.
#[test]
fn a_layer_that_turns_out_late_not_to_be_taken_is_unpacked_by_containerd_too() -> Result<()> {
    in_lab(|lab| {
        let base = busybox(lab, "late-base")?;
        let odd = Tar::default().file(b"noise", &noise(4, 300_000)).file(b"../../escaped", b"inside\n").end();
        let upper = Tar::default().file(b"above", b"above\n").end();
        let layers = [Content::Tree(&base), Content::Tar(&odd), Content::Tar(&upper)];
        let image = assemble(lab, "late", &STAY, &layers)?;
        let (cluster, wanted) = serving(lab, &image)?;
        cluster.registry.counter.set_rule(Some(stopping_in(&image.layers[1].0)));
        let node = node(&cluster, lab, "node", &[], &["prepareWait=200ms"])?;
        let lazy = printed(start(&node, &wanted, "late")?, "up")?;
        ensure!(prepares(&node, "Lazy")? == 3, "the verdict was in time");
        let unpacked = metric(&node.snapshotter, "d7y_snapshotter_unpacked_layers_total", &[])?;
        ensure!(unpacked == 1, "{unpacked} layers were unpacked late");
        is_as_without_d7y(&Ctr, &node, &wanted, &lazy)
    })
}

#[test]
fn a_late_wrong_diff_id_leaves_no_lease_and_no_blob() -> Result<()> {
    in_lab(|lab| {
        let tar = Tar::default().file(b"noise", &noise(5, 300_000)).end();
        let image = over_busybox(lab, "misnamed", Content::Tar(&tar))?;
        let (cluster, wanted) = serving(lab, &image)?;
        changed(lab, &wanted.reference, &wanted.reference.repository, |_, config| {
            config["rootfs"]["diff_ids"][1] = format!("sha256:{}", "7".repeat(64)).into();
        })?;
        let blob = &image.layers[1].0;
        cluster.registry.counter.set_rule(Some(stopping_in(blob)));
        let mut node = node(&cluster, lab, "node", &[], &["prepareWait=200ms"])?;
        fails_with(start(&node, &wanted, "late"), "differs from the one in the image's config")?;
        let has_lease =
            |node: &D7yNode| anyhow::Ok(output(&mut ctr(node, &["leases", "ls"]))?.contains("d7y-"));
        ensure!(!has_lease(&node)?, "a lease is left");
        let names = output(&mut ctr(&node, &["images", "ls", "-q"]))?;
        output(ctr(&node, &["images", "rm", "--sync"]).args(names.lines()))?;
        wait_until("the blob is gone", || Ok(!output(&mut ctr(&node, &["content", "ls"]))?.contains(blob)))?;

        // As a snapshotter leaves it that is killed while it unpacks.
        run(&mut ctr(&node, &["leases", "create", "--id", "d7y-unpack-2"]))?;
        node.snapshotter.restart_with(lab, &[])?;
        wait_until("the stale lease is deleted", || Ok(!has_lease(&node)?))
    })
}

/// Every client starts an image whose second layer d7y does not take, and sees what it sees without d7y.
fn left_to_containerd(lab: &Lab, image: &Image, tag: &str, files: &[&str]) -> Result<()> {
    let (cluster, wanted) = serving(lab, image)?;
    let nerdctl = lab.places.nerdctl().map(Nerdctl::new);
    if nerdctl.is_none() {
        d7y_skip::part("nerdctl, which needs Go");
    }
    let clients = nerdctl.iter().map(|client| client as &dyn Client).chain([&Ctr as &dyn Client]);
    for (number, client) in clients.enumerate() {
        let node = node(&cluster, lab, &format!("node{number}"), &[], &["prepareWait=20s"])?;
        let lazy = printed(start_with(client, &node, &wanted, tag)?, "up")?;
        let outcomes = (prepares(&node, "Lazy")?, prepares(&node, "NotTaken")?);
        ensure!(outcomes == (1, image.layers.len() as u64 - 1), "lazy, and left: {outcomes:?}");
        let log = fs::read_to_string(node.snapshotter.daemon.log())?;
        let said = log.lines().filter(|line| line.contains("d7y does not support the layer")).count();
        ensure!(said == 1, "the reason stands {said} times in the log:\n{log}");
        for file in files {
            ensure!(lazy.rootfs.join(file).exists(), "there is no {file}");
        }
        let status = d7y(lab, &node, &["image", "status", "app"])?;
        let status = String::from_utf8(status.stdout)?;
        ensure!(
            status.contains("(NotTaken): ") && status.contains("d7y does not support the layer"),
            "{status}"
        );
        is_as_without_d7y(client, &node, &wanted, &lazy)?;
    }
    Ok(())
}

fn is_as_without_d7y(client: &dyn Client, node: &D7yNode, wanted: &Wanted, lazy: &Started) -> Result<()> {
    let plain = Wanted { snapshotter: Snapshotter::Overlayfs, ..wanted.clone() };
    let (plain, _) = start_with(client, node, &plain, "plain").context("without d7y")?;
    compare::container(&Tree::scan(&plain.rootfs)?, &lazy.rootfs)?.ensure_equal(client.name())
}

/// Every client says no to an image whose upper layer is bad, and neither node nor seed keeps of it.
fn refused(lab: &Lab, layer: Content<'_>, spoil: impl FnOnce(&Cluster, &Image) -> Result<()>) -> Result<()> {
    let image = over_busybox(lab, "bad", layer)?;
    let (cluster, wanted) = serving(lab, &image)?;
    spoil(&cluster, &image)?;
    // The good layer below is mounted for containerd to unpack the bad one on.
    let node = node(&cluster, lab, "node", &[], &["idleMounts=0s"])?;
    if let Some(program) = lab.places.nerdctl() {
        fails(&Nerdctl::new(program), &node, &wanted)?;
    } else {
        d7y_skip::part("nerdctl, which needs Go");
    }
    fails(&Ctr, &node, &wanted)?;
    let bad = Image { layers: vec![image.layers[1].clone()], ..image };
    for peer in [&node.peer, &cluster.seed] {
        let kept = peer.share_present(&bad)?;
        ensure!(kept == 0.0, "{} keeps {kept} of the bad layer", peer.host.name);
    }
    // nerdctl may end before it has removed the snapshot that it unpacks to.
    for client in [node.node.clone(), node.node.of_pods()] {
        for lease in output(&mut client.ctr(&["leases", "ls", "-q"]))?.lines() {
            run(&mut client.ctr(&["leases", "delete", "--sync", lease]))?;
        }
    }
    node.node.collect_garbage()?;
    let own = ["run/fuse", "run/empty"].map(|path| node.node.host.dir.join(path));
    wait_until("nothing but the FUSE session and the empty layer is mounted", || {
        Ok(mounts_below(&node.node.host.dir).iter().all(|point| own.contains(point)))
    })
}

fn fails(client: &dyn Client, node: &D7yNode, wanted: &Wanted) -> Result<()> {
    let error = match client.start(&node.node, wanted, "bad").and_then(|started| started.first_output(SOON)) {
        Ok(output) => bail!("{} runs it: {}", client.name(), output.line),
        Err(error) => error,
    };
    let message = format!("{error:#}");
    eprintln!("    {}: {message}", client.name());
    let clear = ["digest", "corrupt", "sha256", "limit", "..", "length", "bytes"];
    ensure!(clear.iter().any(|word| message.contains(word)), "this does not say why: {message}");
    Ok(())
}
