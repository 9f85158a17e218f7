use std::time::Duration;

use crate::disk::Disk;
use crate::incident::Incident;
use crate::sites::Sites;

#[derive(Debug, Clone)]
pub struct Settings {
    pub nodes: usize,
    pub seeds: usize,
    pub schedulers: usize,
    /// The schedulers run on the last nodes, and die with them.
    pub schedulers_on_peers: bool,
    pub sites: Sites,
    /// Followers of a download get its pieces while the origin is still being read.
    pub streams_ahead: bool,
    pub spread: Spread,
    /// The seeds have the task from the beginning; otherwise nobody has it.
    pub is_seeded: bool,
    /// Pieces that a container on each node reads, one after the other, before the node wants all.
    pub reads: u32,
    pub reading: Reading,
    pub pieces: u32,
    pub piece_bytes: u32,
    /// Bytes per second, in each direction.
    pub node_rate: f64,
    pub seed_rate: f64,
    /// Without a disk, storage takes no time. A seed that has the task from the beginning has none of it in memory.
    pub node_disk: Option<Disk>,
    pub seed_disk: Option<Disk>,
    /// The link's rate and the disk of `node-1`, if they differ from those of the other nodes.
    pub slow_link: Option<f64>,
    pub slow_disk: Option<Disk>,
    /// Bytes per second that one peer gets from the origin over all its connections.
    pub origin_rate: f64,
    /// Bytes per second of one connection to the origin, and of one between peers. They may be infinite.
    pub origin_connection_rate: f64,
    pub flow_rate: f64,
    /// The origin's time before the first byte of each response.
    pub origin_delay: Duration,
    /// The share of a first read that waits in unfinished ranges. The pieces in order come that much slower, and the last ones at once.
    pub origin_trail: f64,
    /// A peer announces together the pieces that have come in this time. Daemons announce each at once, which takes longer to simulate.
    pub haves_every: Duration,
    /// `fetch.originFallbackAfter`.
    pub timeout: Duration,
    /// The time that a node's client waits for a sign that the task comes, as the snapshotter does. Without it, it waits like a preheat.
    pub client_waits: Option<Duration>,
    pub incidents: Vec<Incident>,
}

/// The way in which a new file reaches the nodes while the origin is read. Daemons use only the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    Line,
    /// All peers have the table from the beginning, and the first seed announces each piece as it arrives.
    Swarm,
}

/// The way in which a node's first reads go through the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// Here and there.
    Container,
    /// From the first piece on; it goes on to the last if there are as many reads.
    Download,
}

impl Settings {
    /// 100 MiB in pieces of 128 KiB that one seed has; everybody has 1 Gbit/s.
    pub fn gigabit(nodes: usize) -> Self {
        const GIGABIT: f64 = 125e6;
        Self {
            nodes,
            seeds: 1,
            schedulers: 1,
            schedulers_on_peers: false,
            sites: Sites::FLAT,
            streams_ahead: false,
            spread: Spread::Line,
            is_seeded: true,
            reads: 0,
            reading: Reading::Container,
            pieces: 800,
            piece_bytes: 128 << 10,
            node_rate: GIGABIT,
            seed_rate: GIGABIT,
            node_disk: None,
            seed_disk: None,
            slow_link: None,
            slow_disk: None,
            origin_rate: GIGABIT,
            origin_connection_rate: f64::INFINITY,
            flow_rate: f64::INFINITY,
            origin_delay: Duration::ZERO,
            origin_trail: 0.0,
            haves_every: Duration::from_millis(5),
            timeout: Duration::from_secs(10),
            client_waits: None,
            incidents: Vec::new(),
        }
    }

    /// 1 GiB in pieces of 1 MiB that one seed has, on the network of `cargo xtask bench cloud`: a cloud's rates divided by twenty.
    pub fn cloud(nodes: usize) -> Self {
        const LINK: f64 = 156.25e6;
        Self {
            pieces: 1024,
            piece_bytes: 1 << 20,
            node_rate: LINK,
            seed_rate: LINK,
            origin_rate: LINK,
            origin_connection_rate: 4.5e6,
            flow_rate: 30e6,
            origin_delay: Duration::from_millis(30),
            ..Self::gigabit(nodes)
        }
    }

    /// The link's rate of the peer with this number. Seeds come first.
    pub(crate) fn rate_of(&self, peer: usize) -> f64 {
        match peer.checked_sub(self.seeds) {
            None => self.seed_rate,
            Some(1) => self.slow_link.unwrap_or(self.node_rate),
            Some(_) => self.node_rate,
        }
    }

    pub(crate) fn disk_of(&self, peer: usize) -> Option<Disk> {
        match peer.checked_sub(self.seeds) {
            None => self.seed_disk,
            Some(1) => self.slow_disk.or(self.node_disk),
            Some(_) => self.node_disk,
        }
    }

    pub(crate) fn lines_up(&self) -> bool {
        self.streams_ahead && self.reading != Reading::Container
    }

    pub(crate) fn task_bytes(&self) -> u64 {
        u64::from(self.pieces) * u64::from(self.piece_bytes)
    }

    /// The fluid limit (Kumar and Ross: Peer-assisted file distribution, 2006): the seeds send each byte once, each node receives
    /// all, and all that is received is sent by somebody.
    pub(crate) fn bound(&self) -> Duration {
        let (bytes, nodes) = (self.task_bytes() as f64, self.nodes as f64);
        let seeds = if self.seeds == 0 { self.node_rate } else { self.seed_rate * self.seeds as f64 };
        let by_all = nodes * bytes / (seeds + nodes * self.node_rate);
        Duration::from_secs_f64((bytes / seeds).max(bytes / self.node_rate).max(by_all))
    }
}

/// What a run came to.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    /// Until the last living node had all, and half of them.
    pub makespan: Duration,
    pub median: Duration,
    /// Until the last peer had the table, and the fewest pieces that a node had by then.
    pub table_after: Duration,
    pub least_staged: Option<u32>,
    /// What the links allow at best.
    pub bound: Duration,
    /// The nodes whose client got a failure, and the time of the last one.
    pub failed: usize,
    pub last_failure: Option<Duration>,
    /// Those that reached the origin, whatever it answered.
    pub origin_requests: usize,
    pub origin_bytes: u64,
    /// Of the process that has read the most of it.
    pub most_origin_bytes: u64,
    pub seed_bytes: u64,
    /// The most that one peer has had at a time.
    pub most_origin_connections: usize,
    /// The most that one seed has had at a time for sending pieces. Peers that only wait for its table are not counted.
    pub most_seed_connections: usize,
    /// Of pieces that one peer has received from another.
    pub cross_zone_bytes: u64,
    pub cross_rack_bytes: u64,
    /// The zones that the task's scheduler knows at the end.
    pub zones: usize,
    /// The most round trips that one peer was asked to measure.
    pub most_probes: usize,
    pub task_bytes: u64,
    /// The longest time in which nothing came to any node that lacked something, and nothing befell anybody.
    pub standstill: Duration,
    /// Pieces that waited at one parent for one child, at most.
    pub most_queued: usize,
    /// Of any container.
    pub longest_read: Duration,
    /// Of pieces that came to a peer that had them.
    pub twice_bytes: u64,
    /// Those that have begun.
    pub quarantines: usize,
    pub events: u64,
    /// Of all events with their times.
    pub trace: u64,
}

impl Report {
    /// How far from the best that the links allow.
    pub fn ratio(&self) -> f64 {
        self.makespan.as_secs_f64() / self.bound.as_secs_f64()
    }
}
