//! The rows of `bench cloud` that start an image whose program reads all of its weights.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::origin::REPOSITORY;
use super::site::{Site, compare, publish, write_random};
use crate::bench::figures::Figure;
use d7y_rig::client::{Client, Cri, Ctr, Reference, Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{command, run};
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::node::{Containerd, Node, Snapshotter};

const WEIGHTS: &str = "weights";
const READY: &str = "ready";
const RANGE_BYTES: u32 = 16 << 20;
const TRACES: &str = "d7y_scheduler_traces";
const TIMEOUT: Duration = Duration::from_secs(1800);
/// A trace is sent at most 2 s after the last new read.
const RECORDED: Duration = Duration::from_secs(4);

/// containerd's settings for ten parallel ranges of this size.
pub fn ten_ranges(bytes: u32) -> String {
    let plugin = r#"[plugins."io.containerd.transfer.v1.local"]"#;
    format!("{plugin}\n  max_concurrent_downloads = 10\n  concurrent_layer_fetch_buffer = {bytes}\n")
}

/// An image of one gzip layer, with a shell and a file that does not compress.
pub struct Weights {
    image: Image,
    original: PathBuf,
    containerd: Containerd,
}

impl Weights {
    pub fn make(stock: &Lab, bytes: u64) -> Result<Self> {
        let containerd = stock.places.containerd_2().context("containerd 2 is not built; it needs Go")?;
        run(&mut command("igzip", ["--version"])).context("containerd needs igzip, from the package isal")?;
        let tree = busybox(stock, WEIGHTS)?;
        write_random(&tree.join(WEIGHTS), bytes)?;
        let script =
            format!("busybox dd if=/{WEIGHTS} of=/dev/null bs=8M && echo {READY} && exec sleep 3600");
        let image = assemble(stock, "v1", &["sh", "-c", &script], &[Content::StoredTree(&tree)])?;
        publish(stock, &image)?;
        Ok(Self { image, original: tree.join(WEIGHTS), containerd })
    }

    pub fn with_containerd(&self, site: &Site<'_>) -> Result<Vec<Figure>> {
        let mut nodes = self.plain_nodes(site)?;
        nodes.iter_mut().try_for_each(|node| node.restart_with(site.lab, &ten_ranges(RANGE_BYTES)))?;
        Ok(self.start(site, &Vec::from_iter(&nodes), Snapshotter::Overlayfs, || Ok(()))?.0)
    }

    pub fn with_default_containerd(&self, site: &Site<'_>) -> Result<Vec<Figure>> {
        Ok(self.start(site, &Vec::from_iter(&self.plain_nodes(site)?), Snapshotter::Overlayfs, || Ok(()))?.0)
    }

    /// Measures nodes in a new cluster. With `again`, they then leave, and other nodes are measured too.
    pub fn with_d7y(&self, site: &Site<'_>, again: bool) -> Result<Vec<Vec<Figure>>> {
        let cluster = site.cluster()?;
        let first = again.then(|| self.leave_on_seed(site, &cluster)).transpose()?;
        let nodes = self.d7y_nodes(site, &cluster, if again { "later" } else { "first" })?;
        Ok(first.into_iter().chain([self.start_lazily(site, &nodes)?.0]).collect())
    }

    /// Measures the cluster's first start, on nodes that then leave. Afterwards only the seed has the image.
    pub fn leave_on_seed(&self, site: &Site<'_>, cluster: &Cluster<()>) -> Result<Vec<Figure>> {
        let first = self.d7y_nodes(site, cluster, "first")?;
        let (figures, containers) = self.start_lazily(site, &first)?;
        let has_trace = || Samples::of(cluster.scheduler.address()).is_ok_and(|it| it.sum(TRACES, &[]) > 0.0);
        // A start that finds the image complete may record none, and the later nodes then have to do without.
        if cluster.scheduler.daemon.wait_ready(RECORDED, has_trace).is_err() {
            println!("The first start has left no access trace.");
        }
        first.iter().try_for_each(|node| self.wait_complete(node))?;
        drop(containers);
        first.iter().try_for_each(D7yNode::discard).map(|()| figures)
    }

    pub fn plain_nodes(&self, site: &Site<'_>) -> Result<Vec<Node>> {
        site.nodes("node", |name, link| {
            Node::plain(site.lab, site.lab.host(name, link)?, &self.containerd, &site.origin())
        })
    }

    pub fn d7y_nodes(&self, site: &Site<'_>, cluster: &Cluster<()>, prefix: &str) -> Result<Vec<D7yNode>> {
        let extra = Extra { containerd: self.containerd.clone(), ..Extra::default() };
        site.nodes(prefix, |name, link| {
            let node = cluster.node(site.lab, name, link, &extra)?;
            site.limit(&node.peer).map(|()| node)
        })
    }

    /// Times from the pull to the program's first output. Returns the running containers too.
    pub fn start(
        &self,
        site: &Site<'_>,
        nodes: &[&Node],
        snapshotter: Snapshotter,
        mut before_check: impl FnMut() -> Result<()>,
    ) -> Result<(Vec<Figure>, Vec<Started>)> {
        let (wanted, mut containers) = (self.wanted(site, snapshotter), Vec::new());
        // This call waits for a containerd that has just started.
        nodes.iter().try_for_each(|node| Cri::default().images(node).map(drop))?;
        let start = |node: &&Node| {
            let container = Ctr.start(node, &wanted, WEIGHTS)?;
            let line = container.first_output(TIMEOUT)?.line;
            ensure!(line.trim() == READY, "the program printed {line:?}");
            Ok(container)
        };
        let figures = site.measure(nodes, self.bytes(), start, |container| {
            before_check()?;
            self.check(&container).map(|()| containers.push(container))
        })?;
        Ok((figures, containers))
    }

    /// Pulls the image and creates a container, but does not run its program.
    pub fn hold(&self, site: &Site<'_>, node: &Node, snapshotter: Snapshotter) -> Result<Started> {
        Ctr.hold(node, &self.wanted(site, snapshotter), WEIGHTS)
    }

    pub fn wait_complete(&self, node: &D7yNode) -> Result<()> {
        node.peer.wait_complete(&self.image, TIMEOUT)
    }

    pub fn check(&self, container: &Started) -> Result<()> {
        compare(&container.rootfs.join(WEIGHTS), &self.original)
    }

    pub fn bytes(&self) -> u64 {
        self.image.blob_bytes()
    }

    fn start_lazily(&self, site: &Site<'_>, nodes: &[D7yNode]) -> Result<(Vec<Figure>, Vec<Started>)> {
        self.start(site, &Vec::from_iter(nodes.iter().map(|node| &node.node)), Snapshotter::D7y, || Ok(()))
    }

    fn wanted(&self, site: &Site<'_>, snapshotter: Snapshotter) -> Wanted {
        let (repository, tag) = (REPOSITORY.into(), self.image.tag.clone());
        Wanted { reference: Reference { registry: site.origin(), repository, tag }, snapshotter }
    }
}
