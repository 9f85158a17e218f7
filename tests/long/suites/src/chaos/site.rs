//! The cluster whose members fall ill, and how each of them does.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;

use super::Plan;
use super::fault::{Fault, corrupt};
use d7y_rig::clock::Clock;
use d7y_rig::cluster::{self, Cluster, D7yNode, Extra, Peer};
use d7y_rig::daemon::Daemon;
use d7y_rig::dice::Dice;
use d7y_rig::group::{Group, Share};
use d7y_rig::host::{Host, Link, Plug};
use d7y_rig::lab::Lab;
use d7y_rig::lie::Lie;
use d7y_rig::manager::Manager;
use d7y_rig::slow_disk::{DiskLimits, SlowDisk};

/// Each node's link in Mbit/s: reads of missing data are under way at any time.
const NODE: Link = Link(Some(200));
const SEED: Link = Link(Some(1000));
/// Of a machine that drips.
const DRIP: Link = Link(Some(1));
/// The memory of a peer with a slow disk.
const MEMORY_BYTES: u64 = 256 << 20;
/// Half of an image that is walked through, so that writers have to wait for the disk.
const DIRTY_BYTES: u64 = 8 << 20;
const NODES: [&str; 2] = ["node1", "node2"];
/// Of a clock that jumps, ahead or back.
const JUMPS: [&str; 2] = ["+10y", "-10y"];

/// What something can befall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Process {
    /// Befalls nobody: what the same measurement shows without a fault
    Nothing,
    Snapshotter,
    Peer,
    Seed,
    Scheduler,
    Manager,
    Containerd,
    Registry,
}

impl Process {
    pub const ALL: [Self; 8] = [
        Self::Nothing,
        Self::Snapshotter,
        Self::Peer,
        Self::Seed,
        Self::Scheduler,
        Self::Manager,
        Self::Containerd,
        Self::Registry,
    ];

    /// The process of the cluster, or of this node.
    pub fn daemon<'a>(self, cluster: &'a Cluster, node: &'a D7yNode) -> Option<&'a Daemon> {
        Some(match self {
            Self::Nothing => return None,
            Self::Snapshotter => &node.snapshotter.daemon,
            Self::Peer => &node.peer.service.daemon,
            Self::Seed => &cluster.seed.service.daemon,
            Self::Scheduler => &cluster.scheduler.daemon,
            Self::Manager => &cluster.manager.as_ref()?.service.daemon,
            Self::Containerd => &node.node.containerd,
            Self::Registry => &cluster.registry.daemon,
        })
    }

    /// Starts it again after it has ended.
    ///
    /// # Errors
    /// It does not come up.
    pub fn restart(self, lab: &Lab, cluster: &mut Cluster, node: &mut D7yNode) -> Result<()> {
        let restarted = match self {
            Self::Nothing => Ok(()),
            Self::Snapshotter => node.snapshotter.restart(lab),
            Self::Peer => node.peer.service.restart(lab),
            Self::Seed => cluster.seed.service.restart(lab),
            Self::Scheduler => cluster.scheduler.restart(lab),
            Self::Manager => {
                cluster.manager.as_mut().context("the cluster has no manager")?.service.restart(lab)
            }
            Self::Containerd => node.node.restart(lab),
            Self::Registry => cluster.registry.restart(lab),
        };
        restarted.with_context(|| format!("failed to restart {self}"))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Nothing => "(nothing)",
            Self::Snapshotter => "d7y-snapshotter",
            Self::Peer => "d7y-peer, node",
            Self::Seed => "d7y-peer, seed",
            Self::Scheduler => "d7y-scheduler",
            Self::Manager => "d7y-manager",
            Self::Containerd => "containerd",
            Self::Registry => "registry",
        })
    }
}

/// A process of a certain node, or of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Victim {
    pub process: Process,
    node: usize,
}

impl Victim {
    /// Of a process that every node has, a random node's.
    pub fn choose(process: Process, dice: &mut Dice) -> Self {
        Self { process, node: dice.below(2) as usize }
    }
}

/// Everything that runs.
pub struct Site {
    pub cluster: Cluster,
    pub nodes: [D7yNode; 2],
    /// The one that is being told.
    lie: Option<Lie>,
    /// The slow disks of the nodes and then of the seed, or none.
    disks: Vec<SlowDisk>,
}

impl Site {
    /// # Errors
    /// One of the daemons does not come up.
    pub fn set(lab: &Lab, plan: &Plan) -> Result<Self> {
        let hosts = [(NODES[0], NODE), (NODES[1], NODE), (cluster::SEED, SEED)];
        let slow = hosts.into_iter().filter(|_| plan.has_slow_disks);
        let disks = slow.map(|(host, link)| slow_store(lab, host, link)).collect::<Result<_>>()?;
        let sizes = plan.sizes;
        let mut cluster = Cluster::managed(lab, SEED)?;
        let seed_limit = format!("--set=store.limit={}MiB", sizes.seed_limit_mib());
        cluster.seed.service.restart_with(lab, &[seed_limit, cluster.registry.index_setting()])?;
        let set = |option: &str| ["--set".to_owned(), option.to_owned()];
        let limit = format!("store.limit={}MiB", sizes.node_limit_mib());
        // Nothing comes to a node but what a container reads: something is missing at any time.
        let extra = Extra {
            peer: [set(&limit), set("fetch.background=false")].concat(),
            snapshotter: set("trace.window=0s").to_vec(),
            ..Extra::default()
        };
        let node = |name| cluster.node(lab, name, NODE, &extra);
        let mut nodes = [node(NODES[0])?, node(NODES[1])?];
        let peers = nodes.iter_mut().map(|node| &mut node.peer).chain([&mut cluster.seed]);
        for peer in peers.filter(|_| plan.has_slow_disks) {
            peer.service.confine(lab, Group::new(lab, &peer.host.name, Share::MemoryBytes(MEMORY_BYTES))?)?;
            peer.wait_connected()?;
        }
        Ok(Self { cluster, nodes, lie: None, disks })
    }

    /// Starts each of d7y's daemons again with a wall clock of its own. Not in every run: each look at it reads a file.
    ///
    /// # Errors
    /// One of them does not come up.
    pub fn give_own_clocks(&mut self, lab: &Lab) -> Result<()> {
        let Cluster { manager, scheduler, seed, .. } = &mut self.cluster;
        let shared =
            manager.iter_mut().map(|manager| &mut manager.service).chain([scheduler, &mut seed.service]);
        let of_nodes = self.nodes.iter_mut().flat_map(|node| [&mut node.peer.service, &mut node.snapshotter]);
        shared.chain(of_nodes).try_for_each(|service| service.give_own_clock(lab))?;
        self.nodes.iter().map(|node| &node.peer).chain([&*seed]).try_for_each(Peer::wait_connected)
    }

    pub fn manager(&self) -> Result<&Manager> {
        self.cluster.manager.as_ref().context("the cluster has a manager")
    }

    /// Has something befall a process, until [`Site::repair`].
    ///
    /// # Errors
    /// It cannot, or the process had ended before.
    pub fn strike(&mut self, fault: Fault, victim: Victim, dice: &mut Dice) -> Result<()> {
        let Some(daemon) = self.daemon(victim) else { return Ok(()) };
        if let Some(status) = daemon.ended() {
            bail!("{} has ended by itself with {status}:\n{}", daemon.name(), daemon.log_tail());
        }
        match fault {
            Fault::Kill => daemon.kill().map(drop),
            Fault::Stop => daemon.signal(Signal::SIGSTOP),
            Fault::Drip => self.host(victim)?.limit(DRIP),
            Fault::Partition => self.host(victim)?.set_plug(Plug::Out),
            Fault::Corrupt => {
                corrupt(self.peer(victim).store(), dice).context("cannot change what a store holds")
            }
            Fault::Lie => Lie::begin(self.peer(victim).store()).map(|lie| self.lie = Some(lie)),
            Fault::Clock => self.clock(victim)?.set(JUMPS[dice.below(2) as usize]),
            Fault::Full => self.disk(victim)?.fill_to(100),
        }
    }

    /// Ends it, and waits until a process that was killed is ready.
    ///
    /// # Errors
    /// It does not come up.
    pub fn repair(&mut self, lab: &Lab, fault: Fault, victim: Victim) -> Result<()> {
        match fault {
            Fault::Kill => victim.process.restart(lab, &mut self.cluster, &mut self.nodes[victim.node]),
            Fault::Stop => self.daemon(victim).map_or(Ok(()), |daemon| daemon.signal(Signal::SIGCONT)),
            Fault::Drip => self.host(victim).and_then(|host| host.limit(host.link)),
            Fault::Partition => self.host(victim)?.set_plug(Plug::In),
            // What lies on the disk stays as it is: who finds it mends it.
            Fault::Corrupt => Ok(()),
            Fault::Lie => self.lie.take().map_or(Ok(()), Lie::end),
            Fault::Clock => self.clock(victim)?.set("+0y"),
            Fault::Full => self.disk(victim)?.fill_to(0),
        }
    }

    fn disk(&self, victim: Victim) -> Result<&SlowDisk> {
        let number = if victim.process == Process::Seed { NODES.len() } else { victim.node };
        self.disks.get(number).context("a full disk needs --slow-disks")
    }

    fn clock(&self, victim: Victim) -> Result<&Clock> {
        let service = match victim.process {
            Process::Snapshotter => &self.nodes[victim.node].snapshotter,
            Process::Peer | Process::Seed => &self.peer(victim).service,
            Process::Scheduler => &self.cluster.scheduler,
            Process::Manager => &self.manager()?.service,
            other => bail!("{other} goes by the machine's clock"),
        };
        service.clock().context("it was not given a clock of its own")
    }

    fn host(&self, victim: Victim) -> Result<&Host> {
        Ok(match victim.process {
            Process::Scheduler => self.cluster.scheduler.host(),
            Process::Manager => self.manager()?.service.host(),
            Process::Registry => &self.cluster.registry.machine,
            _ => &self.peer(victim).host,
        })
    }

    fn peer(&self, victim: Victim) -> &Peer {
        match victim.process {
            Process::Seed => &self.cluster.seed,
            _ => &self.nodes[victim.node].peer,
        }
    }

    fn daemon(&self, victim: Victim) -> Option<&Daemon> {
        victim.process.daemon(&self.cluster, &self.nodes[victim.node])
    }

    /// Waits until each node's peer holds the FUSE descriptor, as systemd does where it runs: without either, peer and
    /// snapshotter may not die one after the other.
    ///
    /// # Errors
    /// Not before `deadline`.
    pub fn wait_parked(&self, deadline: Instant) -> Result<()> {
        while !self.nodes.iter().all(|node| node.peer.holds_descriptor()) {
            if Instant::now() >= deadline {
                bail!("a peer does not hold the FUSE descriptor");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

/// Only the store is on the disk, because containerd itself starts no container on a full one.
fn slow_store(lab: &Lab, host: &str, link: Link) -> Result<SlowDisk> {
    let disk = SlowDisk::mount(lab, host, "peer")?;
    let limits = link.0.map(|mbit| DiskLimits {
        bytes_per_second: u64::from(mbit) * 1_000_000 / 8 / 10,
        operations_per_second: 3000,
        dirty_bytes: DIRTY_BYTES,
    });
    disk.limit(limits).map(|()| disk)
}
