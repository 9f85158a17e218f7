//! containerd 2.x, told of d7y by `d7y containerd config`; and the CRI plugin of both 1.6 and 2.x, asked as the kubelet
//! asks it. Whoever pulls: all layers are prepared lazily, none of them goes to the node, and a container reads what
//! umoci unpacks.

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Cri, Ctr, Nerdctl, PAUSE, Started, VOLUME, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::output;
use d7y_rig::compare::{self, Tree};
use d7y_rig::disk::Disk;
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::metrics::Samples;
use d7y_rig::node::{Containerd, Snapshotter};
use d7y_rig::places::make_dir;

use super::bad::stopping_in;
use super::doctor::Found;
use super::kubelet;
use crate::images::{Data, Files, STAY, everything};
use crate::stage::{
    SOON, UNLIMITED, in_lab, options, printed, push, restart_containerd, serving, serving_data, skipped,
    start_with,
};

const NODE: &str = "node";

/// More than manifests and configs take, and less than any layer of more than a few files.
const DOCUMENTS_BYTES: u64 = 32 << 10;

/// Pulls and starts, and says what the container said first.
type Start = fn(&Lab, &D7yNode, &Wanted) -> Result<(Started, String)>;

#[test]
fn nerdctl_starts_lazily_on_containerd_2() -> Result<()> {
    on_containerd_2(|lab, containerd| match lab.places.nerdctl() {
        Some(_) => starts_lazily(lab, containerd, by_nerdctl).map(drop),
        None => skipped("nerdctl, which needs Go"),
    })
}

#[test]
fn the_transfer_service_of_containerd_2_pulls_lazily() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let (site, node) = starts_lazily(lab, containerd, by_transfer_service)?;
        site.is_mounted_to_be_changed(&node)
    })
}

#[test]
fn the_kubelet_starts_lazily_and_frees_the_disk_on_containerd_2() -> Result<()> {
    on_containerd_2(serves_the_kubelet)
}

#[test]
fn the_kubelet_starts_lazily_and_frees_the_disk_on_containerd_1() -> Result<()> {
    in_lab(|lab| serves_the_kubelet(lab, Containerd::Packaged))
}

fn serves_the_kubelet(lab: &Lab, containerd: Containerd) -> Result<()> {
    Disk::mount(lab, NODE)?;
    let (site, node) = starts_lazily(lab, containerd, by_cri)?;
    kubelet::frees_the_disk(lab, &site.cluster, &node)
}

pub fn on_containerd_2(test: impl FnOnce(&Lab, Containerd) -> Result<()>) -> Result<()> {
    in_lab(|lab| match lab.places.containerd_2() {
        Some(containerd) => test(lab, containerd),
        None => skipped("containerd 2.x, which needs Go"),
    })
}

fn by_nerdctl(lab: &Lab, node: &D7yNode, wanted: &Wanted) -> Result<(Started, String)> {
    let nerdctl = lab.places.nerdctl().context("looked for above")?;
    start_with(&Nerdctl::new(nerdctl), node, wanted, "app")
}

fn by_cri(_lab: &Lab, node: &D7yNode, wanted: &Wanted) -> Result<(Started, String)> {
    start_with(&Cri::default(), node, wanted, "app")
}

/// As `ctr` of 2.x pulls unless it is told `--local`. The container then starts on what is there.
fn by_transfer_service(_lab: &Lab, node: &D7yNode, wanted: &Wanted) -> Result<(Started, String)> {
    let reference = wanted.reference.to_string();
    let words = ["images", "pull", "--snapshotter", Snapshotter::D7y.name(), "--plain-http", &reference];
    output(&mut node.node.ctr(&words))?;
    let started = Ctr.start_pulled(&node.node, wanted, "app")?;
    started.first_output(SOON).map(|first| (started, first.line))
}

fn starts_lazily(lab: &Lab, containerd: Containerd, start: Start) -> Result<(Site, D7yNode)> {
    let site = Site::set(lab)?;
    let node = site.cluster.node(lab, NODE, UNLIMITED, &Extra { containerd, ..Extra::default() })?;
    let started = printed(start(lab, &node, &site.wanted)?, "up")?;
    all_was_prepared_lazily(&node, site.image.layers.len())?;
    site.is_read_by(&started)?;
    site.no_layer_went_to(&node)?;
    Ok((site, node))
}

/// The kubelet gives up a container whose first creation fails, for a while.
#[test]
fn the_first_volume_of_an_image_waits_for_its_index_on_containerd_2() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let data = Data::idle(lab, "data", 4, 100_000)?;
        let script = format!("cat {VOLUME}/data/* | sha256sum; exec sleep 600");
        let reader = Data::make(lab, "reader", &script, Files { count: 1, bytes: 1, series: 1 })?;
        let cluster = Cluster::start(lab, UNLIMITED)?;
        push_pause(lab, &cluster)?;
        let (wanted, volume) = (push(&cluster, &reader.image)?, push(&cluster, &data.image)?);
        cluster.registry.counter.set_rule(Some(stopping_in(&data.image.layers[1].0)));
        let extra = Extra { containerd, snapshotter: options(&["prepareWait=200ms"]), ..Extra::default() };
        let node = cluster.node(lab, NODE, UNLIMITED, &extra)?;
        let cri = Cri { volume: Some(volume), ..Cri::default() };
        let _started = printed(start_with(&cri, &node, &wanted, "app")?, &data.sum())?;
        let log = std::fs::read_to_string(node.snapshotter.daemon.log())?;
        ensure!(!log.contains("containerd downloads"), "the volume was left to containerd");
        Ok(())
    })
}

/// As people upgrade: the programs, then `d7y containerd config --write`, then a restart.
#[test]
fn containers_outlive_the_upgrade_from_containerd_1_to_2() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let site = Site::set(lab)?;
        let data = Data::summing(lab, "data", 4, 100_000)?;
        let next = push(&site.cluster, &data.image)?;
        let mut node = site.cluster.node(lab, "node", UNLIMITED, &Extra::default())?;
        let old = printed(start_with(&Cri::default(), &node, &site.wanted, "old")?, "up")?;

        node.node.replace(containerd);
        let of_config = |node: &D7yNode| Found::by(lab, &site.cluster, node)?.state("containerd.config");
        ensure!(of_config(&node)? == "failed", "the doctor finds nothing to do for containerd 2.x");
        node.introduce(lab)?;
        ensure!(of_config(&node)? == "ok", "the doctor finds more to do than d7y containerd config");
        restart_containerd(lab, &mut node)?;
        site.is_read_by(&old)?;
        let _new = printed(start_with(&Cri::default(), &node, &next, "new")?, &data.sum())?;
        all_was_prepared_lazily(&node, site.image.layers.len() + data.image.layers.len())?;
        let rootfs = old.rootfs.clone();
        old.end();
        ensure!(mounts_below(&rootfs).is_empty(), "containerd 2.x cannot end what 1.x has started");
        Ok(())
    })
}

/// An image that no peer has seen before, with everything that a tar can hold, and what a pod takes beside it.
struct Site {
    cluster: Cluster,
    image: Image,
    expected: Tree,
    pause: Image,
    wanted: Wanted,
}

impl Site {
    fn set(lab: &Lab) -> Result<Self> {
        let image = everything(lab, "all")?;
        let expected = compare::unpacked(lab, &image)?;
        let (cluster, wanted) = serving(lab, &image)?;
        let pause = push_pause(lab, &cluster)?;
        Ok(Self { cluster, image, expected, pause, wanted })
    }

    fn is_read_by(&self, container: &Started) -> Result<()> {
        compare::container(&self.expected, &container.rootfs)?.ensure_equal(&container.id)
    }

    /// By `ctr`, which mounts what containerd answers and runs nothing.
    fn is_mounted_to_be_changed(&self, node: &D7yNode) -> Result<()> {
        let target = node.node.host.dir.join("mounted");
        make_dir(&target)?;
        let (reference, target_word) = (self.wanted.reference.to_string(), target.display().to_string());
        let ctr = |words: &[&str]| output(&mut node.node.ctr(&[&["images"], words].concat()));
        let with = ["--snapshotter", Snapshotter::D7y.name()];
        ctr(&["mount", "--rw", with[0], with[1], &reference, &target_word])?;
        compare::container(&self.expected, &target)?.ensure_equal("the mounted image")?;
        std::fs::write(target.join("new"), "").context("it was mounted to be changed")?;
        ctr(&["unmount", "--rm", with[0], with[1], &target_word]).map(drop)
    }

    /// Neither to containerd nor to the peer, which has them from the seed.
    fn no_layer_went_to(&self, node: &D7yNode) -> Result<()> {
        let sent = self.cluster.registry.counter.of(node.node.host.address);
        for (digest, _) in self.image.layers.iter().chain(&self.pause.layers) {
            ensure!(!sent.blobs.contains_key(digest), "the node asked the registry for {digest}");
        }
        ensure!(
            !sent.blobs.is_empty() && sent.body_bytes < DOCUMENTS_BYTES,
            "the registry sent the node {} bytes",
            sent.body_bytes
        );
        let received = node.peer.received()?;
        let from_seed = received.origin_bytes == 0 && received.seed_bytes > 0;
        ensure!(from_seed, "the node's peer received {received:?}");
        Ok(())
    }
}

/// Pushes the image that holds a pod's namespaces. It has no layer in common with another image.
pub fn push_pause(lab: &Lab, cluster: &Cluster) -> Result<Image> {
    let root = busybox(lab, "pause")?;
    std::fs::write(root.join("etc/pause"), "")?;
    let pause = assemble(lab, PAUSE.1, &STAY, &[Content::Tree(&root)])?;
    cluster.registry.offer(&pause, PAUSE.0).map(|_| pause)
}

/// A cluster that serves a data image and the pause image, and a node with this containerd.
pub fn pod_site(lab: &Lab, containerd: Containerd) -> Result<(Data, Cluster, Wanted, D7yNode)> {
    let (data, cluster, wanted) = serving_data(lab, 4, 100_000)?;
    push_pause(lab, &cluster)?;
    let node = cluster.node(lab, NODE, UNLIMITED, &Extra { containerd, ..Extra::default() })?;
    Ok((data, cluster, wanted, node))
}

pub fn all_was_prepared_lazily(node: &D7yNode, layers: usize) -> Result<()> {
    let samples = Samples::of(node.snapshotter.address())?;
    let prepares = |labels: &[(&str, &str)]| samples.sum("d7y_snapshotter_prepares_total", labels) as usize;
    let (lazy, all) = (prepares(&[("outcome", "Lazy")]), prepares(&[]));
    ensure!(lazy == all && lazy >= layers, "{lazy} of {all} layers were prepared lazily");
    Ok(())
}
