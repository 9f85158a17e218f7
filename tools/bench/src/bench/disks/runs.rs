//! The measurements of `bench disks`. Each one sets up its hosts in an empty lab.

use std::cell::RefCell;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::bench::cloud::files::{Model, Reader};
use crate::bench::cloud::image::Weights;
use crate::bench::cloud::site::Site;
use crate::bench::figures::Figure;
use crate::bench::percentile;
use d7y_rig::client::Started;
use d7y_rig::cluster::{Cluster, D7yNode, Peer, SEED};
use d7y_rig::command::{command, output, run};
use d7y_rig::group::{Group, Share};
use d7y_rig::host::Host;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::slow_disk::{DiskLimits, SlowDisk};

pub const FSYNC_P99: &str = "fsync p99, ms";
/// The bytes that have reached a node's disk when its client is done, divided by the content's. It is the mean of the nodes.
const WRITTEN: &str = "copies written";
const CURL: [&str; 6] = ["--disable", "--silent", "--show-error", "--fail", "--noproxy", "*"];
const NODE: &str = "node";
const TIMEOUT: Duration = Duration::from_secs(600);

/// A lab's hosts with slow disks.
pub struct Hosts<'a> {
    site: &'a Site<'a>,
    limits: Option<DiskLimits>,
    memory_bytes: u64,
    groups: RefCell<Vec<Group>>,
}

impl<'a> Hosts<'a> {
    pub fn new(site: &'a Site<'a>, limits: Option<DiskLimits>, memory_bytes: u64) -> Self {
        Self { site, limits, memory_bytes, groups: RefCell::default() }
    }

    /// Each node reads the files from the origin, one after the other, and stores nothing.
    pub fn stream(&self, model: &Model) -> Result<Vec<Figure>> {
        let site = self.site;
        let fetch = |host: &Host| {
            let mut curl = host.command("curl");
            curl.args(CURL).args(["--write-out", "%{size_download} "]);
            output(curl.args(model.urls(site).iter().flat_map(|url| ["--output", "/dev/null", url])))
        };
        let hosts = site.nodes(NODE, |name, link| site.lab.host(name, link))?;
        let figures = site.measure(&hosts, model.bytes(), fetch, |sizes| {
            let received: u64 = sizes.split_whitespace().map(str::parse::<u64>).sum::<Result<_, _>>()?;
            ensure!(received == model.bytes(), "curl received {received} of {} bytes", model.bytes());
            Ok(())
        })?;
        Ok([figures, vec![(WRITTEN, 0.0)]].concat())
    }

    /// With `is_preheated`, the seed first writes the model without limits, and then loses it from its page cache.
    pub fn mount(&self, model: &Model, is_preheated: bool, mut linger: Duration) -> Result<Vec<Figure>> {
        let (site, seed_disk) = (self.site, self.disk(SEED)?);
        let mut cluster = site.cluster()?;
        self.confine(&mut cluster.seed)?;
        if is_preheated {
            seed_disk.limit(None)?;
            model.bring_to_seed(site, &cluster)?;
            let is_written = || {
                seed_disk.evict().and_then(|()| seed_disk.written_bytes()).is_ok_and(|it| it >= model.bytes())
            };
            cluster.seed.service.daemon.wait_ready(TIMEOUT, is_written)?;
            seed_disk.limit(self.limits)?;
        }
        let (disks, nodes) = self.peers(&cluster)?;
        let fetch = |node: &Peer| model.fetch(site, node, Reader::Mount);
        self.counting_writes(&disks, model.bytes(), |finish| {
            site.measure(&nodes, model.bytes(), fetch, |mount| {
                std::thread::sleep(std::mem::take(&mut linger));
                finish().and_then(|()| run(&mut command("umount", [mount])))
            })
        })
    }

    /// The seed has the image and a fast disk.
    pub fn start(&self, image: &Weights) -> Result<Vec<Figure>> {
        let cluster = self.site.cluster()?;
        image.leave_on_seed(self.site, &cluster)?;
        let (disks, node) = self.d7y_node(image, &cluster)?;
        self.counting_writes(&disks, image.bytes(), |finish| {
            Ok(image.start(self.site, &[&node.node], Snapshotter::D7y, finish)?.0)
        })
    }

    pub fn curl(&self, model: &Model) -> Result<Vec<Figure>> {
        let site = self.site;
        let disks = site.nodes(NODE, |name, _| self.disk(name))?;
        let hosts = site.nodes(NODE, |name, link| site.lab.host(name, link))?;
        self.download(model, &disks, &hosts, |host| {
            let (mut curl, output) = (host.command("curl"), host.dir.join("model"));
            curl.args(CURL).args(["--remote-name-all", "--create-dirs", "--output-dir"]).arg(&output);
            run(curl.args(model.urls(site))).map(|()| output)
        })
    }

    /// The seed has a fast disk.
    pub fn get(&self, model: &Model, is_preheated: bool) -> Result<Vec<Figure>> {
        let (site, cluster) = (self.site, self.site.cluster()?);
        if is_preheated {
            model.bring_to_seed(site, &cluster)?;
        }
        let (disks, nodes) = self.peers(&cluster)?;
        self.download(model, &disks, &nodes, |node| model.fetch(site, node, Reader::Get))
    }

    pub fn plain_pull(&self, image: &Weights) -> Result<Vec<Figure>> {
        let (site, disks) = (self.site, self.site.nodes(NODE, |name, _| self.disk(name))?);
        let node = image.plain_nodes(site)?.remove(0);
        self.beside_neighbour(image, &disks, &node, || image.hold(site, &node, Snapshotter::Overlayfs))
    }

    /// The container is created but reads nothing. The seed has the image and a fast disk.
    pub fn background_download(&self, image: &Weights) -> Result<Vec<Figure>> {
        let (site, cluster) = (self.site, self.site.cluster()?);
        let download = |node: &D7yNode| {
            let container = image.hold(site, &node.node, Snapshotter::D7y)?;
            image.wait_complete(node).map(|()| container)
        };
        for first in image.d7y_nodes(site, &cluster, "first")? {
            download(&first)?.end();
            first.discard()?;
        }
        let (disks, node) = self.d7y_node(image, &cluster)?;
        self.beside_neighbour(image, &disks, &node.node, || download(&node))
    }

    /// Also times an fsync of the output afterwards, because a client may or may not wait for its last dirty pages.
    fn download<N: Sync>(
        &self,
        model: &Model,
        disks: &[SlowDisk],
        nodes: &[N],
        fetch: impl Fn(&N) -> Result<PathBuf> + Sync,
    ) -> Result<Vec<Figure>> {
        let mut flush = Duration::ZERO;
        let figures = self.counting_writes(disks, model.bytes(), |finish| {
            self.site.measure(nodes, model.bytes(), fetch, |output| {
                let began = Instant::now();
                fs::read_dir(&output)?.try_for_each(|file| File::open(file?.path())?.sync_all())?;
                flush = began.elapsed();
                finish().and_then(|()| model.check(&output))
            })
        })?;
        Ok([figures, vec![("s more for fsync", flush.as_secs_f64())]].concat())
    }

    /// Times the fsync calls of another process on the node's disk, for as long as `download` runs.
    fn beside_neighbour(
        &self,
        image: &Weights,
        disks: &[SlowDisk],
        node: &Node,
        download: impl Fn() -> Result<Started> + Sync,
    ) -> Result<Vec<Figure>> {
        let (site, mut times) = (self.site, Vec::new());
        let stop = site.lab.dir().join("neighbour.stop");
        let fetch = |host: &&Host| {
            let mut python = host.command("python3");
            python.args(["-c", include_str!("neighbour.py")]).arg(host.dir.join("neighbour")).arg(&stop);
            Ok((site.lab.start("neighbour", &mut python)?, download()?))
        };
        let figures = self.counting_writes(disks, image.bytes(), |finish| {
            site.measure(&[&node.host], image.bytes(), fetch, |(neighbour, container)| {
                File::create(&stop)?;
                ensure!(neighbour.wait(TIMEOUT)?.success(), "the neighbour failed: {}", neighbour.log_tail());
                times =
                    fs::read_to_string(neighbour.log())?.lines().map(str::parse).collect::<Result<_, _>>()?;
                finish().and_then(|()| image.check(&container))
            })
        })?;
        let [median, high, longest] = [50, 99, 100].map(|percent| percentile(times.iter().copied(), percent));
        let fsync = [
            ("fsyncs", times.len() as f64),
            ("median, ms", median),
            (FSYNC_P99, high),
            ("longest, ms", longest),
        ];
        Ok([&figures[..], &fsync].concat())
    }

    /// Adds [`WRITTEN`] to the figures. `measure` calls its argument when the timing has ended, which lifts the limits for the checks.
    fn counting_writes(
        &self,
        disks: &[SlowDisk],
        bytes: u64,
        measure: impl FnOnce(&mut dyn FnMut() -> Result<()>) -> Result<Vec<Figure>>,
    ) -> Result<Vec<Figure>> {
        let written = || disks.iter().map(SlowDisk::written_bytes).sum::<Result<u64>>();
        nix::unistd::sync();
        let (before, mut after) = (written()?, None);
        let figures = measure(&mut || {
            after = after.or(Some(written()?));
            disks.iter().try_for_each(|disk| disk.limit(None))
        });
        let kills = self.groups.borrow().iter().map(Group::memory_kills).sum::<Result<u64>>()?;
        ensure!(kills == 0, "a peer was killed at its memory limit of {} MiB", self.memory_bytes >> 20);
        let copies = after.map_or(f64::NAN, |after| (after - before) as f64 / bytes as f64);
        Ok([figures?, vec![(WRITTEN, copies / disks.len() as f64)]].concat())
    }

    fn peers(&self, cluster: &Cluster<()>) -> Result<(Vec<SlowDisk>, Vec<Peer>)> {
        let disks = self.site.nodes(NODE, |name, _| self.disk(name))?;
        let mut peers = self.site.nodes(NODE, |name, link| cluster.peer(self.site.lab, name, link))?;
        peers.iter_mut().try_for_each(|peer| self.confine(peer))?;
        Ok((disks, peers))
    }

    fn d7y_node(&self, image: &Weights, cluster: &Cluster<()>) -> Result<(Vec<SlowDisk>, D7yNode)> {
        let disks = self.site.nodes(NODE, |name, _| self.disk(name))?;
        let mut node = image.d7y_nodes(self.site, cluster, NODE)?.remove(0);
        self.confine(&mut node.peer)?;
        Ok((disks, node))
    }

    fn disk(&self, host: &str) -> Result<SlowDisk> {
        let disk = SlowDisk::mount(self.site.lab, host, "")?;
        disk.limit(self.limits).map(|()| disk)
    }

    /// Restarts the peer with a limit on its memory, which includes the page cache that it fills.
    fn confine(&self, peer: &mut Peer) -> Result<()> {
        let group = Group::new(self.site.lab, &peer.host.name, Share::MemoryBytes(self.memory_bytes))?;
        self.groups.borrow_mut().push(group.clone());
        peer.service.confine(self.site.lab, group)?;
        self.site.limit(peer)
    }
}
