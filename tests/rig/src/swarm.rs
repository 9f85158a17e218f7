//! A cluster in any of d7y's modes: with one scheduler, with several, or with gossip alone, and in one zone or several.
//!
//! [`Shape`] holds the command-line options that choose the mode. [`Swarm`] starts the daemons that the mode needs.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};

use super::cluster::{D7yNode, Extra, Peer, SEED, start_scheduler};
use super::config::{self, Found, PeerRole};
use super::host::{Host, Link};
use super::lab::Lab;
use super::manager::{Manager, Member};
use super::metrics::Samples;
use super::registry::Registry;
use super::service::Service;
use super::zones::Zones;

/// The time that gossip may take to tell every peer of every other.
const FORMED: Duration = Duration::from_secs(60);

/// The mode of a cluster, and its network.
#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
#[command(next_help_heading = "Cluster")]
pub struct Shape {
    /// Number of zones, with 1.5 ms of round-trip time between them. Nodes are spread evenly, and the seed is in the first
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub zones: u8,
    /// Do not tell peers their zone
    #[arg(long)]
    pub no_labels: bool,
    /// Number of schedulers
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub schedulers: u8,
    /// Run no manager, scheduler or seed. Peers find each other by gossip
    #[arg(long, conflicts_with = "schedulers")]
    pub gossip: bool,
    /// Run no manager, and list the schedulers and the seed in each peer's configuration
    #[arg(long)]
    pub no_manager: bool,
    /// TCP congestion control of the registry and the peers, such as cubic or bbr
    #[arg(long, default_value = "cubic", value_name = "NAME")]
    pub congestion: String,
}

impl Shape {
    /// The same cluster in one zone, with one scheduler and a seed.
    #[must_use]
    pub fn baseline(&self) -> Self {
        let (no_manager, congestion) = (!self.has_manager(), self.congestion.clone());
        Self { zones: 1, no_labels: self.no_labels, schedulers: 1, gossip: false, no_manager, congestion }
    }

    fn has_manager(&self) -> bool {
        !self.gossip && !self.no_manager
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.gossip, self.schedulers) {
            (true, _) => write!(f, "gossip")?,
            (false, 1) => write!(f, "1 scheduler")?,
            (false, count) => write!(f, "{count} schedulers")?,
        }
        match (self.zones, self.no_labels) {
            (1, _) => Ok(()),
            (zones, false) => write!(f, ", {zones} zones"),
            (zones, true) => write!(f, ", {zones} zones without labels"),
        }
    }
}

/// What a swarm starts with.
pub struct Layout<'a> {
    pub shape: &'a Shape,
    /// The link of the seed and of each node.
    pub link: Link,
    /// More of the seed's command line.
    pub seed_arguments: &'a [String],
    /// More of each scheduler's command line.
    pub scheduler_arguments: &'a [String],
    /// Prepares a host for [`Swarm::add_scheduler`]. Without a manager, peers list its address from the start.
    pub has_spare_scheduler: bool,
}

/// The daemons that all nodes share.
pub struct Swarm {
    pub registry: Registry,
    pub manager: Option<Manager>,
    pub schedulers: Vec<Service>,
    pub seed: Option<Peer>,
    pub zones: Zones,
    shape: Shape,
    link: Link,
    shared: config::Shared,
    scheduler_arguments: Vec<String>,
    spare: Option<Host>,
    /// The number of nodes that have ever joined.
    joined: usize,
}

impl Swarm {
    /// # Errors
    /// One of the daemons does not come up.
    pub fn start(lab: &Lab, layout: &Layout<'_>) -> Result<Self> {
        let (shape, registry) = (layout.shape.clone(), Registry::start(lab)?);
        let congestion = &shape.congestion;
        registry
            .machine
            .use_congestion_control(congestion)
            .with_context(|| format!("the kernel has no congestion control named {congestion}"))?;
        let manager = shape.has_manager().then(|| Manager::start(lab, registry.host())).transpose()?;
        let found = Found::Gossip { members: Vec::new() };
        let mut swarm = Self {
            shared: config::Shared { registry: registry.host().to_owned(), found },
            zones: Zones::new(usize::from(shape.zones)),
            link: layout.link,
            registry,
            manager,
            schedulers: Vec::new(),
            seed: None,
            shape,
            scheduler_arguments: layout.scheduler_arguments.to_vec(),
            spare: None,
            joined: 0,
        };
        if !layout.shape.gossip {
            swarm.start_schedulers_and_seed(lab, layout)?;
        }
        Ok(swarm)
    }

    /// Adds a node's peer, without a containerd.
    ///
    /// # Errors
    /// It does not come up.
    pub fn peer(&mut self, lab: &Lab, name: &str) -> Result<Peer> {
        let (host, label) = self.join(lab, name)?;
        Peer::start(lab, host, &self.shared, PeerRole::Node, &label)
    }

    /// Adds a node whose containerd uses d7y.
    ///
    /// # Errors
    /// One of its daemons does not come up.
    pub fn node(&mut self, lab: &Lab, name: &str, mut extra: Extra) -> Result<D7yNode> {
        let (host, label) = self.join(lab, name)?;
        extra.peer.extend(label);
        D7yNode::start(lab, host, &self.shared, &extra)
    }

    /// Waits until each node has a scheduler and, with gossip, knows all nodes.
    ///
    /// # Errors
    /// One of them does not.
    pub fn wait_formed(&self, nodes: &[Peer]) -> Result<()> {
        for Peer { service, .. } in nodes.iter().filter(|_| self.shape.gossip) {
            let knows_all =
                |samples: Samples| samples.sum("d7y_peer_gossip_members", &[]) >= nodes.len() as f64;
            service.daemon.wait_ready(FORMED, || Samples::of(service.address()).is_ok_and(knows_all))?;
        }
        nodes.iter().try_for_each(Peer::wait_connected)
    }

    /// Removes the host of a node whose daemons have ended.
    ///
    /// # Errors
    /// The kernel or the disk refuses.
    pub fn remove(&mut self, host: &Host) -> Result<()> {
        self.zones.forget(host);
        host.remove()
    }

    /// Starts the spare scheduler.
    ///
    /// # Errors
    /// There is none, or it does not come up.
    pub fn add_scheduler(&mut self, lab: &Lab) -> Result<()> {
        let host = self.spare.take().context("the cluster has no spare scheduler")?;
        self.schedulers.push(start_scheduler(lab, host, self.manager.as_ref(), &self.scheduler_arguments)?);
        Ok(())
    }

    fn start_schedulers_and_seed(&mut self, lab: &Lab, layout: &Layout<'_>) -> Result<()> {
        let count = self.shape.schedulers + u8::from(layout.has_spare_scheduler);
        let hosts = (1..=count).map(|number| lab.host(&format!("scheduler{number}"), Link(None)));
        let mut hosts = hosts.collect::<Result<Vec<_>>>()?;
        let (seed, label) = self.host(lab, SEED, 0)?;
        self.shared.found = match &self.manager {
            Some(manager) => Found::Through { manager: manager.grpc() },
            None => Found::Listed {
                schedulers: hosts.iter().map(|host| at(host, config::SCHEDULER_PORT)).collect(),
                seed: at(&seed, config::TRANSFER_PORT),
            },
        };
        self.spare = hosts.pop_if(|_| layout.has_spare_scheduler);
        for host in hosts {
            let scheduler = start_scheduler(lab, host, self.manager.as_ref(), &self.scheduler_arguments)?;
            self.schedulers.push(scheduler);
        }
        let count = self.schedulers.len();
        self.manager.as_ref().map_or(Ok(()), |manager| manager.wait_for_all(Member::Scheduler, count))?;
        let arguments = [&label, layout.seed_arguments].concat();
        self.seed = Some(Peer::start(lab, seed, &self.shared, PeerRole::Seed, &arguments)?);
        self.manager.as_ref().map_or(Ok(()), |manager| manager.wait_for(Member::Seed))
    }

    /// Makes a node's host in the next zone. With gossip, the first node is the one address that all peers know.
    fn join(&mut self, lab: &Lab, name: &str) -> Result<(Host, Vec<String>)> {
        let (host, label) = self.host(lab, name, self.joined % usize::from(self.shape.zones))?;
        self.joined += 1;
        self.manager.as_ref().map_or(Ok(()), |manager| manager.admit(lab, &host))?;
        if let Found::Gossip { members } = &mut self.shared.found
            && members.is_empty()
        {
            members.push(at(&host, config::GOSSIP_PORT));
        }
        Ok((host, label))
    }

    /// Returns a new host, and the arguments that tell its peer the zone.
    fn host(&mut self, lab: &Lab, name: &str, zone: usize) -> Result<(Host, Vec<String>)> {
        let host = lab.host(name, self.link)?;
        host.use_congestion_control(&self.shape.congestion)?;
        self.zones.place(&host, zone)?;
        let is_labelled = self.shape.zones > 1 && !self.shape.no_labels;
        let label = is_labelled.then(|| format!("--set=topology.zone=zone{}", zone + 1));
        Ok((host, label.into_iter().collect()))
    }
}

fn at(host: &Host, port: u16) -> SocketAddr {
    SocketAddr::new(host.address.into(), port)
}
