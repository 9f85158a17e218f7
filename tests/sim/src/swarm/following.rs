//! The connection on which a peer follows an opening at a parent: signs of life, and then the table or a failure.

use std::time::Duration;

use d7y_peer_core::policy::{PARENT_GREETS, SILENT_PARENT, WORKING_EVERY};
use d7y_peer_core::{Headway, Refusal, Sign, Silence, TaskEvent};
use d7y_types::{FailureCode, OpenFailure, Role};

use super::{DRIP, LATENCY, Swarm};
use crate::incident::Condition;
use crate::peer::Following;
use crate::task::{Asker, Task};

/// Of a table, for each piece.
const RECORD_BYTES: f64 = 40.0;

impl Swarm {
    pub(super) fn open_for(&mut self, number: usize, asker: Asker) {
        let peer = &self.peers[number];
        let lacks = peer.info.role == Role::Node && !peer.has_table && peer.process.opening.is_none();
        if lacks || peer.condition == Condition::Boasting {
            return self.decline(asker, OpenFailure::new(FailureCode::NotHeld, ""));
        }
        if peer.has_table {
            return self.give_table(number, asker);
        }
        if let Some((failure, _)) = peer.process.failure.clone().filter(|(_, until)| self.now < *until) {
            return self.decline(asker, failure);
        }
        if peer.info.role == Role::Seed {
            self.open(number);
        }
        // Peers that follow each other in a circle would wait for ever.
        let next = |at: &usize| Some(self.peers[*at].process.opening.as_ref()?.following?.parent);
        let is_circle =
            std::iter::successors(Some(number), next).take(self.peers.len()).any(|at| at == asker.peer);
        match &mut self.peers[number].process.opening {
            Some(opening) if !is_circle => {
                opening.askers.push(asker);
                if opening.reads_origin {
                    self.join_line(number, asker.peer);
                }
            }
            _ => self.decline(asker, unavailable()),
        }
    }

    pub(super) fn opened(&mut self, peer: usize, number: u32, headway: Option<Headway>) {
        if self.following(peer, number).is_none() {
            return;
        }
        if !matches!(headway, Some(Headway::Declined(_))) {
            self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.following = None);
        }
        match headway {
            Some(headway) => self.tell(peer, TaskEvent::Opening(headway)),
            None => self.has_table(peer),
        }
    }

    pub(super) fn follow(&mut self, peer: usize, number: u32) {
        let Some(following) = self.following(peer, number) else { return };
        let theirs = self.peers[following.parent].process.opening.as_ref().map(|opening| opening.signs);
        let signs =
            theirs.filter(|signs| *signs != following.signs && self.are_in_touch(peer, following.parent));
        let parent = &self.peers[following.parent];
        let follows = parent.process.opening.as_ref().is_some_and(|opening| opening.following.is_some());
        let is_supplied = parent.process.opening.as_ref().is_some_and(|opening| opening.word.supplied);
        let mut silence = Silence::new(parent.info.role == Role::Seed);
        silence.after_chain(follows);
        let silence = if following.signs > 0 { silence.after_answer() } else { SILENT_PARENT };
        if let (Some(signs), Some(opening)) = (signs, &mut self.peers[peer].process.opening) {
            opening.following = Some(Following { signs, heard_at: self.now, ..following });
            opening.signs += 1;
            let sign = if is_supplied { Sign::Supplied } else { Sign::Working };
            self.tell(peer, TaskEvent::Opening(Headway::Sign(sign)));
        } else if self.now.since(following.heard_at) >= silence {
            return self.answer(Asker { peer, number }, Duration::ZERO, Refusal::Broken(unavailable()));
        }
        self.to(peer, WORKING_EVERY, Task::Follow(number));
    }

    /// A parent says that it cannot give the task.
    pub(super) fn decline(&mut self, asker: Asker, failure: OpenFailure) {
        let declined = Box::new(Headway::Declined(String::new()));
        self.to(asker.peer, LATENCY, Task::Opened(asker.number, Some(declined)));
        self.answer(asker, LATENCY, Refusal::Failed(failure));
    }

    /// Ends an opening at a parent without a table.
    pub(super) fn answer(&mut self, asker: Asker, after: Duration, refusal: Refusal) {
        self.to(asker.peer, after, Task::Opened(asker.number, Some(Box::new(Headway::Refused(refusal)))));
    }

    pub(super) fn ask(&mut self, peer: usize, parent: usize) {
        self.peers[peer].asked += 1;
        let asker = Asker { peer, number: self.peers[peer].asked };
        let following = Following { parent, signs: 0, heard_at: self.now };
        self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.following = Some(following));
        if !self.are_in_touch(peer, parent) {
            let after = if self.peers[parent].is_there() { PARENT_GREETS } else { LATENCY * 2 };
            return self.answer(asker, after, Refusal::Unreachable(unavailable()));
        }
        self.tell(peer, TaskEvent::Opening(Headway::Reached));
        self.to(parent, LATENCY * 5, Task::OpenFor(asker));
        self.to(peer, WORKING_EVERY, Task::Follow(asker.number));
    }

    pub(super) fn give_table(&mut self, parent: usize, asker: Asker) {
        let table = Task::Opened(asker.number, None);
        match self.peers[parent].condition {
            _ if !self.are_in_touch(asker.peer, parent) => {}
            Condition::Lying => self.answer(asker, LATENCY, Refusal::Lied(unavailable())),
            Condition::Dripping => {
                let seconds = RECORD_BYTES * f64::from(self.settings.pieces) / DRIP;
                self.to(asker.peer, Duration::from_secs_f64(seconds), table);
            }
            _ => self.to(asker.peer, LATENCY, table),
        }
    }

    /// Nothing when the opening of that number has ended.
    pub(super) fn following(&self, peer: usize, number: u32) -> Option<Following> {
        let peer = &self.peers[peer];
        peer.process.opening.as_ref()?.following.filter(|_| peer.asked == number)
    }
}

pub(super) fn unavailable() -> OpenFailure {
    OpenFailure::new(FailureCode::Unavailable, "")
}
