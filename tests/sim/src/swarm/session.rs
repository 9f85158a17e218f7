//! What peers and the scheduler say to each other.

use std::time::Duration;

use d7y_peer_core::{self as peer, Offer, Plan, SessionState, TaskEvent};
use d7y_scheduler_core::{self as core, Action, Assignment, Event, Grievance, IndexState, Lease, Scheduler};
use d7y_types::PeerId;

use super::actions::parent_of;
use super::{Happening, LATENCY, Swarm, TASK};
use crate::incident::{Condition, Incident};
use crate::task::Task;

/// Between the end of a session and the next one.
const RECONNECT: Duration = Duration::from_millis(200);
/// `settle` of a scheduler that starts beside peers.
const SETTLE: Duration = Duration::from_secs(3);

impl Swarm {
    pub(super) fn tell_scheduler(&mut self, event: Event) {
        let now = self.now.since(self.scheduler_since);
        for action in self.scheduler.apply(event, now) {
            if let Action::Quarantined { peer, .. } = &action {
                let has_lied = |incident: &Incident| incident.is_lie_of(peer.as_str());
                assert!(self.settings.incidents.iter().any(has_lied), "{peer} is honest, and in quarantine");
                self.tally.quarantines += 1;
            }
            if let Action::Assign { to, assignment } = action {
                let (to, assigned) = (self.numbers[&to], TaskEvent::Assigned(plan_of(&assignment, &to)));
                if self.peers[to].condition != Condition::Apart {
                    self.to(to, LATENCY, Task::feed(peer::Event::Task(TASK, assigned)));
                }
            }
        }
    }

    pub(super) fn complain(&mut self, by: usize, about: usize, grievance: Grievance) {
        let [peer, about] = [by, about].map(|number| &self.peers[number]);
        if peer.in_session && peer.is_in_touch() {
            let (peer, address) = (peer.info.id.clone(), about.info.address.clone());
            self.tell_scheduler(Event::Complained { peer, task: TASK, address, grievance });
        }
    }

    pub(super) fn offer(&mut self, by: usize, offer: Offer) {
        let peer = &self.peers[by];
        if peer.in_session && peer.is_in_touch() {
            let (peer, drips) = (peer.info.id.clone(), offer.admits_nodes());
            self.tell_scheduler(Event::LeaseOffered { peer, task: TASK, drips });
        }
    }

    pub(super) fn restart_scheduler(&mut self) {
        self.scheduler = Scheduler::new(core::Settings { settle: SETTLE });
        self.scheduler_since = self.now;
        for number in 0..self.peers.len() {
            self.peers[number].in_session = false;
            self.to(number, LATENCY, Task::feed(peer::Event::Session(SessionState::Ended)));
            self.to(number, RECONNECT, Task::Announce);
        }
    }

    /// A peer says who it is, what it has and what it wants.
    pub(super) fn announce(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        if !peer.is_in_touch() {
            return;
        }
        peer.in_session = true;
        let (info, wants) = (peer.info.clone(), peer.process.wants);
        self.tell_scheduler(Event::PeerAnnounced(info));
        self.feed(number, peer::Event::Session(SessionState::Begun));
        self.feed(number, peer::Event::Session(SessionState::Heard));
        self.say_state(number);
        if wants {
            self.want(number, true);
        }
    }

    pub(super) fn say_state(&mut self, number: usize) {
        let peer = &self.peers[number];
        if peer.in_session && peer.is_in_touch() {
            self.tell_scheduler(Event::Inventory {
                peer: peer.info.id.clone(),
                task: TASK,
                state: peer.hold_state(),
            });
        }
    }

    pub(super) fn want(&mut self, number: usize, wants: bool) {
        let known = &mut self.peers[number];
        known.process.wants = wants;
        if known.in_session && known.is_in_touch() {
            let (peer, task) = (known.info.id.clone(), TASK);
            self.tell_scheduler(if wants {
                Event::TaskOpened { peer, task }
            } else {
                Event::TaskClosed { peer, task }
            });
        }
    }

    pub(super) fn end_session(&mut self, number: usize) {
        if std::mem::take(&mut self.peers[number].in_session) {
            let peer = self.peers[number].info.id.clone();
            self.tell_scheduler(Event::PeerGone { peer });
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
        ask: assignment.parents.iter().map(|peer| parent_of(peer)).collect(),
        former: match &assignment.former {
            None => peer::Lease::Nobody,
            Some(former) if former.id == *me => peer::Lease::Myself,
            Some(former) => peer::Lease::Other(parent_of(former)),
        },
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
