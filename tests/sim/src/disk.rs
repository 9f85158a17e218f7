//! One host's disk, with the pieces that wait to be written and the pieces that are cached in memory.
//!
//! A piece can be read and uploaded while it waits. When the buffer is full, the next piece is accepted only after a write has ended.
//! Reads and writes each have the disk's whole rate. A process that dies loses its cache, but none of its pieces.

use std::collections::VecDeque;
use std::time::Duration;

use d7y_types::Moment;

use crate::task::Load;

#[derive(Debug, Clone, Copy)]
pub struct Disk {
    /// Bytes per second.
    pub rate: f64,
    /// The most bytes that wait to be written.
    pub buffer_bytes: u64,
    /// The bytes of the latest pieces that stay in memory after they were received or read. At least one piece stays.
    pub cache_bytes: u64,
}

/// The work of one disk.
#[derive(Debug, Default)]
pub struct Queues {
    /// Pieces with the end of their write, in that order.
    writes: VecDeque<(u32, Moment)>,
    /// The oldest is first.
    cached: VecDeque<u32>,
    /// The piece that the disk is reading.
    reading: Option<u32>,
    /// Uploads that wait for their piece to be read.
    uploads: VecDeque<Load>,
}

impl Disk {
    pub(crate) fn time_of(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.rate)
    }
}

impl Queues {
    /// Queues a piece's write, and returns the time until the buffer has space for it.
    pub fn write(&mut self, disk: Disk, piece: u32, bytes: u64, now: Moment) -> Duration {
        self.writes.retain(|(_, end)| *end > now);
        let end = self.writes.back().map_or(now, |(_, end)| *end) + disk.time_of(bytes);
        self.writes.push_back((piece, end));
        self.cache(disk, piece, bytes);
        end.since(now).saturating_sub(disk.time_of(disk.buffer_bytes))
    }

    pub fn is_in_memory(&self, piece: u32, now: Moment) -> bool {
        self.cached.contains(&piece) || self.writes.iter().any(|&(it, end)| it == piece && end > now)
    }

    /// Queues an upload for its piece's read, unless it is queued already.
    pub fn add_upload(&mut self, load: Load) {
        if !self.uploads.iter().any(|it| (it.child, it.id, it.piece) == (load.child, load.id, load.piece)) {
            self.uploads.push_back(load);
        }
    }

    pub fn cancel_uploads(&mut self, is_unwanted: impl Fn(&Load) -> bool) {
        self.uploads.retain(|load| !is_unwanted(load));
    }

    /// Returns true if the disk was idle, and now reads the piece of the first upload.
    pub fn begin_read(&mut self) -> bool {
        if self.reading.is_some() {
            return false;
        }
        self.reading = self.uploads.front().map(|load| load.piece);
        self.reading.is_some()
    }

    /// Returns all uploads of the piece that was read.
    pub fn end_read(&mut self, disk: Disk, bytes: u64) -> Vec<Load> {
        let piece = self.reading.take().expect("a read has begun");
        self.cache(disk, piece, bytes);
        let ready = self.uploads.iter().filter(|load| load.piece == piece).copied().collect();
        self.cancel_uploads(|load| load.piece == piece);
        ready
    }

    fn cache(&mut self, disk: Disk, piece: u32, bytes: u64) {
        if self.cached.len() as u64 >= disk.cache_bytes / bytes {
            self.cached.pop_front();
        }
        self.cached.push_back(piece);
    }
}
