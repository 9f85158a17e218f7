//! A registry, a scheduler, a seed peer, nodes with d7y, and a manager where it is wanted.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_peer_client::LocalClient;
use d7y_types::LayerRef;

use super::client::{CRI_NAMESPACE, block_on};
use super::config::{self, Found, PeerRole};
use super::host::{Host, Link};
use super::image::Image;
use super::lab::Lab;
use super::manager::{Manager, Member};
use super::metrics::Samples;
use super::node::{self, Containerd, D7y, Node};
use super::registry::Registry;
use super::service::{Plan, Service};

/// The name and peer id of the seed that every cluster has.
pub const SEED: &str = "seed";

const STATUS: Duration = Duration::from_secs(5);

/// The interval at which a peer is asked whether it has a whole image.
const POLL: Duration = Duration::from_millis(50);

/// How long a peer may take to find its scheduler.
const CONNECTED: Duration = Duration::from_secs(30);

/// More of the daemons' command lines, for tests: `--set KEY=VALUE`; and another containerd.
#[derive(Clone, Debug, Default)]
pub struct Extra {
    pub peer: Vec<String>,
    pub snapshotter: Vec<String>,
    pub containerd: Containerd,
}

impl Extra {
    /// For a node that fetches only what is read.
    pub fn on_demand() -> Self {
        Self { peer: vec!["--set=fetch.background=false".into()], ..Self::default() }
    }
}

/// What all nodes share. `R` is the registry, or `()` if the cluster does not own it.
pub struct Cluster<R = Registry> {
    pub registry: R,
    pub manager: Option<Manager>,
    pub scheduler: Service,
    pub seed: Peer,
    shared: config::Shared,
}

impl Cluster {
    /// Without a manager: the peers' configuration lists scheduler and seed.
    ///
    /// # Errors
    /// One of the daemons does not come up.
    pub fn start(lab: &Lab, seed: Link) -> Result<Self> {
        let registry = Registry::start(lab)?;
        Self::with(lab, registry, None, seed)
    }

    /// As [`Cluster::start`], with the registry at a port of which nobody tells the peers.
    ///
    /// # Errors
    /// One of the daemons does not come up.
    pub fn with_registry_at(lab: &Lab, port: u16) -> Result<Self> {
        Self::with(lab, Registry::start_at(lab, port)?, None, Link(None))
    }

    /// With a manager, through which peers find scheduler and seed.
    ///
    /// # Errors
    /// One of the daemons does not come up.
    pub fn managed(lab: &Lab, seed: Link) -> Result<Self> {
        let registry = Registry::start(lab)?;
        let manager = Manager::start(lab, registry.host())?;
        Self::with(lab, registry, Some(manager), seed)
    }

    fn with(lab: &Lab, registry: Registry, manager: Option<Manager>, seed: Link) -> Result<Self> {
        let host = registry.host().to_owned();
        Self::around(lab, (registry, host), manager, seed)
    }
}

impl<R> Cluster<R> {
    /// Starts a scheduler and a seed for a running registry, which is given with its host.
    ///
    /// # Errors
    /// One of the daemons does not come up.
    pub fn around(lab: &Lab, registry: (R, String), manager: Option<Manager>, seed: Link) -> Result<Self> {
        let (registry, registry_host) = registry;
        let (host, seed) = (lab.host("scheduler", Link(None))?, lab.host(SEED, seed)?);
        let server = SocketAddr::new(host.address.into(), config::SCHEDULER_PORT);
        let found = match &manager {
            Some(manager) => Found::Through { manager: manager.grpc() },
            None => Found::Listed {
                schedulers: vec![server],
                seed: SocketAddr::new(seed.address.into(), config::TRANSFER_PORT),
            },
        };
        let shared = config::Shared { registry: registry_host, found };
        let scheduler = start_scheduler(lab, host, manager.as_ref(), &[])?;
        manager.as_ref().map_or(Ok(()), |manager| manager.wait_for(Member::Scheduler))?;
        let seed = Peer::start(lab, seed, &shared, PeerRole::Seed, &[])?;
        manager.as_ref().map_or(Ok(()), |manager| manager.wait_for(Member::Seed))?;
        Ok(Self { registry, manager, scheduler, seed, shared })
    }

    /// Adds a seed. Without a manager, nodes hear of it from the scheduler alone.
    ///
    /// # Errors
    /// It does not come up.
    pub fn another_seed(&self, lab: &Lab, host: Host) -> Result<Peer> {
        Peer::start(lab, host, &self.shared, PeerRole::Seed, &[])
    }

    /// Adds a node's peer, without a containerd.
    ///
    /// # Errors
    /// It does not come up.
    pub fn peer(&self, lab: &Lab, name: &str, link: Link) -> Result<Peer> {
        Peer::start(lab, self.member(lab, name, link)?, &self.shared, PeerRole::Node, &[])
    }

    /// A node's host, which has joined where there is a manager.
    fn member(&self, lab: &Lab, name: &str, link: Link) -> Result<Host> {
        let host = lab.host(name, link)?;
        self.manager.as_ref().map_or(Ok(()), |manager| manager.admit(lab, &host))?;
        Ok(host)
    }

    /// Adds a node whose containerd uses d7y.
    ///
    /// # Errors
    /// One of its daemons does not come up.
    pub fn node(&self, lab: &Lab, name: &str, link: Link, extra: &Extra) -> Result<D7yNode> {
        D7yNode::start(lab, self.member(lab, name, link)?, &self.shared, extra)
    }
}

/// Starts a scheduler that is named after its host.
///
/// # Errors
/// It does not come up.
pub fn start_scheduler(
    lab: &Lab,
    host: Host,
    manager: Option<&Manager>,
    arguments: &[String],
) -> Result<Service> {
    let at = |port| SocketAddr::new(host.address.into(), port);
    let (server, health) = (at(config::SCHEDULER_PORT), at(config::SCHEDULER_STATUS_PORT));
    let config = config::scheduler(&host.name, server, health, manager.map(Manager::grpc));
    let name = host.name.clone();
    Service::start(
        lab,
        Plan { name, program: "d7y-scheduler", config, arguments: arguments.to_vec(), host, health },
    )
}

/// A node with all that d7y needs.
pub struct D7yNode {
    pub node: Node,
    pub peer: Peer,
    pub snapshotter: Service,
}

/// The setting of a peer for [`D7yNode::pull_whole`].
pub const MIRROR: &str = "mirror.listen=127.0.0.1:4001";

impl D7yNode {
    /// Waits until containerd reaches the snapshotter. After a restart it reconnects with a pause, and fails its calls until then.
    /// The CRI plugin's namespace must have snapshots, because containerd lists an empty one without a call.
    ///
    /// # Errors
    /// The deadline passes, or the snapshotter ends.
    pub fn await_containerd(&self, deadline: Duration) -> Result<()> {
        let list = ["--namespace", CRI_NAMESPACE, "snapshots", "--snapshotter", "d7y", "ls"];
        let is_reached = || self.node.ctr(&list).output().is_ok_and(|output| output.status.success());
        self.snapshotter.daemon.wait_ready(deadline, is_reached).context("containerd did not reconnect")
    }

    /// As [`Node::discard`], with d7y's daemons.
    ///
    /// # Errors
    /// A daemon does not end, or a file cannot be deleted.
    pub fn discard(&self) -> Result<()> {
        self.node.discard(&[&self.snapshotter.daemon, &self.peer.service.daemon])
    }

    pub(super) fn start(lab: &Lab, host: Host, shared: &config::Shared, extra: &Extra) -> Result<Self> {
        let peer = Peer::start(lab, host.clone(), shared, PeerRole::Node, &extra.peer)?;
        let dir = config::Snapshotter { dir: &host.dir, address: host.address };
        let snapshotter = Plan {
            name: format!("{}-snapshotter", host.name),
            program: "d7y-snapshotter",
            config: dir.text(),
            arguments: extra.snapshotter.clone(),
            host: host.clone(),
            health: SocketAddr::new(host.address.into(), config::SNAPSHOTTER_STATUS_PORT),
        };
        let snapshotter = Service::start(lab, snapshotter)?;
        let d7y = D7y { containerd: &extra.containerd, snapshotter: &dir, registry: &shared.registry };
        let node = Node::start(lab, host.clone(), Some(&d7y))?;
        Ok(Self { node, peer, snapshotter })
    }

    /// Has containerd pull an image for its own snapshotter, through the peer's mirror as `d7y mirror config` tells it.
    ///
    /// # Errors
    /// Either command fails.
    pub fn pull_whole(&self, lab: &Lab, reference: &str) -> Result<()> {
        let hosts = self.use_mirror(lab)?;
        let mut pull = self.node.ctr(&["images", "pull", "--hosts-dir", &hosts]);
        super::command::run(pull.args(["--snapshotter", "overlayfs", reference]))
    }

    /// Has `d7y mirror config` write the directory of hosts that leads containerd's clients to the mirror, and gives its path.
    ///
    /// # Errors
    /// The command's.
    pub fn use_mirror(&self, lab: &Lab) -> Result<String> {
        let (etc, mut d7y) =
            (self.node.host.dir.join("etc"), self.node.host.command(lab.places.daemon("d7y")?));
        super::command::run(d7y.args(["mirror", "config", "containerd", "--write", "--etc"]).arg(&etc))?;
        Ok(etc.join("containerd/certs.d").display().to_string())
    }

    /// Has `d7y containerd config` add to containerd's file what the programs that it starts next must know.
    ///
    /// # Errors
    /// The command's.
    pub fn introduce(&self, lab: &Lab) -> Result<()> {
        let Node { host, build, .. } = &self.node;
        let snapshotter = config::Snapshotter { dir: &host.dir, address: host.address };
        node::introduce(lab, build, &snapshotter, &self.node.config_file())
    }
}

/// A peer, seed or node.
pub struct Peer {
    pub host: Host,
    pub service: Service,
    socket: PathBuf,
    store: PathBuf,
}

/// What a peer has received and has, at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Received {
    pub origin_bytes: u64,
    pub seed_bytes: u64,
    pub node_bytes: u64,
}

impl Received {
    pub fn total(self) -> u64 {
        self.origin_bytes + self.seed_bytes + self.node_bytes
    }

    /// What was added since an earlier look.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            origin_bytes: self.origin_bytes.saturating_sub(earlier.origin_bytes),
            seed_bytes: self.seed_bytes.saturating_sub(earlier.seed_bytes),
            node_bytes: self.node_bytes.saturating_sub(earlier.node_bytes),
        }
    }
}

impl Peer {
    pub(super) fn start(
        lab: &Lab,
        host: Host,
        shared: &config::Shared,
        role: PeerRole,
        extra: &[String],
    ) -> Result<Self> {
        let config = config::Peer { name: &host.name, dir: &host.dir, address: host.address, role };
        let (socket, store) = (config.socket(), config.store());
        let plan = Plan {
            name: format!("{}-peer", host.name),
            program: "d7y-peer",
            config: config.text(shared),
            arguments: extra.to_vec(),
            host: host.clone(),
            health: SocketAddr::new(host.address.into(), config::PEER_METRICS_PORT),
        };
        let peer = Self { service: Service::start(lab, plan)?, host, socket, store };
        if let Found::Through { .. } = shared.found {
            peer.wait_connected()?;
        }
        Ok(peer)
    }

    /// Waits for the session with the scheduler.
    ///
    /// # Errors
    /// It does not come about.
    pub fn wait_connected(&self) -> Result<()> {
        let connected = || {
            Samples::of(self.service.address())
                .is_ok_and(|samples| samples.sum("d7y_peer_scheduler_connected", &[]) > 0.0)
        };
        let waited = self.service.daemon.wait_ready(CONNECTED, connected);
        waited.with_context(|| format!("{} has no session with the scheduler", self.host.name))
    }

    /// Whether it holds the snapshotter's FUSE descriptor, so that mounts survive the snapshotter.
    pub fn holds_descriptor(&self) -> bool {
        let samples = Samples::of(self.service.address());
        samples.is_ok_and(|samples| samples.sum("d7y_peer_parked_descriptors", &[]) > 0.0)
    }

    pub fn address(&self) -> IpAddr {
        self.host.address.into()
    }

    /// Its chunks and traces, as `peer/store` describes them.
    pub fn store(&self) -> &std::path::Path {
        &self.store
    }

    /// Where the snapshotter reaches it.
    pub fn socket(&self) -> &std::path::Path {
        &self.socket
    }

    /// # Errors
    /// The peer does not answer.
    pub fn received(&self) -> Result<Received> {
        let samples = Samples::of(self.service.address())?;
        let bytes = |source| samples.sum("d7y_peer_received_bytes_total", &[("source", source)]) as u64;
        Ok(Received { origin_bytes: bytes("origin"), seed_bytes: bytes("seed"), node_bytes: bytes("node") })
    }

    /// The part of an image's uncompressed data that is on this node, from 0 to 1. A layer that the peer does not know
    /// counts with its compressed size.
    ///
    /// # Errors
    /// The peer does not answer.
    pub fn share_present(&self, image: &Image) -> Result<f64> {
        let status = self.status()?;
        let (mut present, mut total) = (0.0, 0.0);
        for (digest, size) in &image.layers {
            let known = |layer: &&d7y_proto::local::LayerStatus| {
                digest.strip_prefix("sha256:") == Some(hex::encode(&layer.digest).as_str())
            };
            let Some(layer) = status.layers.iter().find(known) else {
                total += *size as f64;
                continue;
            };
            let bytes = layer.device_bytes as f64;
            total += bytes;
            present += bytes * f64::from(layer.chunks_present) / f64::from(layer.chunks.max(1));
        }
        Ok(if total > 0.0 { present / total } else { 0.0 })
    }

    /// Waits until the peer has verified every chunk of an image.
    ///
    /// # Errors
    /// It does not answer, or still lacks some after `limit`.
    pub fn wait_complete(&self, image: &Image, limit: Duration) -> Result<()> {
        let deadline = Instant::now() + limit;
        loop {
            let share = self.share_present(image)?;
            if share >= 1.0 {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{} has only {share} of the image after {limit:?}",
                self.host.name
            );
            std::thread::sleep(POLL);
        }
    }

    /// Whether a download of this task is running.
    ///
    /// # Errors
    /// The peer does not answer.
    pub fn is_downloading(&self, task: &str) -> Result<bool> {
        let all = block_on(async { Ok(LocalClient::new(&self.socket).tasks_and_downloads(STATUS).await?) })?;
        Ok(all.downloads.iter().filter_map(|download| download.task.as_ref()).any(|it| it.id == task))
    }

    /// Opens a layer as the snapshotter does.
    ///
    /// # Errors
    /// The peer's.
    pub fn open_layer(&self, layer: &LayerRef, limit: Duration) -> Result<()> {
        block_on(async { Ok(LocalClient::new(&self.socket).open_layer(layer, limit).await.map(drop)?) })
    }

    /// A `d7y` command on the peer's host that uses this peer.
    ///
    /// # Errors
    /// d7y is not built.
    pub fn d7y(&self, lab: &Lab, words: &[&str]) -> Result<Command> {
        let mut d7y = self.host.command(lab.places.daemon("d7y")?);
        d7y.args(words).arg("--peer").arg(self.service.config_file());
        Ok(d7y)
    }

    /// `d7y get` without a fallback to the origin, into the file `to`.
    ///
    /// # Errors
    /// d7y is not built.
    pub fn get(&self, lab: &Lab, url: &str, to: &std::path::Path) -> Result<Command> {
        self.d7y(lab, &["get", url, "--disable-back-to-source", "-o", &to.to_string_lossy()])
    }

    fn status(&self) -> Result<d7y_proto::local::Status> {
        let status = async { Ok(LocalClient::new(&self.socket).status(STATUS).await?) };
        block_on(status).context("the peer does not answer on its local socket")
    }
}
