//! What peers and the scheduler say to each other.

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_core::{self as peer, Offer, Plan, SessionState, TaskEvent};
use d7y_scheduler_core::{Action, Assignment, Event, Grievance, HoldState, IndexState, Lease, PeerInfo};
use d7y_types::PeerId;

use super::actions::parent_of;
use super::schedulers::State;
use super::{Happening, LATENCY, Swarm, TASK};
use crate::incident::{Condition, Incident};
use crate::sites::probe_noise;
use crate::task::Task;

/// Between the end of a session and the next one.
const RECONNECT: Duration = Duration::from_millis(200);
/// One round of probes.
const PROBES_TAKE: Duration = Duration::from_millis(20);

impl Swarm {
    pub(super) fn tell_schedulers(&mut self, event: &Event) {
        (0..self.schedulers.len()).for_each(|scheduler| self.tell_scheduler(scheduler, event.clone()));
    }

    pub(super) fn tell_scheduler(&mut self, scheduler: usize, event: Event) {
        let instance = &mut self.schedulers[scheduler];
        if instance.state == State::Dead {
            return;
        }
        for action in instance.core.apply(event, self.now.since(instance.since)) {
            match action {
                Action::Quarantined { peer, .. } => {
                    let has_lied = |incident: &Incident| incident.is_lie_of(peer.as_str());
                    assert!(
                        self.settings.incidents.iter().any(has_lied),
                        "{peer} is honest, and in quarantine"
                    );
                    self.tally.quarantines += 1;
                }
                Action::Assign { to, assignment } => {
                    let (to, assigned) = (self.numbers[&to], TaskEvent::Assigned(plan_of(&assignment, &to)));
                    let peer = &self.peers[to];
                    if peer.condition != Condition::Apart && peer.route.first() == Some(&scheduler) {
                        self.to(to, LATENCY, Task::feed(peer::Event::Task(TASK, assigned)));
                    }
                }
                Action::Measure { to, targets } => self.measure(scheduler, to, &targets),
                Action::SendTrace { .. } | Action::Refuse { .. } => {}
            }
        }
    }

    fn tell_owner(&mut self, peer: usize, event: Event) {
        if let Some(owner) = self.peers[peer].route.first() {
            self.tell_scheduler(*owner, event);
        }
    }

    fn measure(&mut self, scheduler: usize, peer: PeerId, targets: &[Arc<PeerInfo>]) {
        let (from, mut round_trips) = (self.numbers[&peer], Vec::new());
        self.peers[from].probes += targets.len();
        for (target, to) in targets.iter().map(|target| (target, self.numbers[&target.id])) {
            let noise = probe_noise(self.agenda.added() << 20 | to as u64);
            let time = LATENCY * 2 + self.settings.sites.detour(from, to) + noise;
            round_trips.extend(self.are_in_touch(from, to).then(|| (target.id.clone(), time)));
        }
        let measured = Box::new(Event::Measured { peer, round_trips });
        self.to(from, PROBES_TAKE, Task::Measured(scheduler, measured));
    }

    /// Begins a peer's session with one scheduler.
    pub(super) fn introduce(&mut self, number: usize, scheduler: usize) {
        let info = self.peers[number].info.clone();
        let peer = info.id.clone();
        self.tell_scheduler(scheduler, Event::PeerAnnounced(info));
        if let Some((zone, rack)) = self.settings.sites.location(number) {
            self.tell_scheduler(scheduler, Event::Located { peer, zone, rack });
        }
    }

    pub(super) fn complain(&mut self, by: usize, about: usize, grievance: Grievance) {
        let [peer, about] = [by, about].map(|number| &self.peers[number]);
        if peer.in_session && peer.is_in_touch() {
            let (peer, address) = (peer.info.id.clone(), about.info.address.clone());
            self.tell_owner(by, Event::Complained { peer, task: TASK, address, grievance });
        }
    }

    pub(super) fn offer(&mut self, by: usize, offer: Offer) {
        let peer = &self.peers[by];
        if peer.in_session && peer.is_in_touch() {
            let (peer, drips) = (peer.info.id.clone(), offer.admits_nodes());
            self.tell_owner(by, Event::LeaseOffered { peer, task: TASK, drips });
        }
    }

    pub(super) fn restart_schedulers(&mut self) {
        self.schedulers.iter_mut().for_each(|instance| instance.restart(self.now));
        for number in 0..self.peers.len() {
            self.peers[number].in_session = false;
            self.to(number, LATENCY, Task::feed(peer::Event::Session(SessionState::Ended)));
            self.to(number, RECONNECT, Task::Announce);
        }
    }

    /// A peer says who it is, what it has and what it wants.
    pub(super) fn announce(&mut self, number: usize) {
        let route = self.route();
        let peer = &mut self.peers[number];
        if !peer.is_in_touch() {
            return;
        }
        (peer.in_session, peer.sessions, peer.route) = (true, self.schedulers.len(), route);
        let wants = peer.process.wants;
        (0..self.schedulers.len()).for_each(|scheduler| self.introduce(number, scheduler));
        self.feed(number, peer::Event::Session(SessionState::Begun));
        self.feed(number, peer::Event::Session(SessionState::Heard));
        self.say_state(number);
        if wants {
            self.want(number, true);
        }
    }

    pub(super) fn say_state(&mut self, number: usize) {
        self.say_inventory(number, self.peers[number].hold_state());
    }

    /// Gives the lease up.
    pub(super) fn resign(&mut self, number: usize) {
        self.say_inventory(number, HoldState::Failed);
        if self.peers[number].has_table {
            self.say_state(number);
        }
    }

    fn say_inventory(&mut self, number: usize, state: HoldState) {
        let peer = &self.peers[number];
        if peer.in_session && peer.is_in_touch() {
            let event = Event::Inventory { peer: peer.info.id.clone(), task: TASK, state };
            for scheduler in peer.route.clone() {
                self.tell_scheduler(scheduler, event.clone());
            }
        }
    }

    pub(super) fn want(&mut self, number: usize, wants: bool) {
        let known = &mut self.peers[number];
        known.process.wants = wants;
        if known.in_session && known.is_in_touch() {
            let (peer, task) = (known.info.id.clone(), TASK);
            let event =
                if wants { Event::TaskOpened { peer, task } } else { Event::TaskClosed { peer, task } };
            self.tell_owner(number, event);
        }
    }

    pub(super) fn end_session(&mut self, number: usize) {
        if std::mem::take(&mut self.peers[number].in_session) {
            let peer = self.peers[number].info.id.clone();
            self.tell_schedulers(&Event::PeerGone { peer });
        }
    }

    /// The scheduler looks for a peer that has been silent since then.
    pub(super) fn miss(&mut self, number: usize, since: d7y_types::Moment) {
        let peer = &self.peers[number];
        if peer.condition_since == since && !peer.is_in_touch() {
            self.end_session(number);
            // The peer's own keep-alive ends about then.
            if self.peers[number].condition != Condition::Stopped {
                self.hand(number, Task::feed(peer::Event::Session(SessionState::Ended)));
            }
        }
    }

    pub(super) fn expect_silence(&mut self, number: usize) {
        /// Three heartbeats.
        const SILENCE: Duration = Duration::from_secs(15);
        self.after(SILENCE, Happening::Silence(number, self.now));
    }
}

/// As a peer's session reads an assignment.
fn plan_of(assignment: &Assignment, me: &PeerId) -> Plan {
    let mut plan = Plan {
        leased: true,
        has_table: assignment.index == IndexState::Known && !assignment.parents.is_empty(),
        ask: assignment.parents.iter().map(|peer| parent_of(peer)).collect(),
        former: match &assignment.former {
            None => peer::Lease::Nobody,
            Some(former) if former.id == *me => peer::Lease::Myself,
            Some(former) => peer::Lease::Other(parent_of(former)),
        },
        zoning: assignment.zoning.as_ref().map(zoning_of).map(Box::new),
        ..Plan::default()
    };
    match (&assignment.lease, assignment.index) {
        (Lease::Yourself(_), IndexState::Absent) => plan.ingest = true,
        (Lease::Yourself(_), IndexState::Known) => plan.lease = peer::Lease::Myself,
        (Lease::Peer(holder), index) => {
            if !plan.ask.contains(&parent_of(holder)) {
                plan.ask.push(parent_of(holder));
            }
            if index == IndexState::Known {
                plan.lease = peer::Lease::Other(parent_of(holder));
            }
        }
        (Lease::Unneeded | Lease::Nobody, _) => {}
    }
    plan
}

fn zoning_of(zoning: &d7y_scheduler_core::Zoning) -> peer::Zoning {
    let addresses = |addresses: &[String]| addresses.iter().map(|address| address.as_str().into()).collect();
    peer::Zoning {
        zone: zoning.zone.clone(),
        near: addresses(&zoning.near),
        importers: addresses(&zoning.importers),
        place: zoning.place,
        sources: addresses(&zoning.sources),
    }
}
