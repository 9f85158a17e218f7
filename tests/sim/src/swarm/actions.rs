//! The simulator's engine: events into a peer's core, and its actions onto the simulated network.

use std::hash::Hash;

use d7y_peer_core::{Action, Charge, Errand, Event, Layout, Parent, TaskEvent};
use d7y_scheduler_core::{Grievance, PeerInfo};
use d7y_types::{Lane, Role};

use super::{LATENCY, Swarm, TASK};
use crate::settings::Spread;
use crate::task::{Task, Wish};

impl Swarm {
    pub(super) fn feed(&mut self, peer: usize, event: Event) {
        self.peers[peer].process.is_to_tick = true;
        self.apply(peer, event);
    }

    pub(super) fn tell(&mut self, peer: usize, event: TaskEvent) {
        self.feed(peer, Event::Task(TASK, event));
    }

    /// Ticks until that leads to no more events, and sees to the next one.
    pub(super) fn tick(&mut self, peer: usize) {
        if !self.peers[peer].process.is_to_tick {
            return;
        }
        while std::mem::take(&mut self.peers[peer].process.is_to_tick) {
            self.apply(peer, Event::Tick);
        }
        let process = &mut self.peers[peer].process;
        let at = self.now + process.core.wake(self.now);
        if (process.is_known || process.opening.is_some()) && process.wake_at.is_none_or(|due| at < due) {
            process.wake_at = Some(at);
            self.to(peer, at.since(self.now), Task::Wake(at));
        }
    }

    /// Makes the core know the task, whose table is here.
    pub(super) fn know(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        if !std::mem::replace(&mut peer.process.is_known, true) {
            let frame_bytes = vec![self.settings.piece_bytes; self.settings.pieces as usize];
            let stored =
                TaskEvent::Stored { frame_bytes, present: peer.pieces.clone(), layout: Layout::Stream };
            self.tell(number, stored);
        }
    }

    fn apply(&mut self, peer: usize, event: Event) {
        for action in self.peers[peer].process.core.apply(event, self.now) {
            self.carry_out(peer, action);
        }
    }

    pub(super) fn carry_out(&mut self, peer: usize, action: Action) {
        (peer, std::mem::discriminant(&action)).hash(&mut self.trace);
        match action {
            Action::Want(_) => self.want(peer, true),
            Action::Forget(_) => self.want(peer, false),
            Action::Complain(_, parent) => self.complain(peer, number_of(&parent), Grievance::GivesNothing),
            Action::Accuse(_, parent, charge) => self.complain(peer, number_of(&parent), grievance(charge)),
            Action::Offer(_, offer) => self.offer(peer, offer),
            // A handshake, and a Hello each way.
            Action::Dial(id, parent) => {
                self.to(peer, LATENCY * 4, Task::Dialled { id, parent: number_of(&parent), tries: 0 })
            }
            Action::Drop(id) => self.hang_up(peer, id),
            Action::Bind(id, _) | Action::Rebind(id, _) => self.say(peer, id, Wish::Bind),
            Action::Get(request) => self.say(peer, request.parent, Wish::Get(request.pieces)),
            Action::Cancel(id, _, pieces) => self.say(peer, id, Wish::Cancel(pieces)),
            Action::Opening(_, order) => self.obey(peer, order),
            Action::Release(reader) => self.release(peer, reader),
            Action::TakeStock => {
                if let Some(since) = self.peers[peer].process.awaited_since {
                    self.tell(peer, TaskEvent::Awaited(since));
                }
                self.feed(peer, Event::Stock(vec![(TASK, self.peers[peer].stock())]));
            }
            Action::LetGo(_) => {
                self.peers[peer].process.is_known = false;
                self.say_state(peer);
            }
            Action::Errand(_, Errand::Ask { peer: other, first }) => {
                self.ask_to_read(peer, number_of(&other), first)
            }
            Action::Errand(_, Errand::Gather) => {
                self.tell(peer, TaskEvent::Wanted(Lane::Preheat, (0..self.settings.pieces).collect()));
                self.later(peer, TaskEvent::Gathered(self.peers[peer].stock()));
            }
            Action::Errand(_, Errand::TakeSlot) => {
                self.later(peer, TaskEvent::Slot { has_waited: false, stock: self.peers[peer].stock() });
            }
            // The first seed is reading all pieces already.
            Action::ReadOrigin(..) if self.settings.spread == Spread::Swarm => {}
            // A stream has no other beginning.
            Action::ReadOrigin(_, pieces) => self.expect_piece(peer, LATENCY, 0..pieces.wanted.end, 1),
            Action::Resign(_) => self.resign(peer),
            Action::Refuse(..) => self.fail_client(peer),
            Action::Blame(..) | Action::Errand(_, Errand::Recheck) => {}
            other => unreachable!("only for spans, frames and inquiries: {other:?}"),
        }
    }

    fn later(&mut self, peer: usize, event: TaskEvent) {
        self.to(peer, LATENCY, Task::feed(Event::Task(TASK, event)));
    }
}

pub(super) fn number_of(parent: &Parent) -> usize {
    parent.address.parse().expect("addresses are numbers")
}

pub(super) fn parent_of(peer: &PeerInfo) -> Parent {
    Parent { address: peer.address.as_str().into(), seed: peer.role == Role::Seed }
}

fn grievance(charge: Charge) -> Grievance {
    match charge {
        Charge::Lacks => Grievance::Lacks,
        Charge::Denies => Grievance::Denies,
        Charge::Disowns => Grievance::Disowns,
        Charge::Incomplete => Grievance::Incomplete,
        Charge::Lies => Grievance::Lies,
    }
}
