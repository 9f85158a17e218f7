//! The state of a [`Store`]'s disk, and the events for which it holds writes back.

use d7y_chassis::clock::now;
use d7y_peer_core::{DiskLag, DiskState};
use d7y_types::{Moment, TaskId};
use tokio::sync::watch;

use crate::store::Store;

impl Store {
    pub fn disk_state(&self) -> DiskState {
        self.contents.buffer.read(|rules| rules.state(now()))
    }

    pub fn watch_disk(&self) -> watch::Receiver<DiskLag> {
        self.contents.buffer.lag.subscribe()
    }

    /// Waits until no more than a short burst waits for the disk.
    pub async fn disk_catches_up(&self) {
        self.contents.buffer.wait_until(|rules| !rules.is_in_use()).await;
    }

    /// Waits until the disk has taken enough of what was written. For work that writes past the buffer.
    pub async fn disk_room(&self) {
        self.contents.buffer.wait_until(|rules| rules.disk_has_room(now())).await;
    }

    /// Sets the size of the write buffer, and the memory that is free now. True if that has made the store free its overflow.
    pub fn set_memory(&self, limit_bytes: u64, free_bytes: u64) -> bool {
        self.contents.buffer.change(|rules| {
            rules.set_limit(limit_bytes, now());
            rules.set_spare(free_bytes, now())
        })
    }

    /// Notes that containers are starting until `end`, so that the disk is left to them.
    pub fn note_starts(&self, end: Moment) {
        self.contents.buffer.rules.lock().note_starts(end, now());
    }

    /// Notes that a command writes its own copy of a file now. The store's copy would take half of a shared disk from it.
    pub fn note_saved(&self, file: TaskId) {
        let staged = || Some(self.contents.unfinished.get(file)?.backlog.clone());
        if let Some(backlog) = self.peek(file).map(|file| file.backlog.clone()).or_else(staged) {
            backlog.change(|rules, key| rules.note_saved(key, now()));
        }
    }
}
