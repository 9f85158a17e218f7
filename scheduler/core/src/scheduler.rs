//! [`Scheduler`] holds the peers and tasks of one cluster, and turns each event into actions.
//!
//! `assign` chooses parents and the holder of the origin lease. `complaints` handles peers' reports about each other, and `zones` their zones.

mod assign;
mod complaints;
mod zones;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use d7y_types::{PeerId, Role, Sha256Digest};

use crate::event::{Action, Event, Grievance, HoldState, PeerInfo, Refusal};
use crate::handover::Offer;
use crate::peers::{Peers, Slot};
use crate::quarantine::Claim;
use crate::seed_health::Witness;
use crate::task::{Moment, Task};
use crate::traces::Traces;
use crate::{MAX_OPEN_PER_PEER, MAX_PUSHES_PER_TICK, MAX_TASKS, MAX_TASKS_PER_PEER};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Settings {
    /// For this long after the start no node gets an origin lease: after a restart of the scheduler, seeds and
    /// holders need a moment to announce themselves again, and the registry should not pay for that.
    pub settle: Duration,
}

/// The decision core of one cluster. Every method is a bounded amount of work.
#[derive(Debug, Default)]
pub struct Scheduler {
    settings: Settings,
    peers: Peers,
    tasks: HashMap<Sha256Digest, Task>,
    traces: Traces,
    /// Tasks whose openers should hear of a change, each once.
    changed: VecDeque<Sha256Digest>,
    /// When to look at a task's lease again though nothing happened.
    deadlines: BTreeSet<(Duration, Sha256Digest)>,
    next_turn: u64,
    open_tasks: usize,
    decisions: u64,
    /// Whether the topology had several zones when tasks last followed it.
    has_zones: bool,
}

/// What there is now, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    pub nodes: usize,
    pub seeds: usize,
    /// Those of both that are in quarantine.
    pub quarantined: usize,
    pub tasks: usize,
    /// Tasks that at least one peer has open.
    pub open_tasks: usize,
    pub traces: usize,
    pub trace_bytes: usize,
    /// Sets of parents chosen since the start.
    pub decisions: u64,
}

/// An opener's word about the peer at some address.
#[derive(Clone, Copy)]
struct Complaint {
    by: Slot,
    task: Sha256Digest,
    grievance: Grievance,
    at: Duration,
}

impl Scheduler {
    pub fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Takes in one event at `now`, the time since the start, which never goes back. Events of peers that have
    /// not announced themselves change nothing.
    pub fn apply(&mut self, event: Event, now: Duration) -> Vec<Action> {
        match event {
            Event::PeerAnnounced(info) => return self.announce(info),
            Event::PeerGone { peer } => self.leave(&peer),
            Event::Located { peer, zone, rack } => self.locate(&peer, zone.as_deref(), rack.as_deref(), now),
            Event::Measured { peer, round_trips } => self.measured(&peer, &round_trips, now),
            Event::Uploaded { peer, bytes_total } => {
                if let Some(peer) = self.peers.find(&peer).and_then(|slot| self.peers.get_mut(slot)) {
                    let before = std::mem::replace(&mut peer.uploaded_bytes, bytes_total);
                    peer.recent_upload_bytes = bytes_total.saturating_sub(before);
                }
            }
            Event::TaskOpened { peer, task } => return self.open(peer, task, now),
            Event::TaskClosed { peer, task } => self.close(&peer, task),
            Event::Inventory { peer, task, state } => return self.report(peer, task, state, now),
            Event::Complained { peer, task, address, grievance } => {
                let Some(by) = self.peers.find(&peer) else { return Vec::new() };
                return self.hear(Complaint { by, task, grievance, at: now }, &address);
            }
            Event::LeaseOffered { peer, task, drips } => return self.take_offer(&peer, task, drips, now),
            Event::TracePublished { peer, image, body } => {
                let published = self.peers.find(&peer).map_or(Ok(()), |_| self.traces.publish(image, body));
                if published.is_err() {
                    return refuse(peer, Refusal::TraceSize);
                }
            }
            Event::TraceWanted { peer, image } => {
                let body = self.traces.get(&image);
                return vec![Action::SendTrace { to: peer, image, body }];
            }
            Event::Tick => return self.tick(now),
        }
        Vec::new()
    }

    /// Everybody who is connected.
    pub fn peers(&self) -> impl Iterator<Item = &PeerInfo> {
        self.peers.iter().map(|peer| &*peer.info)
    }

    /// Who is recommended for a task, in no order, and whether he has all of it.
    pub fn holders(&self, task: &Sha256Digest) -> impl Iterator<Item = (&PeerInfo, bool)> {
        let holders = self.tasks.get(task).into_iter().flat_map(|task| task.holders.iter());
        holders.filter_map(|(slot, class)| Some((&*self.peers.get(slot)?.info, class.is_complete())))
    }

    pub fn stats(&self) -> Stats {
        Stats {
            nodes: self.peers.count(Role::Node),
            seeds: self.peers.count(Role::Seed),
            quarantined: self.peers.quarantined.len(),
            tasks: self.tasks.len(),
            open_tasks: self.open_tasks,
            traces: self.traces.count(),
            trace_bytes: self.traces.bytes(),
            decisions: self.decisions,
        }
    }

    fn announce(&mut self, info: PeerInfo) -> Vec<Action> {
        self.leave(&info.id);
        let (id, role) = (info.id.clone(), info.role);
        if self.peers.insert(info).is_none() {
            return refuse(id, Refusal::Peers);
        }
        if role == Role::Seed {
            self.reconsider_unleased();
        }
        Vec::new()
    }

    /// A seed that comes can take leases that nobody could; those tasks are all waiting for a deadline.
    fn reconsider_unleased(&mut self) {
        let waiting: Vec<_> = self.deadlines.iter().map(|(_, task)| *task).collect();
        for id in waiting {
            if self.tasks.get(&id).is_some_and(|task| task.lease_holder().is_none()) {
                self.mark_changed(id);
            }
        }
    }

    fn leave(&mut self, id: &PeerId) {
        let Some(slot) = self.peers.find(id) else { return };
        let Some(peer) = self.peers.remove(slot) else { return };
        for id in &peer.open {
            self.drop_opener(slot, id);
        }
        for id in peer.known.keys().chain(&peer.open).chain(&peer.leases) {
            let Some(task) = self.tasks.get_mut(id) else { continue };
            task.note_former(slot, &peer.info);
            let told = task.forget(slot) || peer.leases.contains(id);
            self.settle_task(*id, told);
        }
        self.follow_topology();
    }

    fn open(&mut self, peer: PeerId, id: Sha256Digest, now: Duration) -> Vec<Action> {
        let Some(slot) = self.peers.find(&peer) else { return Vec::new() };
        if !self.tasks.contains_key(&id) && self.tasks.len() >= MAX_TASKS {
            return refuse(peer, Refusal::Tasks);
        }
        let Some(asker) = self.peers.get_mut(slot) else { return Vec::new() };
        if !asker.open.contains(&id) && asker.open.len() >= MAX_OPEN_PER_PEER {
            return refuse(peer, Refusal::OpenTasks);
        }
        asker.open.insert(id);
        let task = self.tasks.entry(id).or_default();
        self.next_turn += 1;
        self.open_tasks += usize::from(task.openers.is_empty());
        task.open(slot, self.next_turn);
        task.note_part(slot, Some(self.peers.topology.location(slot)));
        if self.renew_lease(id, now) {
            self.mark_changed(id);
        }
        self.decide(slot, id).into_iter().collect()
    }

    fn close(&mut self, peer: &PeerId, id: Sha256Digest) {
        let Some(slot) = self.peers.find(peer) else { return };
        let Some(peer) = self.peers.get_mut(slot) else { return };
        if peer.open.remove(&id) {
            let leased = peer.leases.contains(&id);
            let relayed = self.drop_opener(slot, &id);
            self.settle_task(id, leased || relayed);
        }
    }

    fn report(&mut self, peer: PeerId, id: Sha256Digest, state: HoldState, now: Duration) -> Vec<Action> {
        let Some(slot) = self.peers.find(&peer) else { return Vec::new() };
        let Some(reporter) = self.peers.get_mut(slot) else { return Vec::new() };
        if state == HoldState::None {
            reporter.known.remove(&id);
        } else if let Some(claim) = reporter.known.get_mut(&id) {
            if claim.state != state {
                *claim = Claim { state, since: now };
            }
        } else {
            if reporter.known.len() >= MAX_TASKS_PER_PEER {
                return refuse(peer, Refusal::TasksOfPeer);
            }
            if !self.tasks.contains_key(&id) && self.tasks.len() >= MAX_TASKS {
                return refuse(peer, Refusal::Tasks);
            }
            reporter.known.insert(id, Claim { state, since: now });
            self.tasks.entry(id).or_default();
        }
        let Some(task) = self.tasks.get_mut(&id) else { return Vec::new() };
        if matches!(state, HoldState::None | HoldState::Failed) {
            task.note_former(slot, &reporter.info);
        }
        let outdone =
            task.outdone_by(slot).filter(|_| matches!(state, HoldState::Partial | HoldState::Complete));
        let told = task.report(slot, state, &self.peers, now);
        outdone.into_iter().for_each(|former| self.testify(Witness::Task(id), former, now));
        let moved = told && self.renew_lease(id, now);
        self.settle_task(id, told || moved);
        if state == HoldState::Partial && told { self.answer_partial(slot, id) } else { Vec::new() }
    }

    /// The former holder hears of it at once, before the origin sends it anything more in vain.
    fn take_offer(&mut self, by: &PeerId, id: Sha256Digest, drips: bool, now: Duration) -> Vec<Action> {
        let Some(from) = self.peers.find(by) else { return Vec::new() };
        if !self
            .change_lease(id, now, |task, peers, _| task.hand_over(Offer { from, drips }, &id, peers, now))
        {
            return Vec::new();
        }
        self.mark_changed(id);
        self.decide(from, id).into_iter().collect()
    }

    fn tick(&mut self, now: Duration) -> Vec<Action> {
        self.end_quarantines(now);
        let mut actions = self.assess_claims(now);
        actions.extend(self.due_probes(now));
        while let Some((_, id)) = self.deadlines.first().copied().filter(|(due, _)| *due <= now) {
            self.deadlines.pop_first();
            let moved = self.renew_lease(id, now);
            self.settle_task(id, moved);
        }
        let mut budget = MAX_PUSHES_PER_TICK;
        for _ in 0..self.changed.len() {
            let Some(id) = self.changed.pop_front() else { break };
            let new_relays = self.tasks.get_mut(&id).is_some_and(Task::renew_relays);
            if self.renew_lease(id, now) || new_relays {
                self.tasks.get_mut(&id).map(Task::begin_lap);
            }
            while let Some(slot) = self.next_opener(&id, &mut budget) {
                actions.extend(self.decide(slot, id));
            }
            match self.tasks.get(&id) {
                Some(task) if !task.lap_is_over() => self.changed.push_back(id),
                _ => self.settle_task(id, false),
            }
            if budget == 0 {
                break;
            }
        }
        actions
    }

    fn next_opener(&mut self, id: &Sha256Digest, budget: &mut usize) -> Option<Slot> {
        *budget = budget.checked_sub(1)?;
        self.tasks.get_mut(id)?.next_in_lap()
    }

    /// Forgets a task that nobody holds or wants; queues one whose openers should be told.
    fn settle_task(&mut self, id: Sha256Digest, told: bool) {
        if self.tasks.get(&id).is_some_and(Task::is_idle) {
            self.tasks.remove(&id);
        } else if told {
            self.mark_changed(id);
        }
    }

    fn mark_changed(&mut self, id: Sha256Digest) {
        if self.tasks.get_mut(&id).is_some_and(Task::begin_lap) {
            self.changed.push_back(id);
        }
    }

    fn renew_lease(&mut self, id: Sha256Digest, now: Duration) -> bool {
        self.change_lease(id, now, |task, peers, moment| task.renew_lease(&id, peers, moment))
    }

    /// True when the holder changed.
    fn change_lease(
        &mut self,
        id: Sha256Digest,
        now: Duration,
        change: impl FnOnce(&mut Task, &Peers, Moment),
    ) -> bool {
        let moment = Moment { now, settled_at: self.settings.settle };
        let Some(task) = self.tasks.get_mut(&id) else { return false };
        let before = task.lease_holder();
        change(task, &self.peers, moment);
        let after = task.lease_holder();
        if let Some(deadline) = task.next_deadline(moment) {
            self.deadlines.insert((deadline, id));
        }
        if before == after {
            return false;
        }
        if let Some(loser) = before.and_then(|slot| self.peers.get_mut(slot)) {
            loser.leases.remove(&id);
        }
        if let Some(winner) = after.and_then(|slot| self.peers.get_mut(slot)) {
            winner.leases.insert(id);
        }
        true
    }

    /// True when it was a relay or an importer: another one takes its place.
    fn drop_opener(&mut self, slot: Slot, id: &Sha256Digest) -> bool {
        let Some(task) = self.tasks.get_mut(id) else { return false };
        let Some(opener) = task.openers.remove(&slot) else { return false };
        let relays = task.relays.len();
        task.relays.retain(|relay| *relay != slot);
        let was_relay = task.note_part(slot, None) || task.relays.len() < relays;
        self.open_tasks -= usize::from(task.openers.is_empty());
        self.count_links(&opener.links, |links| links.saturating_sub(1));
        was_relay
    }
}

fn refuse(to: PeerId, reason: Refusal) -> Vec<Action> {
    vec![Action::Refuse { to, reason }]
}
