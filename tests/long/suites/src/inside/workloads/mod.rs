//! `cargo xtask workloads`: runs package managers, compilers and image builds on d7y and on overlayfs, and compares what they produce.
//!
//! `tools.sh` and `Dockerfile` define the workloads, and a `Worker` runs them on one node. The overlayfs node gives the expected
//! results. Each driver's node must give the same, first on an incomplete image and then on the complete one.
//!
//! The suite compares contents, modes, owners, links and extended attributes, but no times. A workload that fails on
//! overlayfs is an error. `inside/ledger.rs` lists the accepted differences.
//!
//! - `tools.sh` runs npm, pnpm, pip, uv, dpkg, cargo, go, make, ccache, git, restic, cpio, a clean-up job and SQLite offline.
//!   The tools are mounted from the host, and the script's header describes the variants.
//! - Each target of the `Dockerfile` is built with Docker 26, and with nerdctl and buildkitd 0.26. A build also differs if
//!   it reads or downloads its whole base image.
//!
//! To add a workload, write it in one of these files and name it in `WORKLOADS`. CI runs `npm`, `git`, `cpio`, `docker:run` and
//! `docker:link_run`.

mod worker;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::ledger::{self, Deviation};
use super::{docker, image, lazy};
use d7y_rig::client::Reference;
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{self, command};
use d7y_rig::host::Link;
use d7y_rig::image::{Content, Image, assemble, noise};
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::places::{Places, make_dir};
use worker::Worker;

/// Compare the results of installs and builds on a d7y node with those on an overlayfs node
#[derive(clap::Parser, Debug)]
pub struct Options {
    /// Workloads to run [default: all]
    #[arg(value_parser = WORKLOADS)]
    names: Vec<String>,
    /// The snapshotter's driver [default: both]
    #[arg(long, value_parser = lazy::DRIVERS)]
    driver: Option<String>,
    /// Seed for the layers of the builds' base images
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

impl Options {
    /// Some workloads with one driver, for tests.
    pub fn only(names: &[&str], driver: &str) -> Self {
        Self {
            names: names.iter().map(|&name| name.to_owned()).collect(),
            driver: Some(driver.into()),
            seed: 0,
        }
    }
}

/// Each is a workload of `tools.sh`, or a client with a target of `Dockerfile`.
const WORKLOADS: [&str; 28] = [
    "npm",
    "pnpm",
    "pip",
    "uv",
    "uv_local",
    "dpkg",
    "cargo",
    "go",
    "make",
    "ccache",
    "ccache_stat",
    "git",
    "restic",
    "cpio",
    "clean_up",
    "sqlite",
    "docker:run",
    "docker:edits",
    "docker:stages",
    "docker:mounts",
    "docker:link",
    "docker:link_run",
    "nerdctl:run",
    "nerdctl:edits",
    "nerdctl:stages",
    "nerdctl:mounts",
    "nerdctl:link",
    "nerdctl:link_run",
];

/// The size of a file in each image's top layer that no workload needs. It is larger than all other files together.
const UNREAD_BYTES: usize = 10 << 20;

/// Docker tries plain HTTP only if the registry's name has a port. The registry has a network namespace of its own.
const REGISTRY_PORT: u16 = 5001;

/// Runs the workloads, and prints each difference.
///
/// # Errors
/// There was an unlisted difference, a workload failed on overlayfs, or a node failed.
pub fn run(lab: &Lab, options: &Options) -> Result<()> {
    let mut site = Site::start(lab, options.driver.as_deref())?;
    let chosen = Vec::from_iter(options.names.iter().map(String::as_str));
    let names = if chosen.is_empty() { WORKLOADS.to_vec() } else { chosen };
    for name in &names {
        println!("{name}");
        // Workloads share no data, so one that completes its image leaves the others incomplete.
        let number = WORKLOADS.iter().position(|known| known == name).context("unknown workload")? as u64;
        match name.split_once(':') {
            Some((client, target)) => site.compare_build(client, target, options.seed.wrapping_add(number)),
            None => site.compare_tool(name),
        }
        .with_context(|| format!("failed to compare {name}"))?;
    }
    ensure!(
        site.unlisted.is_empty(),
        "the workloads showed these differences:\n{}",
        site.unlisted.join("\n")
    );
    println!("No unlisted difference in {} workloads.", names.len());
    Ok(())
}

/// The first missing program of those that `npm`, `git` and the builds with Docker need.
pub fn missing(places: &Places) -> Option<&'static str> {
    let programs = [
        ("nerdctl", places.nerdctl().is_some()),
        ("docker", docker::programs(places).is_some() && places.tools.join(worker::BUILD_CLIENT).exists()),
        ("npm", command::run(&mut command("npm", ["--version"])).is_ok()),
    ];
    programs.into_iter().find(|(_, is_installed)| !is_installed).map(|(name, _)| name)
}

struct Site<'a> {
    lab: &'a Lab,
    cluster: Cluster,
    plain: Worker<'a>,
    lazy: Vec<(D7yNode, Worker<'a>)>,
    /// The files of every image's lowest layer.
    base: PathBuf,
    /// An image of only that layer, in which the overlayfs node prepares the projects.
    empty: Reference,
    /// The digests of the layers that the nodes have pulled.
    layers: BTreeSet<String>,
    unlisted: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Incomplete,
    Complete,
}

impl<'a> Site<'a> {
    fn start(lab: &'a Lab, only_driver: Option<&str>) -> Result<Self> {
        let mut cluster = Cluster::with_registry_at(lab, REGISTRY_PORT)?;
        cluster.seed.service.restart_with(lab, &[cluster.registry.peer_setting()])?;
        cluster.seed.wait_connected()?;
        let containerd = lab.places.containerd_2().unwrap_or_default();
        let plain = Node::plain(lab, lab.host("plain", Link(None))?, &containerd, cluster.registry.host())?;
        let plain = Worker::new(lab, plain, Snapshotter::Overlayfs)?;
        let mut lazy = Vec::new();
        for driver in only_driver.map_or(lazy::DRIVERS.to_vec(), |driver| vec![driver]) {
            let node = lazy::start(lab, &cluster, driver, &containerd)?;
            let worker = Worker::new(lab, node.node.clone(), Snapshotter::D7y)?;
            lazy.push((node, worker));
        }
        let base = image::base_with_busybox(lab)?;
        let empty = assemble(lab, "empty", &["true"], &[Content::StoredTree(&base)])?;
        let empty = cluster.registry.offer(&empty, "empty")?.reference;
        plain.pull(&empty)?;
        Ok(Self { lab, cluster, plain, lazy, base, empty, layers: BTreeSet::new(), unlisted: Vec::new() })
    }

    fn compare_tool(&mut self, name: &str) -> Result<()> {
        let (lab, releases) = (self.lab, [self.release(name, "1")?, self.release(name, "2")?]);
        let observe = |worker: &Worker<'_>| {
            let [cache, new_cache] = [tempfile::tempdir_in(lab.dir())?, tempfile::tempdir_in(lab.dir())?];
            let runs = [(0, "run", &cache), (1, "run", &cache), (0, "linked", &new_cache)];
            anyhow::Ok(runs.map(|(release, mode, cache)| {
                worker.script(&releases[release].0, &[mode, name], &[(cache.path(), "/cache")])
            }))
        };
        let expected: Vec<_> =
            observe(&self.plain)?.into_iter().collect::<Result<_>>().context("on overlayfs")?;
        for (node, worker) in &self.lazy {
            for state in [State::Incomplete, State::Complete] {
                releases.iter().try_for_each(|release| state.reach(lab, node, release))?;
                let runs = ["first release", "second release", "after cp -al"];
                for ((run, plain), lazy) in runs.iter().zip(&expected).zip(observe(worker)?) {
                    let found =
                        ledger::compare_outputs(plain, &lazy, (*run == runs[1]).then(|| &*expected[0]));
                    let place = format!("{state:?}, {run}");
                    self.unlisted.extend(found.and_then(|found| report(node, name, &place, found)));
                }
            }
        }
        Ok(())
    }

    fn compare_build(&mut self, client: &str, target: &str, seed: u64) -> Result<()> {
        let (name, tag) = (format!("{client}:{target}"), format!("{client}-{target}"));
        let base = self.publish(&tag, &image::for_builds(seed)?, &self.lab.dir().join("trees").join(&tag))?;
        let (reference, image) = &base;
        let (top, _) = image.layers.last().context("the image has no layer")?;
        let expected = self.plain.build(client, target, reference).context("on overlayfs")?;
        for (node, worker) in &mut self.lazy {
            for state in [State::Incomplete, State::Complete] {
                state.reach(self.lab, node, &base)?;
                let before = node.peer.received()?;
                let built = worker.build(client, target, reference);
                let mut found = Vec::from_iter(ledger::compare_outputs(&expected, &built, None));
                if let State::Incomplete = state {
                    // Data that is present proves nothing, because d7y also takes it from blobs that BuildKit downloads.
                    let received = node.peer.received()?.since(before);
                    let bytes = received.seed_bytes + received.node_bytes;
                    if bytes >= UNREAD_BYTES as u64 {
                        found.push((Deviation::ReadsBase, format!("{bytes} bytes came from peers")));
                    }
                    let sent = self.cluster.registry.counter.of(node.node.host.address);
                    if sent.blobs.contains_key(top) {
                        found.push((Deviation::PullsBase, format!("the registry sent {top}")));
                    }
                }
                let place = format!("{state:?}");
                self.unlisted
                    .extend(found.into_iter().filter_map(|found| report(node, &name, &place, found)));
            }
        }
        Ok(())
    }

    fn release(&mut self, name: &str, number: &str) -> Result<(Reference, Image)> {
        let tag = format!("{name}-{number}");
        let tree = self.lab.dir().join("trees").join(&tag);
        make_dir(tree.join("app"))?;
        self.plain.script(&self.empty, &["prepare", name, number], &[(&tree.join("app"), "/app")])?;
        self.publish(&tag, &[], &tree)
    }

    /// Makes an image of the base, some tars and a directory, and pulls it on all nodes.
    fn publish(&mut self, tag: &str, tars: &[Vec<u8>], top: &Path) -> Result<(Reference, Image)> {
        make_dir(top)?;
        std::fs::write(top.join("unread"), noise(!(self.layers.len() as u64), UNREAD_BYTES))?;
        let mut layers = vec![Content::StoredTree(&self.base)];
        layers.extend(tars.iter().map(|tar| Content::Tar(tar)).chain([Content::StoredTree(top)]));
        let image = assemble(self.lab, tag, &["true"], &layers)?;
        let reference = self.cluster.registry.offer(&image, "app")?.reference;
        self.layers.extend(image.layers.iter().map(|(digest, _)| digest.clone()));
        self.plain.pull(&reference)?;
        for (node, worker) in &self.lazy {
            worker.pull(&reference)?;
            lazy::ensure_lazy_layers(node, self.layers.len())?;
        }
        Ok((reference, image))
    }
}

impl State {
    fn reach(self, lab: &Lab, node: &D7yNode, (name, image): &(Reference, Image)) -> Result<()> {
        match self {
            Self::Incomplete => lazy::ensure_incomplete(node, image),
            Self::Complete => lazy::fetch(lab, node, &node.node.namespace, name, image),
        }
    }
}

/// Prints a difference, and returns its summary unless the ledger accepts it.
fn report(
    node: &D7yNode,
    name: &str,
    place: &str,
    (deviation, details): (Deviation, String),
) -> Option<String> {
    let driver = &node.node.host.name;
    let is_accepted = ledger::accepts(driver, name, deviation);
    let summary = format!("{name} --driver {driver} ({place}): {deviation:?}");
    println!("  {} in {summary}: {details}", if is_accepted { "Listed limitation" } else { "DIFFERENCE" });
    (!is_accepted).then_some(summary)
}
