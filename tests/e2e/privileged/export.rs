//! Images that are to leave the node: what docs/how-to/containerd.md says about them is what is done here.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri, Nerdctl, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{output, run};
use d7y_rig::counter::Answer;
use d7y_rig::disk::Disk;
use d7y_rig::host::Link;
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::node::Node;
use d7y_rig::registry::Second;
use nix::sys::signal::Signal;

use super::complete::{for_second_layer, not_found};
use super::containerds::{all_was_prepared_lazily, on_containerd_2, push_pause};
use super::secrets::{BASIC, NEXT_BASIC, SECRET, closed_without, expire_proofs};
use super::status::d7y;
use super::switch::{containerd_command, repair};
use crate::images::{Data, STAY};
use crate::stage::{
    SOON, UNLIMITED, fails_with, in_lab, layer_bytes, node, options, printed, push, restart_containerd,
    serving, serving_data, start, start_with, wait_complete, wait_until, with_nerdctl,
};

const PAGE: &str = include_str!("../../../docs/how-to/containerd.md");
const SECTION: &str = "Export an image\n";

/// The words of the section's command that begins so, for this image and this file.
fn documented<'a>(beginning: &str, image: &'a str, file: &'a Path) -> Result<Vec<&'a str>> {
    let section = PAGE.split("\n## ").find_map(|section| section.strip_prefix(SECTION));
    let line = section.context("no such section")?.lines().find_map(|line| line.strip_prefix(beginning));
    let file = file.to_str().context("no UTF-8")?;
    let words = line.context("no such command")?.split_whitespace().map(|word| match word {
        "IMAGE" => image,
        "image.tar" => file,
        word => word,
    });
    Ok(words.collect())
}

fn export(node: &Node, image: &str) -> Result<Command> {
    let file = node.host.dir.join("image.tar");
    let mut words = documented("    ctr -n k8s.io ", image, &file)?;
    // The page says to omit it with containerd 1.
    words.retain(|word| *word != "--local" || node.has_containerd_2());
    Ok(node.ctr(&words))
}

/// Says what it has printed.
fn fetch(lab: &Lab, node: &D7yNode, namespace: &str, image: &str) -> Result<String> {
    let words = documented("    d7y ", image, Path::new(""))?;
    let words: Vec<_> =
        words.into_iter().map(|word| if word == "k8s.io" { namespace } else { word }).collect();
    let ended = d7y(lab, node, &words)?;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    Ok(String::from_utf8(ended.stdout)?)
}

/// Those of the image's layers that containerd lists in a namespace, and has more than a link for.
fn blobs_in(node: &Node, namespace: &str, image: &Image) -> Result<usize> {
    let listed = output(&mut node.ctr(&["--namespace", namespace, "content", "ls", "-q"]))?;
    Ok(image.layers.iter().filter(|(digest, _)| listed.contains(digest) && !is_link(node, digest)).count())
}

fn is_link(node: &Node, digest: &str) -> bool {
    node.host
        .dir
        .join("containerd/root/io.containerd.content.v1.content/blobs")
        .join(digest.replace(':', "/"))
        .is_symlink()
}

pub fn wait_for_blobs(node: &Node, namespace: &str, image: &Image) -> Result<()> {
    wait_until("containerd has the blobs", || Ok(blobs_in(node, namespace, image)? == image.layers.len()))
}

/// Export, push to another registry, and convert.
fn leaves(lab: &Lab, node: &Node, name: &str, image: &Image) -> Result<()> {
    run(&mut export(node, name)?)?;
    run(&mut node.ctr(&["images", "convert", "--uncompress", name, "converted:1"]))?;
    let second = Second::start(lab)?;
    run(&mut node.ctr(&["images", "push", "--plain-http", &format!("{}/copy:1", second.address), name]))?;
    for digest in image.layers.iter().map(|(digest, _)| digest).chain([&image.digest]) {
        let original = fs::read(image.blob(digest))?;
        ensure!(second.blob(digest)? == original, "{digest} has other bytes at the second registry");
    }
    Ok(())
}

#[test]
fn a_lazy_image_leaves_the_node_as_it_was_once_its_layers_were_fetched() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let mut lazy = node(&cluster, lab, "node", &[], &[])?;
        let _running = printed(start(&lazy, &wanted, "first")?, &data.sum())?;
        lazy.node = lazy.node.of_pods();
        let (image, namespace) = (wanted.reference.to_string(), lazy.node.namespace.clone());
        fails_with(fetch(lab, &lazy, "other", &image), "no image")?;
        lazy.peer.service.daemon.stop(SOON)?;
        fails_with(fetch(lab, &lazy, &namespace, &image), "start d7y-peer")?;
        lazy.peer.service.restart(lab)?;

        cluster.registry.counter.set_rule(Some(Arc::new(|_| Answer::Flip(100))));
        fails_with(fetch(lab, &lazy, &namespace, &image), "failed to fetch layer")?;
        ensure!(run(&mut export(&lazy.node, &image)?).is_err(), "a corrupt blob was exported");
        // Without its link, the next save would leave the layer out.
        ensure!(data.image.layers.iter().all(|(digest, _)| is_link(&lazy.node, digest)));
        ensure!(blobs_in(&lazy.node, &namespace, &data.image)? == 0);
        ensure!(!output(&mut lazy.node.ctr(&["leases", "ls", "-q"]))?.contains("d7y-"), "a lease is left");
        cluster.registry.counter.set_rule(None);
        ensure!(fetch(lab, &lazy, &namespace, &image)?.contains("2 fetched"));
        ensure!(fetch(lab, &lazy, &namespace, &image)?.contains("already has all unpacked layers"));

        // Nothing of what follows needs the registry, or the peer.
        cluster.registry.counter.set_rule(Some(Arc::new(|_| not_found())));
        lazy.node.collect_garbage()?;
        leaves(lab, &lazy.node, &image, &data.image)?;
        is_mounted(&lazy.node, &image)?;
        let other = Node::start(lab, lab.host("other", Link(None))?, None)?;
        // Unpacks it too, and checks every digest.
        run(other.ctr(&["images", "import"]).arg(lazy.node.host.dir.join("image.tar")))?;
        let images = output(&mut other.ctr(&["images", "ls", "-q"]))?;
        ensure!(images.lines().any(|line| line == image), "{image} is not in {images}");
        Ok(())
    })
}

#[test]
fn images_outside_kubernetes_can_be_pushed_after_its_switch_to_overlayfs() -> Result<()> {
    with_nerdctl(|lab, client| {
        let (data, cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let mut lazy = node(&cluster, lab, "node", &[], &[])?;
        client.pull(&lazy.node, &wanted)?;
        ensure!(data.image.layers.iter().all(|(digest, _)| is_link(&lazy.node, digest)));
        containerd_command(lab, &lazy, &["config", "--undo", "--keep-plugin"])?;
        restart_containerd(lab, &mut lazy)?;
        repair(lab, &lazy)?;
        ensure!(blobs_in(&lazy.node, &lazy.node.namespace, &data.image)? == data.image.layers.len());
        leaves(lab, &lazy.node, &wanted.reference.to_string(), &data.image)
    })
}

#[test]
fn an_interrupted_fetch_leaves_no_lease() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let mut lazy = node(&cluster, lab, "node", &[], &[])?;
        let _running = printed(start(&lazy, &wanted, "first")?, &data.sum())?;
        lazy.node = lazy.node.of_pods();
        cluster.registry.counter.set_rule(Some(Arc::new(|_| Answer::Late(Duration::from_hours(1)))));
        let (image, namespace) = (wanted.reference.to_string(), &lazy.node.namespace);
        let mut command = lazy.peer.d7y(lab, &["image", "fetch", "--namespace", namespace, &image])?;
        let fetch = lab.start("fetch", command.arg("--snapshotter").arg(lazy.snapshotter.config_file()))?;
        let has_lease = || Ok(output(&mut lazy.node.ctr(&["leases", "ls", "-q"]))?.contains("d7y-"));
        wait_until("the fetch has a lease", has_lease)?;
        fetch.signal(Signal::SIGINT)?;
        ensure!(fetch.wait(SOON)?.code() == Some(130), "{}", fetch.log_tail());
        ensure!(!has_lease()?, "a lease is left");
        Ok(())
    })
}

/// The disk has 2 GiB, so one percent is 20 MiB. The large blob has 24 MiB.
#[test]
fn blobs_leave_free_space_on_containerds_disk() -> Result<()> {
    in_lab(|lab| {
        let data = Data::idle(lab, "data", 6, 4 << 20)?;
        let (cluster, wanted) = serving(lab, &data.image)?;
        let disk = Arc::new(Disk::mount(lab, "node")?);
        let mut lazy = node(&cluster, lab, "node", &[], &[])?;
        let _running = start(&lazy, &wanted, "first")?;
        wait_complete(&lazy.peer, &data.image)?;
        let (image, pods) = (wanted.reference.to_string(), lazy.node.of_pods());
        let blobs = || blobs_in(&pods, "k8s.io", &data.image);

        // Blobs are fetched side by side, so the small one would race with the filling of the disk. A read replaces its link.
        ensure!(pods.ctr(&["content", "get", &data.image.layers[0].0]).output()?.status.success());
        wait_until("containerd has the small blob", || Ok(blobs()? == 1))?;

        let sent = layer_bytes(&cluster, &data.image);
        disk.fill_to(96)?;
        fails_with(fetch(lab, &lazy, "k8s.io", &image), "no space for a blob")?;
        ensure!(layer_bytes(&cluster, &data.image) - sent < 8 << 20, "a refused blob was downloaded");

        disk.fill_to(90)?;
        let filling = disk.clone();
        let fill = move || filling.fill_to(99).map_or_else(|_| not_found(), |()| Answer::Pass);
        cluster.registry.counter.set_rule(for_second_layer(&data.image, fill));
        fails_with(fetch(lab, &lazy, "k8s.io", &image), "ran short of space")?;
        cluster.registry.counter.set_rule(None);

        disk.fill_to(90)?;
        ensure!(fetch(lab, &lazy, "k8s.io", &image)?.contains("1 fetched"));

        // The background leaves more space than the command.
        output(&mut pods.ctr(&["content", "rm", &data.image.layers[1].0]))?;
        // The file stays until the next collection, and the snapshotter would list it again without a download.
        pods.collect_garbage()?;
        lazy.snapshotter.restart_with(lab, &options(&["containerd.fetchLayersIn=[k8s.io]"]))?;
        let log = || fs::read_to_string(lazy.snapshotter.daemon.log());
        wait_until("the blob is refused", || Ok(log()?.contains("no space for a blob")))?;
        ensure!(blobs()? == 1);
        disk.fill_to(0)?;
        wait_for_blobs(&pods, "k8s.io", &data.image)
    })
}

/// `ctr` of 1.6 unpacks it for overlayfs, whatever it is told.
fn is_mounted(node: &Node, image: &str) -> Result<()> {
    let target = node.host.dir.join("mounted");
    fs::create_dir(&target)?;
    output(node.ctr(&["images", "mount", image]).arg(&target))?;
    let files = fs::read_dir(target.join("data")).map(Iterator::count);
    output(node.ctr(&["images", "unmount", "--rm"]).arg(&target))?;
    ensure!(files? == 4);
    Ok(())
}

#[test]
fn namespaces_without_pods_get_blobs_from_one_download() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (data, cluster, wanted) = serving_data(lab, 4, 400_000)?;
        let (image, layers) = (wanted.reference.to_string(), data.image.layers.len());
        let extra = Extra { containerd, ..Extra::default() };
        let pull = |name| {
            let node = cluster.node(lab, name, UNLIMITED, &extra)?;
            for namespace in [lab.id(), "k8s.io"] {
                let pull = ["--namespace", namespace, "images", "pull", "--plain-http", "--snapshotter=d7y"];
                output(node.node.ctr(&pull).arg(&image))?;
            }
            all_was_prepared_lazily(&node, layers)?;
            wait_for_blobs(&node.node, lab.id(), &data.image)?;
            anyhow::Ok(node)
        };
        let (_first, second) = (pull("first")?, pull("second")?);
        let sent = layer_bytes(&cluster, &data.image);
        ensure!(sent == data.image.blob_bytes(), "the registry has sent {sent} bytes");

        second.node.collect_garbage()?;
        leaves(lab, &second.node, &image, &data.image)?;
        by_nerdctl(lab, &cluster, &second, &wanted)?;
        let names = output(&mut second.node.ctr(&["images", "ls", "-q"]))?;
        output(second.node.ctr(&["images", "rm", "--sync"]).args(names.lines()))?;
        ensure!(blobs_in(&second.node, lab.id(), &data.image)? == 0, "they outlive the image");
        Ok(())
    })
}

#[test]
fn another_compression_of_a_lazy_layer_gets_its_own_blob() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        let tree = busybox(lab, "tree")?;
        let fast = assemble(lab, "fast", &STAY, &[Content::Tree(&tree)])?;
        let stored = assemble(lab, "stored", &STAY, &[Content::StoredTree(&tree)])?;
        ensure!(fast.diff_ids()? == stored.diff_ids()? && fast.layers != stored.layers);
        for image in [fast, stored] {
            let pull = ["--namespace", &image.tag, "images", "pull", "--plain-http", "--snapshotter=d7y"];
            output(node.node.ctr(&pull).arg(push(&cluster, &image)?.reference.to_string()))?;
            wait_for_blobs(&node.node, &image.tag, &image)?;
        }
        Ok(())
    })
}

#[test]
fn moved_tag_does_not_change_the_image_that_nerdctl_saves() -> Result<()> {
    with_nerdctl(|lab, client| {
        let (old, new) = (Data::summing(lab, "old", 24, 400_000)?, Data::summing(lab, "new", 1, 1000)?);
        let (cluster, wanted) = serving(lab, &old.image)?;
        let mut node = cluster.node(lab, "node", UNLIMITED, &Extra::default())?;
        node.node = node.node.of_pods();
        client.pull(&node.node, &wanted)?;
        wait_complete(&node.peer, &old.image)?;
        ensure!(blobs_in(&node.node, "k8s.io", &old.image)? == 0, "a node of pods stores blobs");
        cluster.registry.push_as(&new.image, "app", &old.image.tag)?;

        let nerdctl = Nerdctl::new(lab.places.nerdctl().context("nerdctl")?);
        let (image, file) = (wanted.reference.to_string(), lab.dir().join("saved.tar").display().to_string());
        let run = |words: &[&str]| output(nerdctl.command(&node.node).arg("--snapshotter=d7y").args(words));
        run(&["tag", &image, "kept:1"])?;
        let save = ["save", "--output", &file, "kept:1"];
        cluster.registry.counter.set_rule(for_second_layer(&old.image, not_found));
        ensure!(run(&save).is_err(), "an image was saved without its layer");
        cluster.registry.counter.set_rule(None);
        wait_until("the image is saved", || Ok(run(&save).is_ok()))?;
        let (digest, _) = &old.image.layers[1];
        let saved = Command::new("tar")
            .args(["-xOf", &file, &format!("blobs/{}", digest.replace(':', "/"))])
            .output()?;
        ensure!(saved.stdout == fs::read(old.image.blob(digest))?, "another image was saved");
        ensure!(!is_link(&node.node, digest), "the blob that was read is not kept");
        Ok(())
    })
}

/// Commit, save, convert and push, for none of which the registry sends a layer.
fn by_nerdctl(lab: &Lab, cluster: &Cluster, node: &D7yNode, wanted: &Wanted) -> Result<()> {
    let Some(nerdctl) = lab.places.nerdctl().map(Nerdctl::new) else {
        d7y_skip::part(format_args!("nerdctl, which needs Go"));
        return Ok(());
    };
    let (running, _) = start_with(&nerdctl, node, wanted, "app")?;
    let sent = || cluster.registry.counter.of(node.node.host.address).body_bytes;
    let (before, file) = (sent(), node.node.host.dir.join("saved.tar").display().to_string());
    let new = format!("{}/committed:1", cluster.registry.name());
    for words in [
        &["commit", "--pause=false", &running.id, &new][..],
        &["save", "--output", &file, &new],
        &["image", "convert", "--uncompress", &new, "plain:1"],
        &["push", "--quiet", &new],
    ] {
        output(nerdctl.command(&node.node).arg("--snapshotter=d7y").args(words))?;
    }
    ensure!(sent() - before < 100_000, "the registry has sent {} bytes", sent() - before);
    running.end();
    Ok(())
}

/// The blob is on the node both times, and a container could have been started from its layer the first time only.
#[test]
fn a_private_layer_is_given_while_a_proof_of_access_stands() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let data = Data::idle(lab, "data", 4, 400_000)?;
        let (cluster, wanted) = serving(lab, &data.image)?;
        push_pause(lab, &cluster)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        let node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        let cri = Cri { secret: Some(SECRET), ..Cri::default() };
        cri.pull(&node.node, &wanted)?;
        let (image, large) = (wanted.reference.to_string(), &data.image.layers[1].0);
        let forget = || output(&mut node.node.ctr(&["--namespace", "k8s.io", "content", "rm", large]));
        ensure!(fetch(lab, &node, "k8s.io", &image)?.contains("2 fetched"));

        cluster.registry.counter.set_rule(Some(closed_without(NEXT_BASIC)));
        forget()?;
        ensure!(fetch(lab, &node, "k8s.io", &image)?.contains("1 fetched"));
        forget()?;
        expire_proofs(&node)?;
        fails_with(fetch(lab, &node, "k8s.io", &image), "401")
    })
}
