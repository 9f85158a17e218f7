//! The waits that a peer's [`Disk`](crate::Disk) adds to its downloads and uploads. A peer without one never waits.

use std::time::Duration;

use super::Swarm;
use super::line::LINE;
use crate::task::{Load, Task};

impl Swarm {
    /// Queues the write of a piece that has arrived. Returns the time until the peer can accept the piece.
    pub(super) fn write(&mut self, peer: usize, piece: u32) -> Duration {
        let Some(disk) = self.settings.disk_of(peer).filter(|_| !self.peers[peer].pieces.get(piece)) else {
            return Duration::ZERO;
        };
        self.peers[peer].process.disk.write(disk, piece, self.settings.piece_bytes.into(), self.now)
    }

    /// Returns true if the upload has to wait for its parent's disk. [`Swarm::end_disk_read`] then continues it.
    pub(super) fn waits_for_disk(&mut self, load: Load) -> bool {
        let Load { parent, piece, .. } = load;
        if self.settings.disk_of(parent).is_none()
            || self.peers[parent].process.disk.is_in_memory(piece, self.now)
        {
            return false;
        }
        self.peers[parent].process.disk.add_upload(load);
        self.begin_disk_read(parent);
        true
    }

    pub(super) fn end_disk_read(&mut self, parent: usize) {
        let disk = self.settings.disk_of(parent).expect("only a peer with a disk reads from it");
        for load in self.peers[parent].process.disk.end_read(disk, self.settings.piece_bytes.into()) {
            match self.peers[load.child].process.uplinks.get(&load.id) {
                _ if load.id == LINE => self.pass_on(parent),
                Some(uplink) => self.send(uplink.pipe, load),
                None => {}
            }
        }
        self.expect_parts();
        self.begin_disk_read(parent);
    }

    fn begin_disk_read(&mut self, peer: usize) {
        if let Some(disk) = self.settings.disk_of(peer)
            && self.peers[peer].process.disk.begin_read()
        {
            self.to(peer, disk.time_of(self.settings.piece_bytes.into()), Task::DiskRead);
        }
    }
}
