//! Pieces and haves between peers.

use std::rc::Rc;
use std::time::Duration;

use d7y_peer_core::policy::{PARENT_GREETS, REDIALS};
use d7y_peer_core::{Arrival, Event, LinkEvent, ParentId, TaskEvent};
use d7y_types::Role;

use super::line::LINE;
use super::{LATENCY, Swarm, TASK};
use crate::incident::Condition;
use crate::network::Pipe;
use crate::peer::Uplink;
use crate::task::{Load, Task, Wish};

impl Swarm {
    /// True when each of the two hears the other.
    pub(super) fn are_in_touch(&self, one: usize, other: usize) -> bool {
        let [one, other] = [one, other].map(|number| &self.peers[number]);
        one.is_heard() && other.is_heard() && one.is_near(other)
    }

    pub(super) fn dialled(&mut self, child: usize, id: ParentId, parent: usize, tries: usize) {
        if !self.are_in_touch(child, parent) {
            let Some(pause) = REDIALS.get(tries) else {
                return self.feed(child, Event::Link(id, LinkEvent::Unreachable));
            };
            let silence = if self.peers[parent].is_there() { PARENT_GREETS } else { Duration::ZERO };
            return self.to(child, *pause + silence, Task::Dialled { id, parent, tries: tries + 1 });
        }
        let pipe = self.network.pipe(parent, child);
        self.peers[child].process.uplinks.insert(id, Uplink { parent, pipe });
        self.peers[parent].process.children.push((child, id));
        self.count_connections(parent);
        self.feed(child, Event::Link(id, LinkEvent::Connected(self.peers[parent].info.id.as_str().into())));
    }

    /// The child ends a connection.
    pub(super) fn hang_up(&mut self, child: usize, id: ParentId) {
        let Some(uplink) = self.peers[child].process.uplinks.remove(&id) else { return };
        self.network.cut(uplink.pipe);
        self.network.set_connections(uplink.pipe, 1);
        let process = &mut self.peers[uplink.parent].process;
        process.children.retain(|known| *known != (child, id));
        process.followers.retain(|known| *known != (child, id));
        process.disk.cancel_uploads(|load| (load.child, load.id) == (child, id));
    }

    pub(super) fn say(&mut self, child: usize, id: ParentId, wish: Wish) {
        let peer = &self.peers[child];
        if let Some(uplink) = peer.process.uplinks.get(&id).filter(|_| peer.is_heard()) {
            let way = LATENCY + self.settings.sites.detour(child, uplink.parent);
            self.to(uplink.parent, way, Task::Serve { child, id, wish });
        }
    }

    pub(super) fn serve(&mut self, child: usize, id: ParentId, wish: Wish) {
        let uplink = self.peers[child].process.uplinks.get(&id).copied();
        let Some(uplink) = uplink.filter(|uplink| self.peers[uplink.parent].is_near(&self.peers[child]))
        else {
            return;
        };
        let parent = &mut self.peers[uplink.parent];
        let event = match (wish, parent.condition) {
            (Wish::Bind, _) => {
                let is_new = parent.has_table && !parent.process.followers.contains(&(child, id));
                parent.process.followers.extend(is_new.then_some((child, id)));
                LinkEvent::Holds(TASK, parent.has_table.then(|| parent.pieces.clone()))
            }
            (Wish::Get(_), Condition::Withholding) => return,
            (Wish::Get(pieces), Condition::Denying) => {
                let missing =
                    pieces.into_iter().map(|piece| Event::Link(id, LinkEvent::Missing(TASK, piece)));
                return missing.for_each(|event| self.to(child, LATENCY, Task::feed(event)));
            }
            (Wish::Get(pieces), _) => return self.give(child, id, uplink, pieces),
            (Wish::Cancel(pieces), _) => {
                let is_unwanted =
                    |load: &Load| (load.child, load.id) == (child, id) && pieces.contains(&load.piece);
                parent.process.disk.cancel_uploads(is_unwanted);
                let left = self.network.take_back(uplink.pipe, |load| pieces.contains(&load.piece));
                if left == 0 {
                    return;
                }
                if parent.info.role == Role::Seed {
                    self.tally.seed_bytes -= left as u64 * u64::from(self.settings.piece_bytes);
                }
                LinkEvent::Heard
            }
        };
        self.to(child, LATENCY, Task::feed(Event::Link(id, event)));
    }

    pub(super) fn receive(&mut self, load: &Load) {
        let (Load { parent, child, id, piece, is_right }, sites) = (*load, self.settings.sites);
        let bytes_if = |crosses: bool| if crosses { u64::from(self.settings.piece_bytes) } else { 0 };
        self.tally.cross_zone_bytes += bytes_if(sites.zone(parent) != sites.zone(child));
        self.tally.cross_rack_bytes += bytes_if(sites.rack(parent) != sites.rack(child));
        if id != LINE {
            self.feed(child, Event::Link(id, LinkEvent::Heard));
        }
        match if is_right { self.write(child, piece) } else { Duration::ZERO } {
            Duration::ZERO => self.accept(load),
            wait => self.to(child, wait, Task::Accept(Box::new(*load))),
        }
    }

    pub(super) fn accept(&mut self, load: &Load) {
        let Load { parent, child, id, piece, is_right } = *load;
        if id == LINE {
            self.stage(child, piece);
            return self.pass_on(parent);
        }
        if self.peers[child].pieces.get(piece) {
            self.tally.twice_bytes += u64::from(self.settings.piece_bytes);
            return;
        }
        self.arrive(child, piece, Some(id), if is_right { Arrival::Kept } else { Arrival::Rejected });
    }

    pub(super) fn arrive(&mut self, peer: usize, piece: u32, from: Option<ParentId>, arrival: Arrival) {
        if arrival == Arrival::Kept {
            self.keep(peer, piece);
        }
        self.tell(peer, TaskEvent::Arrived { piece, from, arrival });
    }

    /// Puts a piece on a peer's disk.
    pub(super) fn keep(&mut self, number: usize, piece: u32) {
        let peer = &mut self.peers[number];
        if peer.pieces.get(piece) {
            return;
        }
        peer.pieces.set(piece);
        peer.piece_count += 1;
        peer.process.haves.push(piece);
        let (is_first, is_last) = (peer.process.haves.len() == 1, peer.piece_count == peer.pieces.len());
        self.note_progress();
        if is_last {
            // An incident that wakes a peer counts again afterwards.
            self.unfinished = self.unfinished.saturating_sub(self.peers[number].is_at_work().into());
            self.peers[number].complete_at = Some(self.now);
            self.close_joined(number);
        }
        if is_first {
            self.to(number, self.settings.haves_every, Task::SpreadHaves);
        }
    }

    pub(super) fn note_progress(&mut self) {
        let stood = self.now.since(self.last_progress);
        self.tally.standstill = self.tally.standstill.max(stood);
        self.last_progress = self.now;
    }

    pub(super) fn spread_haves(&mut self, number: usize) {
        if !self.peers[number].is_heard() {
            return;
        }
        let haves: Rc<[u32]> = std::mem::take(&mut self.peers[number].process.haves).into();
        for (child, id) in self.peers[number].process.followers.clone() {
            if self.peers[child].complete_at.is_none() && self.peers[child].is_near(&self.peers[number]) {
                self.hand(child, Task::Hear(id, haves.clone()));
            }
        }
    }

    pub(super) fn hear(&mut self, child: usize, id: ParentId, pieces: &[u32]) {
        self.feed(child, Event::Link(id, LinkEvent::Have(TASK, pieces.to_vec())));
    }

    pub(super) fn send(&mut self, pipe: Pipe, load: Load) {
        if self.peers[load.parent].info.role == Role::Seed {
            self.tally.seed_bytes += u64::from(self.settings.piece_bytes);
        }
        self.network.send(pipe, load, self.settings.piece_bytes.into(), self.now);
    }

    fn give(&mut self, child: usize, id: ParentId, Uplink { parent, pipe }: Uplink, pieces: Vec<u32>) {
        let is_right = self.peers[parent].condition != Condition::Lying;
        for piece in pieces {
            assert!(self.peers[parent].pieces.get(piece), "it is asked for what it never had");
            let load = Load { parent, child, id, piece, is_right };
            if !self.waits_for_disk(load) {
                self.send(pipe, load);
            }
        }
        self.tally.most_queued = self.tally.most_queued.max(self.network.queued(pipe));
        self.expect_parts();
    }
}
