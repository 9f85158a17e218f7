//! The seed and the nodes of one lab of `bench compare`: their disks, their daemons' limits, and the measurement of one row.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use d7y_rig::cluster::{Cluster, Peer, SEED};
use d7y_rig::group::{Group, Share};
use d7y_rig::host::{Host, Link};
use d7y_rig::slow_disk::{DiskLimits, SlowDisk};
use d7y_rig::usage::{Meter, Usage};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

use crate::bench::cloud::site::Site;
use crate::bench::cloud::{CPU_BUSY, SECONDS};
use crate::bench::dragonfly::{Dfdaemon, Dragonfly, PIECE_PORT, Settings};
use crate::bench::figures::Figure;

pub const ORIGIN: &str = "origin MB";
const REQUESTS: &str = "requests";
/// The CPU time of a host's daemons until the work has ended. The application is not counted.
const CPU: [&str; 3] = ["origin CPU s", "seed CPU s", "node CPU s"];
/// The same afterwards, for the background transfers.
const LATER_CPU: [&str; 2] = ["later seed CPU s", "later node CPU s"];
const MEMORY: &str = "node memory MB";
const DISK: &str = "node disk MB";
/// The prefix of the nodes' names.
pub const NODE: &str = "node";

/// The bytes and operations per second of AWS's gp3. Operations are not slowed, because small content needs as much metadata as large.
const DISK_RATE: u64 = 125_000_000;
const DISK_OPERATIONS: u32 = 3000;
const HOST_MEMORY: u64 = 32 << 30;
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// Transfers have ended when the hosts receive less than `IDLE_BYTES` each in this time. It exceeds d7y's pause before a background download.
const IDLE: Duration = Duration::from_secs(5);
const IDLE_BYTES: u64 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// The cores of the nodes, and those of all other hosts. By default both have all.
#[derive(Default)]
pub struct Cores {
    pub servers: Vec<usize>,
    nodes: Vec<usize>,
}

impl Cores {
    /// Gives each side half of the cores that this process may use.
    pub fn split() -> Result<Self> {
        let allowed = sched_getaffinity(Pid::this())?;
        let mut servers: Vec<_> =
            (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true)).collect();
        ensure!(servers.len() > 1, "--split-cores needs at least two cores");
        Ok(Self { nodes: servers.split_off(servers.len() / 2), servers })
    }
}

pub struct Fleet<'a> {
    pub site: &'a Site<'a>,
    pub slowdown: u32,
    cores: &'a Cores,
    /// By the name of their host. They have their limits only while the nodes are timed.
    disks: Mutex<BTreeMap<String, Arc<SlowDisk>>>,
    limits: DiskLimits,
    memory_bytes: u64,
}

impl<'a> Fleet<'a> {
    pub fn new(site: &'a Site<'a>, slowdown: u32, cores: &'a Cores) -> Result<Self> {
        let memory_bytes = HOST_MEMORY / u64::from(slowdown);
        let limits = DiskLimits {
            bytes_per_second: DISK_RATE / u64::from(slowdown),
            operations_per_second: DISK_OPERATIONS,
            dirty_bytes: memory_bytes / 5,
        };
        let fleet = Self { site, slowdown, cores, disks: Mutex::default(), limits, memory_bytes };
        fleet.mount(SEED).map(|()| fleet)
    }

    /// As [`Site::nodes`], and each node has a disk and the nodes' cores.
    pub fn nodes<N>(&self, prefix: &str, start: impl Fn(&str, Link) -> Result<N>) -> Result<Vec<N>> {
        self.site.lab.pin_new_hosts(&self.cores.nodes)?;
        let nodes = self.site.nodes(prefix, |name, link| self.mount(name).and_then(|()| start(name, link)));
        self.site.lab.pin_new_hosts(&self.cores.servers).and(nodes)
    }

    /// Starts d7y's scheduler, and its seed with these arguments.
    pub fn d7y(&self, arguments: &[String]) -> Result<Cluster<()>> {
        let mut cluster = self.site.cluster()?;
        cluster.seed.service.restart_with(self.site.lab, arguments)?;
        self.confine(&mut cluster.seed).map(|()| cluster)
    }

    /// Restarts a peer of d7y with a host's memory as its limit, because its buffers would otherwise follow this machine's.
    pub fn confine(&self, peer: &mut Peer) -> Result<()> {
        let group = Group::new(self.site.lab, &peer.host.name, Share::MemoryBytes(self.memory_bytes))?;
        peer.service.confine(self.site.lab, group)?;
        self.site.limit(peer)
    }

    /// Starts Dragonfly's scheduler and seed.
    pub fn dragonfly(&self, prefetch: bool) -> Result<(Dragonfly, Dfdaemon)> {
        let (site, lab) = (self.site, self.site.lab);
        let programs = lab.places.tools.join("dragonfly/bin");
        ensure!(programs.join("dfdaemon").exists(), "Dragonfly is not built; run cargo xtask bench compare");
        let settings =
            Settings { programs, registry: site.origin(), shared_urls: "blobs/sha256.*", prefetch };
        let (cluster, seed) = Dragonfly::start(lab, settings, lab.host(SEED, site.link())?)?;
        site.limit_flows(&seed.host, &seed.daemon, PIECE_PORT)?;
        cluster.wait_for_seed();
        Ok((cluster, seed))
    }

    pub fn dfdaemon(&self, cluster: &Dragonfly, name: &str, link: Link) -> Result<Dfdaemon> {
        let node = cluster.node(self.site.lab, self.site.lab.host(name, link)?)?;
        self.site.limit_flows(&node.host, &node.daemon, PIECE_PORT).map(|()| node)
    }

    /// Times `work` on all nodes at once, and returns its results too. `work` gets the node's index in `hosts`.
    /// Bytes, requests and memory also include the background transfers that follow, for which the disks have no limits.
    pub fn measure<T: Send>(
        &self,
        hosts: &[Host],
        seed: Option<&Host>,
        work: impl Fn(usize) -> Result<T> + Sync,
    ) -> Result<(Vec<Figure>, Vec<T>)> {
        let (site, mut results) = (self.site, Vec::new());
        let disks = self.disks.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let limit_disks = |limits| disks.values().try_for_each(|disk| disk.limit(limits));
        let used_bytes = || hosts.iter().map(|host| disks[&host.name].used_bytes()).sum::<Result<u64>>();
        let seed = Vec::from_iter(seed.cloned());
        nix::unistd::sync();
        hosts.iter().chain(&seed).try_for_each(|host| disks[&host.name].load())?;
        let (sent, requests, used) = (site.origin_bytes()?, site.requests()?, used_bytes()?);
        let sides = [std::slice::from_ref(&site.origin), &seed, hosts];
        limit_disks(Some(self.limits))?;
        let keep = |result| {
            results.push(result);
            Ok(())
        };
        let indexes = Vec::from_iter(0..hosts.len());
        let timed = metered(sides, || site.measure(&indexes, 1, |at| work(*at), keep));
        limit_disks(None)?;
        let (mut figures, during) = timed?;
        // Copies between a node's layers show only in its disk space.
        let received = || hosts.iter().chain(&seed).map(Host::received_bytes);
        let bytes = || received().chain([used_bytes()]).sum();
        let ((), later) = metered(sides, || wait_unchanged(hosts.len() + seed.len(), bytes))?;
        figures.retain(|(title, _)| [SECONDS, CPU_BUSY].contains(title));
        figures.extend([
            (ORIGIN, (site.origin_bytes()? - sent) as f64 / 1e6),
            (REQUESTS, (site.requests()? - requests) as f64),
        ]);
        figures.extend(CPU.into_iter().zip(during.map(|side| side.cpu_seconds)));
        let ([.., node], [_, later_seed, later_node]) = (during, later);
        figures.extend(LATER_CPU.into_iter().zip([later_seed.cpu_seconds, later_node.cpu_seconds]));
        figures.extend([
            (MEMORY, node.peak_memory_bytes.max(later_node.peak_memory_bytes) as f64 / 1e6),
            (DISK, used_bytes()?.saturating_sub(used) as f64 / 1e6 / hosts.len() as f64),
        ]);
        Ok((figures, results))
    }

    fn mount(&self, host: &str) -> Result<()> {
        let disk = Arc::new(SlowDisk::mount(self.site.lab, host, "")?);
        self.disks.lock().unwrap_or_else(PoisonError::into_inner).insert(host.to_owned(), disk);
        Ok(())
    }
}

/// Waits until the hosts receive nothing but heartbeats.
pub fn wait_idle(hosts: &[Host]) -> Result<()> {
    wait_unchanged(hosts.len(), || hosts.iter().map(Host::received_bytes).sum())
}

fn wait_unchanged(hosts: usize, bytes: impl Fn() -> Result<u64>) -> Result<()> {
    let (began, mut quiet) = (Instant::now(), (Instant::now(), bytes()?));
    while quiet.0.elapsed() < IDLE {
        ensure!(began.elapsed() < TIMEOUT, "the transfers have not ended after {TIMEOUT:?}");
        std::thread::sleep(SAMPLE_EVERY);
        let now = bytes()?;
        if now.abs_diff(quiet.1) > IDLE_BYTES * hosts as u64 {
            quiet = (Instant::now(), now);
        }
    }
    Ok(())
}

/// Returns what a host of each side has used during the work.
fn metered<T>(sides: [&[Host]; 3], work: impl FnOnce() -> Result<T>) -> Result<(T, [Usage; 3])> {
    let [origin, seed, nodes] = sides.map(Meter::start);
    let (mut meters, (working, ended)) = ([origin?, seed?, nodes?], channel::<()>());
    std::thread::scope(|scope| {
        let sampler = scope.spawn(move || {
            // Only nodes have processes that end during the work.
            while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(SAMPLE_EVERY) {
                let [.., nodes] = &mut meters;
                nodes.sample()?;
            }
            meters.iter_mut().try_for_each(Meter::sample)?;
            anyhow::Ok(meters.map(|meter| meter.per_host()))
        });
        let result = work();
        drop(working);
        Ok((result?, sampler.join().expect("sampling does not panic")?))
    })
}
