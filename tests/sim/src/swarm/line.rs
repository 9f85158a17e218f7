//! A file's pieces ahead of its table: the line of followers behind the peer that reads the origin.
//!
//! Followers are lined up by the peer core's [`Relay`](d7y_peer_core::Relay). A line is not repaired: when a peer in it fails, those
//! behind it fetch the rest after the table.

use std::time::Duration;

use d7y_peer_core::{Newcomer, ParentId};

use super::{Swarm, TASK};
use crate::peer::Feed;
use crate::task::{Load, Task};

/// The link of a piece that comes ahead of the table. Cores number their links from 1.
pub(super) const LINE: ParentId = ParentId(0);
/// Pieces that are under way on each connection to a follower.
const WINDOW: usize = 2;

impl Swarm {
    pub(super) fn join_line(&mut self, reader: usize, asker: usize) {
        if !self.settings.lines_up() || self.peers[asker].process.is_in_line {
            return;
        }
        self.peers[asker].process.is_in_line = true;
        self.to(reader, Duration::ZERO, Task::LineUp(asker));
    }

    pub(super) fn line_up(&mut self, reader: usize, child: usize) {
        let (address, bytes) = (child.to_string(), self.settings.task_bytes());
        let zone = self.peers[child].process.core.zone(TASK);
        let relay = &mut self.peers[reader].process.relay;
        let wait = zone.map(|zone| relay.join(&address, &zone, Some(bytes), self.now));
        if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            return self.to(reader, wait, Task::LineUp(child));
        }
        let before = relay.of_file(Newcomer { address: &address, has: 0 }, Some(bytes));
        let parent = before.map_or(reader, |address| address.parse().expect("addresses are numbers"));
        let pipe = self.network.pipe(parent, child);
        self.peers[parent].process.feeds.push(Feed { child, pipe, next: 0 });
        self.peers[child].process.line = Some(pipe);
        self.count_connections(parent);
        self.pass_on(parent);
    }

    /// The next piece has come from the origin, or from the peer before this one.
    pub(super) fn stage(&mut self, peer: usize, piece: u32) {
        let process = &mut self.peers[peer].process;
        process.staged += u32::from(piece == process.staged);
        self.pass_on(peer);
    }

    pub(super) fn pass_on(&mut self, parent: usize) {
        let mut feeds = std::mem::take(&mut self.peers[parent].process.feeds);
        feeds.retain(|feed| !self.peers[feed.child].has_table && self.peers[feed.child].is_there());
        for Feed { child, pipe, next } in &mut feeds {
            while *next < self.peers[parent].process.staged
                && self.network.queued(*pipe) < WINDOW * self.network.connections(*pipe)
            {
                let load = Load { parent, child: *child, id: LINE, piece: *next, is_right: true };
                if self.waits_for_disk(load) {
                    break;
                }
                self.send(*pipe, load);
                *next += 1;
            }
        }
        self.peers[parent].process.feeds = feeds;
        self.expect_parts();
    }
}
