//! The core's orders to an opening, carried out.

use std::time::Duration;

use d7y_peer_core::policy::{STOCK_EVERY, stands_for};
use d7y_peer_core::{Headway, Kind, Order, Refusal, TaskEvent, Word};
use d7y_types::{OpenFailure, Role};

use super::actions::number_of;
use super::following::unavailable;
use super::{LATENCY, Swarm, TASK};
use crate::peer::Opening;
use crate::settings::Reading;
use crate::task::{Asker, Task};

impl Swarm {
    pub(super) fn open(&mut self, peer: usize) {
        if self.peers[peer].process.opening.is_none() {
            self.peers[peer].process.opening = Some(Opening { began: self.now, ..Opening::default() });
            self.tell(peer, TaskEvent::Open { kind: self.kind(), has_room: true });
            self.settings
                .client_waits
                .into_iter()
                .for_each(|within| self.to(peer, within, Task::ClientTimeout));
        }
    }

    pub(super) fn obey(&mut self, peer: usize, order: Order) {
        let process = &mut self.peers[peer].process;
        let Some(opening) = &mut process.opening else { return };
        match order {
            Order::Ask(parent) => self.ask(peer, number_of(&parent)),
            Order::Read(terms) => {
                (opening.reads_origin, opening.is_repeated) = (true, terms.is_repeated);
                let askers = opening.askers.clone();
                process.relay.reads_in(process.core.zone(TASK));
                let read = self.end_read(peer);
                askers.into_iter().for_each(|asker| self.join_line(peer, asker.peer));
                self.say_state(peer);
                self.expect_piece(peer, LATENCY, 0..self.settings.pieces, 1);
                self.to(peer, LATENCY, Task::Intake { bytes: 0, read });
            }
            Order::RideOut { counts_followers } => {
                opening.counts_followers = counts_followers;
                let read = self.end_read(peer);
                self.to(peer, Duration::ZERO, Task::RideOut(read));
            }
            Order::HandOver => {
                opening.reads_origin = false;
                self.end_read(peer);
                self.say_state(peer);
            }
            Order::Leave => {
                let asker = Asker { peer, number: self.peers[peer].asked };
                self.answer(asker, Duration::ZERO, Refusal::Failed(unavailable()));
            }
            Order::Supplied => opening.word.supplied = true,
            Order::Declined(_) => {
                opening.word.refusals += 1;
                self.hear_word(peer);
            }
            Order::GiveUp(failure) => self.give_up(peer, &failure),
        }
    }

    pub(super) fn ride_out(&mut self, peer: usize, read: u32) {
        let process = &self.peers[peer].process;
        let Some(opening) = process.opening.as_ref().filter(|_| process.ended_reads == read) else { return };
        if opening.counts_followers {
            let waiting =
                opening.askers.iter().filter(|asker| self.following(asker.peer, asker.number).is_some());
            let followers = Headway::Followers(waiting.count() as u32);
            self.tell(peer, TaskEvent::Opening(followers));
        }
        self.peers[peer].process.opening.iter_mut().for_each(|opening| opening.signs += 1);
        self.to(peer, STOCK_EVERY, Task::RideOut(read));
    }

    /// A node's client gives up when the core's word is that the task cannot be had.
    pub(super) fn hear_word(&mut self, number: usize) {
        let peer = &self.peers[number];
        if let (Some(within), Some(opening), Role::Node) =
            (self.settings.client_waits, &peer.process.opening, peer.info.role)
            && opening.word.word(self.now.since(opening.began), within, || false) == Word::No
        {
            self.give_up(number, &unavailable());
        }
    }

    pub(super) fn has_table(&mut self, peer: usize) {
        let staged = self.peers[peer].process.staged;
        (0..staged).for_each(|piece| self.keep(peer, piece));
        self.tally.table_after = self.now.since(self.begins);
        self.tally.least_staged = Some(self.tally.least_staged.map_or(staged, |least| least.min(staged)));
        self.peers[peer].has_table = true;
        if let Some(pipe) = self.peers[peer].process.line.take() {
            self.network.set_connections(pipe, 1);
        }
        let opening = self.peers[peer].process.opening.take().unwrap_or_default();
        self.say_state(peer);
        self.engage(peer);
        self.tell(peer, TaskEvent::Opening(Headway::Ended));
        opening.askers.into_iter().for_each(|asker| self.give_table(peer, asker));
        if opening.is_promised {
            self.sees_to_it(peer, peer, None);
        }
    }

    pub(super) fn fail_client(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        if peer.is_at_work() {
            peer.failed_at = Some(self.now);
            self.unfinished = self.unfinished.saturating_sub(1);
        }
    }

    fn give_up(&mut self, peer: usize, failure: &OpenFailure) {
        let process = &mut self.peers[peer].process;
        let opening = process.opening.take().unwrap_or_default();
        process.failure = Some((failure.clone(), self.now + stands_for(failure)));
        self.end_read(peer);
        match self.kind().keeps_lease(self.peers[peer].info.role, failure.code) {
            true => self.say_state(peer),
            false => self.resign(peer),
        }
        self.tell(peer, TaskEvent::Opening(Headway::Ended));
        opening.askers.into_iter().for_each(|asker| self.decline(asker, failure.clone()));
        self.fail_client(peer);
    }

    fn kind(&self) -> Kind {
        if self.settings.reading == Reading::Download { Kind::File } else { Kind::Layer }
    }
}
