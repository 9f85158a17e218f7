//! Tables: from a parent that has one, from one that is about to, or from the origin. No piece comes before its table.

use std::time::Duration;

use d7y_peer_core::policy::{SILENT_PARENT, WORKING_EVERY};
use d7y_peer_core::{Headway, Kind, Order, Refusal, Sign, Silence, TaskEvent};
use d7y_types::{FailureCode, OpenFailure, Role};

use super::actions::number_of;
use super::incidents::DRIP;
use super::{CONNECT_TIMEOUT, LATENCY, Swarm, TASK};
use crate::incident::Condition;
use crate::peer::{Following, Opening};
use crate::task::{Asker, Task};

/// Of a table, for each piece.
const RECORD_BYTES: f64 = 40.0;

impl Swarm {
    pub(super) fn open(&mut self, peer: usize) {
        if self.peers[peer].process.opening.is_none() {
            self.peers[peer].process.opening = Some(Opening::default());
            self.tell(peer, TaskEvent::Open { kind: Kind::Layer, has_room: true });
        }
    }

    pub(super) fn obey(&mut self, peer: usize, order: Order) {
        match order {
            Order::Ask(parent) => self.ask(peer, number_of(&parent)),
            Order::Read { .. } => {
                self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.reads_origin = true);
                let process = &mut self.peers[peer].process;
                process.relay.reads_in(process.core.zone(TASK));
                let askers: Vec<_> =
                    process.opening.iter().flat_map(|opening| opening.askers.clone()).collect();
                askers.into_iter().for_each(|asker| self.join_line(peer, asker.peer));
                self.say_state(peer);
                self.expect_piece(peer, LATENCY, 0..self.settings.pieces);
                let handovers = self.peers[peer].process.handovers;
                self.to(peer, LATENCY, Task::Intake { bytes: 0, handovers });
            }
            Order::HandOver => {
                let process = &mut self.peers[peer].process;
                (process.handovers, process.origin_bytes) = (process.handovers + 1, 0);
                process.opening.iter_mut().for_each(|opening| opening.reads_origin = false);
                self.say_state(peer);
            }
            Order::Leave => {
                self.answer(Asker { peer, number: self.peers[peer].asked }, Duration::ZERO, Refusal::Failed)
            }
            Order::Supplied | Order::Declined(_) => {}
            Order::RideOut { .. } | Order::GiveUp(_) => unreachable!("the origin never refuses"),
        }
    }

    pub(super) fn open_for(&mut self, number: usize, asker: Asker) {
        let peer = &self.peers[number];
        let lacks = peer.info.role == Role::Node && !peer.has_table && peer.process.opening.is_none();
        if lacks || peer.condition == Condition::Boasting {
            let not_held = |failure| Refusal::Failed(OpenFailure { code: FailureCode::NotHeld, ..failure });
            return self.answer(asker, LATENCY, not_held);
        }
        if peer.has_table {
            return self.give_table(number, asker);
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
            _ => self.answer(asker, LATENCY, Refusal::Failed),
        }
    }

    pub(super) fn opened(&mut self, peer: usize, number: u32, headway: Option<Headway>) {
        if self.following(peer, number).is_none() {
            return;
        }
        self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.following = None);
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
        let mut silence = Silence::new(parent.info.role == Role::Seed);
        silence.after_chain(follows);
        let silence = if following.signs > 0 { silence.after_answer() } else { SILENT_PARENT };
        if let (Some(signs), Some(opening)) = (signs, &mut self.peers[peer].process.opening) {
            opening.following = Some(Following { signs, heard_at: self.now, ..following });
            opening.signs += 1;
            self.tell(peer, TaskEvent::Opening(Headway::Sign(Sign::Supplied)));
        } else if self.now.since(following.heard_at) >= silence {
            return self.answer(Asker { peer, number }, Duration::ZERO, Refusal::Broken);
        }
        self.to(peer, WORKING_EVERY, Task::Follow(number));
    }

    pub(super) fn has_table(&mut self, peer: usize) {
        (0..self.peers[peer].process.staged).for_each(|piece| self.keep(peer, piece));
        self.peers[peer].has_table = true;
        let opening = self.peers[peer].process.opening.take().unwrap_or_default();
        self.say_state(peer);
        self.engage(peer);
        self.tell(peer, TaskEvent::Opening(Headway::Ended));
        opening.askers.into_iter().for_each(|asker| self.give_table(peer, asker));
        if opening.is_promised {
            self.sees_to_it(peer, peer, None);
        }
    }

    /// Ends an opening at a parent without a table.
    pub(super) fn answer(&mut self, asker: Asker, after: Duration, refusal: fn(OpenFailure) -> Refusal) {
        let headway = Headway::Refused(refusal(OpenFailure::new(FailureCode::Unavailable, "")));
        self.to(asker.peer, after, Task::Opened(asker.number, Some(Box::new(headway))));
    }

    fn ask(&mut self, peer: usize, parent: usize) {
        self.peers[peer].asked += 1;
        let (asker, following) = (
            Asker { peer, number: self.peers[peer].asked },
            Following { parent, signs: 0, heard_at: self.now },
        );
        self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.following = Some(following));
        if !self.are_in_touch(peer, parent) {
            let after = if self.peers[parent].is_there() { CONNECT_TIMEOUT } else { LATENCY * 2 };
            return self.answer(asker, after, Refusal::Unreachable);
        }
        self.tell(peer, TaskEvent::Opening(Headway::Reached));
        self.to(parent, LATENCY * 5, Task::OpenFor(asker));
        self.to(peer, WORKING_EVERY, Task::Follow(asker.number));
    }

    fn give_table(&mut self, parent: usize, asker: Asker) {
        let table = Task::Opened(asker.number, None);
        match self.peers[parent].condition {
            _ if !self.are_in_touch(asker.peer, parent) => {}
            Condition::Lying => self.answer(asker, LATENCY, Refusal::Lied),
            Condition::Dripping => {
                self.to(
                    asker.peer,
                    Duration::from_secs_f64(RECORD_BYTES * f64::from(self.settings.pieces) / DRIP),
                    table,
                );
            }
            _ => self.to(asker.peer, LATENCY, table),
        }
    }

    /// Nothing when the opening of that number has ended.
    fn following(&self, peer: usize, number: u32) -> Option<Following> {
        let peer = &self.peers[peer];
        peer.process.opening.as_ref()?.following.filter(|_| peer.asked == number)
    }
}
