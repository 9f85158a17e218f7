//! EROFS images that d7y writes, as containerd 2.4 and erofs-utils read them.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{command, output, run};
use d7y_rig::compare::{self, Tree};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::node::Node;
use serde_json::json;

use super::containerds::on_containerd_2;
use super::formats::d7y_image;
use super::secrets::{BASIC, closed_without};
use crate::images::{Data, Files, everything, portable};
use crate::stage::{SOON, UNLIMITED, options, push, restart_containerd, wait_complete, wait_until};

const PAGE: &str = include_str!("../../../docs/how-to/containerd.md");
const SECTION: &str = "Use containerd's erofs snapshotter\n";

pub fn shows(node: &Node, snapshotter: &str, image: &str, expected: &Tree) -> Result<()> {
    run(&mut node.ctr(&["run", "--detach", "--null-io", "--snapshotter", snapshotter, image, "app"]))?;
    let report = compare::container(expected, &node.rootfs("app"));
    output(&mut node.ctr(&["tasks", "delete", "--force", "app"]))?;
    run(&mut node.ctr(&["containers", "delete", "app"]))?;
    report?.ensure_equal(snapshotter)
}

fn pull(node: &Node, snapshotter: &str, image: &str) -> Result<()> {
    output(&mut node.ctr(&["images", "pull", "--plain-http", "--snapshotter", snapshotter, image])).map(drop)
}

#[test]
fn a_converted_image_has_the_tree_of_its_tars() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let image = everything(lab, "all")?;
        let (expected, cluster) = (compare::unpacked(lab, &image)?, Cluster::start(lab, UNLIMITED)?);
        let (source, target) =
            (push(&cluster, &image)?.reference, format!("{}/new:1", cluster.registry.name()));
        let convert =
            || output(d7y_image(lab, "convert", &source)?.args([target.as_str(), "--format", "erofs"]));
        ensure!(convert()? == convert()?, "the same image becomes another one");
        let in_place =
            output(d7y_image(lab, "convert", &target.parse()?)?.args([target.as_str(), "--format", "erofs"]));
        ensure!(in_place.is_err(), "an image is replaced by its own conversion");
        let node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        pull(&node.node, "d7y", &target)?;
        shows(&node.node, "d7y", &target, &expected)?;
        let inspected = output(&mut d7y_image(lab, "inspect", &target.parse()?)?)?;
        ensure!(inspected.matches(" erofs ").count() == image.layers.len(), "{inspected}");
        Ok(())
    })
}

/// The entries that there are of an image.
fn entries(node: &D7yNode, image: &Image) -> Result<Vec<PathBuf>> {
    let entry = |diff_id: String| {
        let hex = diff_id.trim_start_matches("sha256:");
        node.peer.store().join(format!("erofs/sha256/{}/{hex}.erofs", &hex[..2]))
    };
    Ok(image.diff_ids()?.into_iter().map(entry).filter(|entry| entry.exists()).collect())
}

/// A node as docs/how-to/containerd.md sets it up. The snapshotter of d7y is there only to have the peer fetch layers.
fn with_cache(lab: &Lab, mut node: D7yNode) -> Result<D7yNode> {
    let section = PAGE.split("\n## ").find_map(|section| section.strip_prefix(SECTION));
    let lines = section.context("no such section")?.lines().filter_map(|line| line.strip_prefix("    "));
    let stanza = lines.skip_while(|line| !line.starts_with('[')).collect::<Vec<_>>().join("\n");
    let stanza = stanza.replace("/var/lib/d7y/peer", &node.peer.store().display().to_string());
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let file = node.node.config_file();
    fs::write(&file, fs::read_to_string(&file)? + "\n" + &stanza.replace("amd64", architecture))?;
    restart_containerd(lab, &mut node)?;
    Ok(node)
}

/// Has the peer fetch all of an image, for a container in a namespace of its own.
fn bring(cluster: &Cluster, node: &D7yNode, image: &Image, repository: &str) -> Result<String> {
    let name = cluster.registry.push(&image.layout, &image.tag, repository)?;
    let ctr = |words: &[&str]| output(node.node.ctr(&["--namespace", "lazy"]).args(words));
    ctr(&["images", "pull", "--plain-http", "--user", "robot:hunter2", "--snapshotter=d7y", &name])?;
    ctr(&["containers", "create", "--snapshotter=d7y", &name, repository])?;
    wait_complete(&node.peer, image)?;
    Ok(name)
}

#[test]
fn containerd_mounts_whole_layers_from_the_cache_and_they_stay_while_it_has_them() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (used, unused) = (portable(lab, "all")?, Data::idle(lab, "unused", 1, 100_000)?.image);
        let private =
            Data::make(lab, "private", "true", Files { count: 1, bytes: 300_000, series: 1 })?.image;
        let (expected, cluster) = (compare::unpacked(lab, &used)?, Cluster::start(lab, UNLIMITED)?);
        let (logins, socket) = (lab.dir().join("docker.json"), lab.dir().join("socket"));
        let login = json!({ "auth": &BASIC["Basic ".len()..] });
        fs::write(&logins, json!({ "auths": { cluster.registry.name(): login } }).to_string())?;
        let peer = options(&[
            &format!("erofsCache.containerd={}", socket.display()),
            &format!("origin.dockerConfig={}", logins.display()),
        ]);
        let extra = Extra { containerd, peer, snapshotter: options(&["idleMounts=0s"]) };
        let mut node = with_cache(lab, cluster.node(lab, "node", UNLIMITED, &extra)?)?;
        std::os::unix::fs::symlink(node.node.socket(), socket)?;
        cluster.registry.counter.set_rule(Some(closed_without(BASIC)));
        let name = bring(&cluster, &node, &used, "used")?;
        let others = [bring(&cluster, &node, &private, "app")?, bring(&cluster, &node, &unused, "unused")?];
        for image in [&used, &unused] {
            wait_until("each layer has an entry", || Ok(entries(&node, image)?.len() == image.layers.len()))?;
        }
        let secret = private.diff_ids()?[1].replace("sha256:", "");
        ensure!(
            !format!("{:?}", entries(&node, &private)?).contains(&secret),
            "a private layer has an entry"
        );
        for entry in entries(&node, &used)? {
            run(command("fsck.erofs", ["--extract"]).arg(entry))?;
        }

        let before = cluster.registry.counter.of(node.node.host.address);
        pull(&node.node, "erofs", &name)?;
        let sent = cluster.registry.counter.of(node.node.host.address).since(&before).body_bytes;
        ensure!(sent < 32 << 10, "the registry has sent {sent} bytes");

        // The peer drops the layers with the last lazy image.
        let lazy = |words: &[&str]| output(node.node.ctr(&["--namespace", "lazy"]).args(words));
        lazy(&["containers", "delete", "used", "app", "unused"])?;
        lazy(&["images", "rm", "--sync", &name, &others[0], &others[1]])?;
        let cache = node.peer.store().join("erofs");
        let files = || anyhow::Ok(output(command("find", [&cache]).args(["-type", "f"]))?.lines().count());
        wait_until("what nobody has is gone", || {
            Ok(node.peer.share_present(&used)? == 0.0 && files()? == used.layers.len())
        })?;
        node.peer.service.daemon.stop(SOON)?;
        shows(&node.node, "erofs", &name, &expected)?;
        output(&mut node.node.ctr(&["images", "rm", "--sync", &name]))?;
        // Else it would look again in a minute.
        node.peer.service.restart(lab)?;
        // The peer may still have busybox's tar from another image's blob, which was announced and never needed.
        wait_until("the image's own layers are gone", || Ok(files()? <= 1))
    })
}
