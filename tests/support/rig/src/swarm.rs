//! A cluster in any of d7y's modes: with one scheduler, with several, or with gossip alone, and in one zone or several.
//!
//! [`Shape`] holds the command-line options that choose the mode. [`Swarm`] starts the daemons that the mode needs.

use std::fmt;
use std::net::SocketAddr;

use anyhow::{Context, Result};

use super::cluster::{D7yNode, Extra, Peer, SEED, start_scheduler};
use super::config::{self, Found, PeerRole};
use super::host::{Host, Link};
use super::lab::Lab;
use super::manager::{Manager, Member};
use super::registry::Registry;
use super::service::Service;
use super::zones::Zones;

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
}

/// The daemons that all nodes share.
pub struct Swarm {
    pub registry: Registry,
    pub manager: Option<Manager>,
    pub schedulers: Vec<Service>,
    pub seed: Option<Peer>,
    zones: Zones,
    shape: Shape,
    link: Link,
    shared: config::Shared,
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
            joined: 0,
        };
        if !layout.shape.gossip {
            swarm.start_schedulers_and_seed(lab, layout)?;
        }
        Ok(swarm)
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

    /// Removes the host of a node whose daemons have ended.
    ///
    /// # Errors
    /// The kernel or the disk refuses.
    pub fn remove(&mut self, host: &Host) -> Result<()> {
        self.zones.forget(host);
        host.remove()
    }

    fn start_schedulers_and_seed(&mut self, lab: &Lab, layout: &Layout<'_>) -> Result<()> {
        let hosts =
            (1..=self.shape.schedulers).map(|number| lab.host(&format!("scheduler{number}"), Link(None)));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        let (seed, label) = self.host(lab, SEED, 0)?;
        self.shared.found = match &self.manager {
            Some(manager) => Found::Through { manager: manager.grpc() },
            None => Found::Listed {
                schedulers: hosts.iter().map(|host| at(host, config::SCHEDULER_PORT)).collect(),
                seed: at(&seed, config::TRANSFER_PORT),
            },
        };
        for host in hosts {
            let scheduler = start_scheduler(lab, host, self.manager.as_ref(), layout.scheduler_arguments)?;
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
