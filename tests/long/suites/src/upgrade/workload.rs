//! The containers, reads and preheats that must keep working during an upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use super::site::Site;
use d7y_rig::client::{Client, Ctr, Started, Wanted};
use d7y_rig::cluster::D7yNode;
use d7y_rig::daemon::Daemon;
use d7y_rig::image::{Data, Files};
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::places::Places;

/// The limit for one container start, read or preheat.
const DEADLINE: Duration = Duration::from_secs(120);
/// Files of a container's image. The oldest container reads 15: one at its start and two for each of seven daemons.
const FILES: u32 = 32;
/// Files of a preheated image.
const PREHEATED_FILES: u32 = 2;
/// Large enough that a file does not share a chunk with its neighbours.
const FILE_BYTES: usize = 256 << 10;
/// A lazy start fetches less than this share of its image.
const MAX_SHARE_AT_START: f64 = 0.5;
/// The registry may serve this many copies of a layer. Access checks add single bytes to the one copy.
const MAX_COPIES: f64 = 1.05;

pub struct Workload<'a> {
    lab: &'a Lab,
    /// Where the old CLI is.
    old: Places,
    containers: Vec<Container>,
    /// The size of every pushed layer, by digest.
    layers: BTreeMap<String, u64>,
    images: u32,
    files_read: usize,
}

/// A container that runs until the end of the test.
struct Container {
    started: Started,
    node: usize,
    files: Files,
    /// The files below this number are unread. Reading downwards keeps read-ahead away from them.
    unread: u32,
}

/// A `sha256sum` of one file, running inside a container.
pub struct Read {
    process: Daemon,
}

impl<'a> Workload<'a> {
    pub fn new(lab: &'a Lab, old: Places) -> Self {
        Self { lab, old, containers: Vec::new(), layers: BTreeMap::new(), images: 0, files_read: 0 }
    }

    pub fn containers(&self) -> usize {
        self.containers.len()
    }

    pub fn files_read(&self) -> usize {
        self.files_read
    }

    /// Starts a new image on both nodes and checks that it starts lazily. The nodes take turns to be first.
    pub fn start_new_image(&mut self, site: &Site) -> Result<()> {
        let (data, wanted) = self.push(site, FILES)?;
        let first = self.containers.len() / 2 % 2;
        for node in [first, 1 - first] {
            let name = format!("node{}-{}", node + 1, data.image.tag);
            let started = start_lazily(&site.nodes[node], &data, &wanted, &name);
            let started = started.with_context(|| format!("failed to start {name} lazily"))?;
            self.containers.push(Container { started, node, files: data.files(), unread: FILES });
        }
        Ok(())
    }

    /// Begins to read one unread file in every container.
    pub fn begin_reads(&mut self, site: &Site) -> Result<Vec<Read>> {
        self.containers.iter_mut().map(|container| container.begin_read(self.lab, site)).collect()
    }

    pub fn finish_reads(&mut self, reads: Vec<Read>) -> Result<()> {
        self.files_read += reads.len();
        reads.into_iter().try_for_each(Read::finish)
    }

    /// Reads one unread file in every container, and checks that its node had to fetch it.
    pub fn read_unfetched(&mut self, site: &Site) -> Result<()> {
        for container in &mut self.containers {
            let peer = &site.nodes[container.node].peer;
            let before = peer.received()?;
            container.begin_read(self.lab, site)?.finish()?;
            let received = peer.received()?.since(before).total();
            ensure!(
                received >= FILE_BYTES as u64 / 2,
                "{} read a file of {FILE_BYTES} bytes, but its node fetched only {received}: the read tested nothing",
                container.started.id
            );
            self.files_read += 1;
        }
        Ok(())
    }

    /// Preheats one new image with the old CLI and one with the new, and checks that both nodes have them.
    pub fn preheat(&mut self, site: &Site) -> Result<()> {
        let manager = site.cluster.manager.as_ref().context("the cluster has no manager")?;
        for (version, places) in [("old", self.old.clone()), ("new", self.lab.places.clone())] {
            let (data, wanted) = self.push(site, PREHEATED_FILES)?;
            let name = format!("preheat-{}-with-{version}-cli", data.image.tag);
            let preheat = self.lab.start(&name, &mut manager.preheat(&places, &wanted.reference)?)?;
            succeed(&preheat)?;
            for node in &site.nodes {
                let share = node.peer.share_present(&data.image)?;
                ensure!(share >= 1.0, "{name} succeeded, but {} has {share:.2} of it", node.peer.host.name);
            }
        }
        Ok(())
    }

    /// Checks that the registry has served each layer about once, and returns the number of copies of all layers.
    pub fn registry_copies(&self, site: &Site) -> Result<f64> {
        let blobs = site.cluster.registry.counter.total().blobs;
        let mut total = 0;
        for (digest, size) in &self.layers {
            let served = blobs.get(digest).map_or(0, |blob| blob.body_bytes);
            let is_one_copy = (1.0..=MAX_COPIES).contains(&(served as f64 / *size as f64));
            ensure!(is_one_copy, "the registry served {served} bytes of {digest}, which has {size}");
            total += served;
        }
        Ok(total as f64 / self.layers.values().sum::<u64>() as f64)
    }

    fn push(&mut self, site: &Site, count: u32) -> Result<(Data, Wanted)> {
        self.images += 1;
        let files = Files { count, bytes: FILE_BYTES, series: self.images };
        let data =
            Data::make(self.lab, &format!("image{}", self.images), "echo up; exec sleep 86400", files)?;
        let wanted = site.cluster.registry.offer(&data.image, "app")?;
        self.layers.extend(data.image.layers.iter().cloned());
        Ok((data, wanted))
    }
}

impl Container {
    fn begin_read(&mut self, lab: &Lab, site: &Site) -> Result<Read> {
        self.unread = self.unread.checked_sub(1).context("the image has no unread file left")?;
        let (id, path) = (&self.started.id, format!("/{}", Files::name(self.unread)));
        let (node, name) = (
            &site.nodes[self.node].node,
            format!("read-{}-{}-{}", self.node, self.files.series, self.unread),
        );
        let mut exec = node.of_pods().ctr(&["tasks", "exec", "--exec-id", &name, "--fifo-dir"]);
        let digest = hex::encode(Sha256::digest(self.files.content(self.unread)));
        // The exit code is the verdict, because ctr can lose the output of a short process.
        let check = format!("echo '{digest}  {path}' | sha256sum -c");
        exec.arg(node.host.dir.join("fifos")).args([id, "sh", "-c", &check]);
        Ok(Read { process: lab.start(&name, &mut exec)? })
    }
}

impl Read {
    fn finish(self) -> Result<()> {
        succeed(&self.process)
    }
}

fn start_lazily(node: &D7yNode, data: &Data, wanted: &Wanted, name: &str) -> Result<Started> {
    let lazy_layers = || {
        let samples = Samples::of(node.snapshotter.address())?;
        anyhow::Ok(samples.sum("d7y_snapshotter_prepares_total", &[("outcome", "Lazy")]))
    };
    let before = lazy_layers()?;
    let started = Ctr.start(&node.node, wanted, name)?;
    let line = started.first_output(DEADLINE)?.line;
    ensure!(line == "up", "the container printed {line:?}");
    ensure!(lazy_layers()? > before, "containerd unpacked the image itself");
    let share = node.peer.share_present(&data.image)?;
    ensure!(share < MAX_SHARE_AT_START, "the start fetched {share:.2} of the image");
    Ok(started)
}

fn succeed(process: &Daemon) -> Result<()> {
    let status = process.wait(DEADLINE)?;
    ensure!(status.success(), "{} failed with {status}:\n{}", process.name(), process.log_tail());
    Ok(())
}
