//! The two nodes of a round, each with its container.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use super::container::Container;
use super::ledger::Reply;
use super::steps::{Event, Step};
use super::{copiers, image, lazy};
use d7y_rig::client::{CRI_NAMESPACE, Client, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::places::Places;

/// How long a restarted snapshotter may take to be in use again.
const DEADLINE: Duration = Duration::from_secs(120);

pub struct Site<'a> {
    lab: &'a Lab,
    /// On overlayfs and on d7y.
    containers: [Container; 2],
    lazy: D7yNode,
    image: Image,
    _cluster: Cluster,
}

/// The file-system suite, if it is installed.
pub fn pjdfstest(places: &Places) -> Option<PathBuf> {
    Some(places.tools.join("bin/pjdfstest")).filter(|path| path.is_file())
}

impl<'a> Site<'a> {
    /// Both nodes pull the seed's image. The d7y node downloads only what is read.
    pub fn start(lab: &'a Lab, driver: &str, seed: u64) -> Result<Self> {
        let (image, cluster) = (image::generate(lab, seed)?, Cluster::start(lab, Link(None))?);
        let wanted = cluster.registry.offer(&image, "app")?;
        let containerd = lab.places.containerd_2().filter(|_| seed % 4 < 2).unwrap_or_default();
        let lazy = lazy::start(lab, &cluster, driver, &containerd)?;
        let plain = Node::plain(lab, lab.host("plain", Link(None))?, &containerd, cluster.registry.host())?;
        let containers = [
            Container::new(&plain, Wanted { snapshotter: Snapshotter::Overlayfs, ..wanted.clone() })?,
            Container::new(&lazy.node, wanted)?,
        ];
        let mut site = Self { lab, containers, lazy, image, _cluster: cluster };
        site.on_both(|container| {
            if let Some(program) = pjdfstest(&lab.places) {
                std::fs::copy(program, container.shared().join("pjdfstest"))?;
            }
            Ctr.pull(container.node(), container.image())
        })?;
        lazy::ensure_lazy_layers(&site.lazy, site.image.layers.len())?;
        Ok(site)
    }

    pub fn lab(&self) -> &Lab {
        self.lab
    }

    pub fn templates(&mut self) -> Result<Vec<String>> {
        self.containers[0].templates()
    }

    pub fn ensure_incomplete(&self) -> Result<()> {
        lazy::ensure_incomplete(&self.lazy, &self.image)
    }

    /// For a call, returns the replies of overlayfs and d7y.
    pub fn perform(&mut self, step: &Step) -> Result<Option<[Reply; 2]>> {
        let (lab, Step::Event(event)) = (self.lab, step) else {
            return self.on_both(|container| container.ask(&step.to_string())).map(Some);
        };
        match event {
            Event::Reclaim => self.on_both(|container| container.reclaim()).map(drop),
            Event::Restart => self.on_both(Container::stop).map(drop),
            Event::Recreate => self.on_both(Container::remove).map(drop),
            Event::Volume => self.on_both(|container| copiers::volume(lab, container)).map(drop),
            Event::Docker => self.on_both(|container| copiers::docker(lab, container)).map(drop),
            Event::Snapshotter => self.restart_snapshotter(),
            Event::Fetch => self.fetch(),
        }?;
        Ok(None)
    }

    fn restart_snapshotter(&mut self) -> Result<()> {
        let peer = &self.lazy.peer;
        // Mounts survive the snapshotter once the peer has its FUSE descriptor.
        peer.service.daemon.wait_ready(DEADLINE, || peer.holds_descriptor())?;
        self.lazy.snapshotter.restart_with(self.lab, &[])?;
        self.lazy.await_containerd(DEADLINE)
    }

    fn fetch(&self) -> Result<()> {
        lazy::fetch(self.lab, &self.lazy, CRI_NAMESPACE, &self.containers[1].image().reference, &self.image)
    }

    fn on_both<T: Send>(&mut self, work: impl Fn(&mut Container) -> Result<T> + Sync) -> Result<[T; 2]> {
        let [plain, lazy] = &mut self.containers;
        std::thread::scope(|scope| {
            let plain = scope.spawn(|| work(plain));
            let lazy = work(lazy).context("on the d7y node");
            let plain = plain.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok([plain.context("on the overlayfs node")?, lazy?])
        })
    }
}
