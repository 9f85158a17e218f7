//! The users of a peer: a container that reads some pieces, then a preheat that wants all.

use std::time::Duration;

use d7y_peer_core::{ReaderId, TaskEvent};
use d7y_types::rendezvous::mix;
use d7y_types::{Lane, Role};

use super::Swarm;
use crate::settings::Reading;
use crate::task::Task;

/// Between two reads of a container.
const THINKS: Duration = Duration::from_millis(2);

impl Swarm {
    /// The table is here.
    pub(super) fn engage(&mut self, peer: usize) {
        if self.peers[peer].complete_at.is_some() {
            return;
        }
        self.know(peer);
        self.tell(peer, TaskEvent::Engaged);
        if self.peers[peer].info.role == Role::Seed || self.peers[peer].reads_left > 0 {
            self.tell(peer, TaskEvent::Wanted(Lane::Background, (0..self.settings.pieces).collect()));
        }
        if self.peers[peer].info.role == Role::Node {
            if self.settings.reading == Reading::Download {
                self.tell(peer, TaskEvent::Wanted(Lane::Preheat, (0..self.settings.pieces).collect()));
            }
            self.touch(peer);
        }
    }

    /// All containers read the same pieces in the same order, as those of one image do.
    pub(super) fn touch(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        let Some(left) = peer.reads_left.checked_sub(1) else {
            peer.process.awaited_since = Some(self.now);
            return self.tell(number, TaskEvent::Wanted(Lane::Preheat, (0..self.settings.pieces).collect()));
        };
        let piece = match self.settings.reading {
            Reading::Container => (mix(left.into()) % u64::from(self.settings.pieces)) as u32,
            Reading::Download => self.settings.reads - 1 - left,
        };
        if peer.pieces.get(piece) {
            peer.reads_left = left;
            return self.to(number, THINKS, Task::Touch);
        }
        peer.process.reads_since = Some(self.now);
        let (reader, pieces) = (ReaderId(piece.into()), vec![piece]);
        let read = match self.settings.reading {
            Reading::Container => TaskEvent::Read { reader, lane: Lane::Demand, pieces },
            Reading::Download => TaskEvent::Download { reader, lane: Lane::Preheat, pieces },
        };
        self.tell(number, read);
    }

    pub(super) fn release(&mut self, number: usize, reader: ReaderId) {
        let peer = &mut self.peers[number];
        assert!(peer.pieces.get(reader.0 as u32), "a container reads a hole");
        let since = peer.process.reads_since.take().expect("a reader is released once");
        peer.reads_left -= 1;
        // A node that is ill itself says nothing of the cluster.
        if peer.condition_since <= since && peer.is_in_touch() {
            self.tally.longest_read = self.tally.longest_read.max(self.now.since(since));
        }
        self.to(number, THINKS, Task::Touch);
    }
}
