//! The cluster's events, in order of time.

mod actions;
mod container;
mod disks;
mod exchange;
mod following;
mod incidents;
mod line;
mod orders;
mod origin;
mod schedulers;
mod session;
mod widths;

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use d7y_peer_core::{Bits, Policy};
use d7y_scheduler_core::{self as core, PeerInfo, TICK, UPHELD_FOR};
use d7y_types::rendezvous::mix;
use d7y_types::{Moment, PeerId, Role, Sha256Digest};

use crate::agenda::Agenda;
use crate::incident::{Condition, What};
use crate::network::{Network, Part};
use crate::peer::Peer;
use crate::settings::{Report, Settings, Spread};
use crate::sites::Labels;
use crate::task::{Load, Task};
use origin::Origin;
use schedulers::Instance;

/// One way between two hosts.
const LATENCY: Duration = Duration::from_micros(250);
/// Bytes per second of a peer that drips.
const DRIP: f64 = 10_000.0;
const TASK: Sha256Digest = Sha256Digest([7; 32]);
/// Peers without labels are connected for this long before the rollout begins.
const WARM_UP: Duration = Duration::from_secs(5);
/// A run that takes longer has come to a stand.
const LONGEST: Duration = Duration::from_secs(3600);

#[derive(Debug)]
enum Happening {
    Tick,
    /// The warm-up is over.
    Begin,
    Incident(usize),
    /// This scheduler is ready.
    Joined(usize),
    Part(Part),
    /// Something comes to a peer, if it still is in this life.
    To(usize, u32, Task),
    /// The scheduler misses the heartbeats of a peer that has been so since then.
    Silence(usize, Moment),
}

/// A hash of all events. It is cheaper than the standard hasher.
#[derive(Debug, Default)]
struct Trace(u64);

impl Hasher for Trace {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = mix(self.0 ^ value);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

struct Swarm {
    settings: Settings,
    now: Moment,
    agenda: Agenda<Happening>,
    /// The start of the rollout. Incidents and the report count from it.
    begins: Moment,
    schedulers: Vec<Instance>,
    origin: Origin,
    peers: Vec<Peer>,
    numbers: HashMap<PeerId, usize>,
    /// Peers that are at work and do not have all.
    unfinished: usize,
    incidents_left: usize,
    network: Network<Load>,
    /// The counts so far.
    tally: Report,
    last_progress: Moment,
    trace: Trace,
}

/// Distributes one task to all nodes.
///
/// # Panics
/// When a node neither gets all nor fails, or a core does what it never may: asks a parent for what that never had, lets a reader read a hole,
/// quarantines a peer that has never lied.
pub fn run(settings: &Settings) -> Report {
    let mut swarm = Swarm::new(settings.clone());
    while swarm.unfinished + swarm.incidents_left > 0 {
        assert!(swarm.now.since_start() < LONGEST, "the swarm has come to a stand");
        swarm.step();
    }
    // Claims that were denied are judged only now.
    swarm.now += UPHELD_FOR;
    swarm.tell_schedulers(&core::Event::Tick);
    swarm.report()
}

/// The time until the container on the last node has had all of its [`Settings::reads`]. The rest of the task is not waited for.
///
/// # Panics
/// As [`run`].
pub fn time_to_start(settings: &Settings) -> Duration {
    let mut swarm = Swarm::new(settings.clone());
    for number in 0..swarm.peers.len() {
        while swarm.peers[number].reads_left > 0 {
            assert!(swarm.now.since_start() < LONGEST, "a container never starts");
            swarm.step();
        }
    }
    swarm.now.since(swarm.begins)
}

impl Swarm {
    fn new(settings: Settings) -> Self {
        let measures = matches!(settings.sites.labels, Labels::None | Labels::Half);
        let scheduler = |number: usize| {
            let host = (settings.seeds + settings.nodes).checked_sub(number + 1);
            Instance::settled(format!("scheduler-{number}"), host.filter(|_| settings.schedulers_on_peers))
        };
        let mut swarm = Self {
            now: Moment::START,
            agenda: Agenda::new(),
            begins: Moment::START + if measures { WARM_UP } else { Duration::ZERO },
            schedulers: (0..settings.schedulers).map(scheduler).collect(),
            origin: Origin::new(),
            peers: Vec::new(),
            numbers: HashMap::new(),
            unfinished: 0,
            incidents_left: settings.incidents.len(),
            network: Network::new(settings.flow_rate),
            tally: Report::default(),
            last_progress: Moment::START,
            trace: Trace::default(),
            settings,
        };
        (0..swarm.settings.seeds).for_each(|seed| swarm.add(&format!("seed-{seed}"), Role::Seed));
        (0..swarm.settings.nodes).for_each(|node| swarm.add(&format!("node-{node}"), Role::Node));
        if measures {
            swarm.at(swarm.begins, Happening::Begin);
        }
        for number in 0..swarm.settings.incidents.len() {
            swarm.at(swarm.begins + swarm.settings.incidents[number].at, Happening::Incident(number));
        }
        let is_late = |peer: &Peer| {
            let absent = What::Becomes { peer: peer.info.id.to_string(), condition: Condition::Absent };
            swarm.settings.incidents.iter().any(|incident| incident.what == absent)
        };
        let there: Vec<usize> = (0..swarm.peers.len()).filter(|at| !is_late(&swarm.peers[*at])).collect();
        there.into_iter().for_each(|peer| swarm.become_well(peer));
        if swarm.settings.spread == Spread::Swarm {
            swarm.expect_piece(0, LATENCY, 0..swarm.settings.pieces, 1);
        }
        swarm.count_unfinished();
        swarm.after(TICK, Happening::Tick);
        swarm
    }

    fn add(&mut self, name: &str, role: Role) {
        let id = PeerId::new(name).expect("a name without spaces");
        let (address, host) =
            (self.peers.len().to_string(), std::net::Ipv6Addr::from(self.peers.len() as u128));
        let info = PeerInfo { id: id.clone(), role, address, host: Some(host.into()), is_certified: true };
        let is_whole = role == Role::Seed && self.settings.is_seeded;
        let pieces = if is_whole { Bits::all(self.settings.pieces) } else { Bits::new(self.settings.pieces) };
        self.network.host(self.settings.rate_of(self.peers.len()));
        self.numbers.insert(id, self.peers.len());
        let reads_left = if role == Role::Node { self.settings.reads } else { 0 };
        let has_table = is_whole || self.settings.spread == Spread::Swarm;
        self.peers.push(Peer { reads_left, has_table, ..Peer::new(info, pieces, self.policy()) });
    }

    fn policy(&self) -> Policy {
        Policy { timeout: self.settings.timeout }
    }

    fn after(&mut self, time: Duration, what: Happening) {
        self.agenda.add(time, what);
    }

    fn at(&mut self, at: Moment, what: Happening) {
        self.agenda.add(at.since(self.now), what);
    }

    fn to(&mut self, peer: usize, after: Duration, task: Task) {
        self.after(after, Happening::To(peer, self.peers[peer].life, task));
    }

    /// Waits for what the network has begun.
    fn expect_parts(&mut self) {
        while let Some((at, part)) = self.network.next_begun() {
            self.at(at, Happening::Part(part));
        }
    }

    fn step(&mut self) {
        let (time, number, what) = self.agenda.pop().expect("the scheduler ticks for ever");
        let at = Moment::after_start(time);
        self.now = at;
        (time.as_nanos() as u64, number).hash(&mut self.trace);
        match what {
            Happening::Tick => {
                self.tell_schedulers(&core::Event::Tick);
                self.after(TICK, Happening::Tick);
            }
            Happening::Begin => (0..self.peers.len()).for_each(|peer| self.begin(peer)),
            Happening::Joined(number) => self.end_joining(number),
            Happening::Incident(number) => self.befall(number),
            Happening::Part(part) => {
                let delivery = self.network.passed(part, at);
                self.expect_parts();
                if let Some(delivery) = delivery {
                    self.hand(delivery.load.child, Task::Receive(Box::new(delivery)));
                }
            }
            Happening::To(peer, life, task) if self.peers[peer].life == life => self.hand(peer, task),
            Happening::To(..) => {}
            Happening::Silence(peer, since) => self.miss(peer, since),
        }
    }

    /// Who stands still does it later, who is dead never.
    fn hand(&mut self, peer: usize, task: Task) {
        match self.peers[peer].condition {
            Condition::Dead | Condition::Absent => {}
            Condition::Stopped => self.peers[peer].held_back.push(task),
            _ => self.act(peer, task),
        }
    }

    fn act(&mut self, peer: usize, task: Task) {
        match task {
            Task::Feed(event) => self.feed(peer, *event),
            Task::Wake(at) => {
                let process = &mut self.peers[peer].process;
                process.is_to_tick |= process.wake_at.take_if(|due| *due == at).is_some();
                self.divide_width(peer);
            }
            Task::SpreadHaves => self.spread_haves(peer),
            Task::Announce => self.announce(peer),
            Task::Reroute => self.reroute(peer),
            Task::Measured(scheduler, event) => self.tell_scheduler(scheduler, *event),
            Task::LineUp(child) => self.line_up(peer, child),
            Task::Dialled { id, parent, tries } => self.dialled(peer, id, parent, tries),
            Task::Serve { child, id, wish } => self.serve(child, id, wish),
            Task::Receive(delivery) => {
                self.measure_parent(&delivery);
                self.receive(&delivery.load);
            }
            Task::Accept(load) => self.accept(&load),
            Task::DiskRead => self.end_disk_read(peer),
            Task::Hear(id, pieces) => self.hear(peer, id, &pieces),
            Task::OpenFor(asker) => self.open_for(peer, asker),
            Task::Opened(number, headway) => self.opened(peer, number, headway.map(|headway| *headway)),
            Task::Follow(number) => self.follow(peer, number),
            Task::AskedToRead { asker, life, first } => self.asked_to_read(peer, asker, life, first),
            Task::Read { read, .. } | Task::Intake { read, .. }
                if read != self.peers[peer].process.ended_reads => {}
            Task::Read { piece, end, attempt, .. } => self.read(peer, piece..end, attempt),
            Task::Intake { bytes, .. } => self.report_intake(peer, bytes),
            Task::RideOut(read) => self.ride_out(peer, read),
            Task::ClientTimeout => self.hear_word(peer),
            Task::Touch => self.touch(peer),
        }
        self.tick(peer);
    }

    fn report(self) -> Report {
        let nodes = self.peers.iter().filter(|peer| peer.info.role == Role::Node);
        let mut done: Vec<_> =
            nodes.filter_map(|peer| peer.complete_at).map(|at| at.since(self.begins)).collect();
        done.sort_unstable();
        let failures = || self.peers.iter().filter_map(|peer| peer.failed_at);
        Report {
            makespan: done.last().copied().unwrap_or_default(),
            median: done.get(done.len() / 2).copied().unwrap_or_default(),
            bound: self.settings.bound(),
            failed: failures().count(),
            last_failure: failures().max().map(|at| at.since(self.begins)),
            zones: self.route().first().map_or(0, |owner| self.schedulers[*owner].core.zones().len()),
            most_probes: self.peers.iter().map(|peer| peer.probes).max().unwrap_or_default(),
            task_bytes: self.settings.task_bytes(),
            events: self.agenda.added(),
            trace: self.trace.finish(),
            ..self.tally
        }
    }
}
