//! The number of connections to the origin and to each parent, which each peer's [`Width`](d7y_concurrency::Width)s decide.
//!
//! Connections are not simulated one by one. Together they raise the limit of one stream, and a new one carries its share at once.

use std::time::Duration;

use d7y_concurrency::{JOINED_PER_SERVER, Limits};
use d7y_peer_core::{Event, LinkEvent, ParentId};
use d7y_types::Role;

use super::Swarm;
use super::line::LINE;
use crate::network::{Delivery, Pipe};
use crate::task::Load;

/// The daemon's interval between two decisions, and the time for which it counts a parent as busy.
const DECIDE_EVERY: Duration = Duration::from_millis(50);
const BUSY_FOR: Duration = Duration::from_secs(2);

impl Swarm {
    /// The time until a peer has its next piece from the origin, over a link of `link_rate`. Each piece is one request.
    pub(super) fn time_of_origin_piece(&mut self, peer: usize, link_rate: f64) -> Duration {
        let bytes = self.settings.piece_bytes;
        let time =
            Duration::from_secs_f64(f64::from(bytes) / link_rate.min(self.rate_of_origin_connections(peer)));
        let width = &mut self.peers[peer].process.origin_width;
        let connections = width.connections();
        self.tally.most_origin_connections = self.tally.most_origin_connections.max(connections);
        width.set_response_time(self.settings.origin_delay);
        width.record(bytes.into(), time * connections as u32, (self.now + time).since_start());
        time
    }

    /// The bytes per second that all of a peer's connections to the origin can carry.
    pub(super) fn rate_of_origin_connections(&self, peer: usize) -> f64 {
        let bytes = f64::from(self.settings.piece_bytes);
        let request_seconds =
            self.settings.origin_delay.as_secs_f64() + bytes / self.settings.origin_connection_rate;
        self.peers[peer].process.origin_width.connections() as f64 * bytes / request_seconds
    }

    /// Gives a piece to the child's width.
    pub(super) fn measure_parent(&mut self, delivery: &Delivery<Load>) {
        let (child, bytes) = (delivery.load.child, self.settings.piece_bytes.into());
        self.peers[child].process.parents_width.record(bytes, delivery.waited, self.now.since_start());
        self.divide_width(child);
    }

    /// Divides the child's width among the parents that have lately sent a piece.
    pub(super) fn divide_width(&mut self, child: usize) {
        let (now, peer) = (self.now, &mut self.peers[child]);
        if peer.complete_at.is_some() || now < peer.process.decided_at + DECIDE_EVERY {
            return;
        }
        peer.process.decided_at = now;
        let pipes = self.pipes_to(child);
        let is_busy =
            |swarm: &Self, pipe| swarm.network.delivered_at(pipe).is_some_and(|at| now < at + BUSY_FOR);
        let busy = pipes.iter().filter(|(_, pipe)| is_busy(self, *pipe)).count();
        let share = self.peers[child].process.parents_width.divide(busy, now.since_start());
        for (id, pipe) in pipes {
            let had = self.network.connections(pipe);
            let share =
                if id == LINE { share.max(self.width_of_relay(self.network.sender(pipe))) } else { share };
            let count = self.set_connections(pipe, if is_busy(self, pipe) { share } else { 1 });
            if count != had && id != LINE {
                self.feed(child, Event::Link(id, LinkEvent::Connections(count as u32)));
            }
        }
    }

    /// The connections that a relay tells its followers to begin with.
    fn width_of_relay(&self, relay: usize) -> usize {
        let own = self.peers[relay].process.line.map(|pipe| self.network.connections(pipe));
        own.filter(|own| *own > Limits::PARENTS.first_step).unwrap_or(0)
    }

    /// Closes the joined connections of a child that has all pieces, or has died.
    pub(super) fn close_joined(&mut self, child: usize) {
        for (_, pipe) in self.pipes_to(child) {
            self.network.set_connections(pipe, 1);
        }
    }

    /// Notes the number of connections at a parent that has accepted one.
    pub(super) fn count_connections(&mut self, parent: usize) {
        let peer = &self.peers[parent];
        if peer.info.role == Role::Seed {
            let count =
                peer.process.children.len() + peer.process.feeds.len() + self.network.joined_at(parent);
            self.tally.most_seed_connections = self.tally.most_seed_connections.max(count);
        }
    }

    /// Returns the number that the parent has accepted.
    fn set_connections(&mut self, pipe: Pipe, wanted: usize) -> usize {
        let parent = self.network.sender(pipe);
        self.network.set_connections(pipe, 1);
        let count = wanted.min(JOINED_PER_SERVER - self.network.joined_at(parent)).max(1);
        self.network.set_connections(pipe, count);
        self.count_connections(parent);
        count
    }

    fn pipes_to(&self, child: usize) -> Vec<(ParentId, Pipe)> {
        let process = &self.peers[child].process;
        let uplinks = process.uplinks.iter().map(|(id, uplink)| (*id, uplink.pipe));
        uplinks.chain(process.line.map(|pipe| (LINE, pipe))).collect()
    }
}
