use std::collections::HashMap;

use d7y_store::StoredTask;
use d7y_transfer::{HaveLog, HaveReader};
use d7y_types::{PackId, TaskId};
use parking_lot::Mutex;

/// Chunk numbers that a slow listener may fall behind; beyond that it learns by asking.
const BACKLOG: usize = 4096;

/// Tells the peers that follow a layer which chunks arrived here.
#[derive(Debug, Default)]
pub struct Haves(Mutex<HashMap<PackId, HaveLog>>);

impl Haves {
    pub fn announce(&self, pack: PackId, number: u32) {
        let mut layers = self.0.lock();
        match layers.get(&pack) {
            Some(log) if log.reader_count() > 0 => log.write(number),
            Some(_) => drop(layers.remove(&pack)),
            None => {}
        }
    }

    /// Says again what is here of a layer: it may have been evicted and read again since somebody followed it.
    pub fn announce_all(&self, task: &StoredTask) {
        let offered = task.offered();
        let here =
            (0..task.chunk_count()).filter(|number| offered[*number as usize / 8] >> (number % 8) & 1 == 1);
        here.for_each(|number| self.announce(task.pack(), number));
    }

    /// Sends the followers of a task its whole map again, because pieces have gone.
    pub fn withdraw(&self, pack: PackId) {
        self.0.lock().get(&pack).into_iter().for_each(HaveLog::invalidate);
    }

    /// The tasks that another peer follows. A peer follows a task from its first request until it closes the connection, which it does
    /// when it lacks nothing more.
    pub fn followed(&self) -> Vec<TaskId> {
        self.0.lock().iter().filter(|(_, log)| log.reader_count() > 0).map(|(pack, _)| pack.layer).collect()
    }

    pub fn follow(&self, pack: PackId) -> HaveReader {
        let mut layers = self.0.lock();
        layers.retain(|_, log| log.reader_count() > 0);
        layers.entry(pack).or_insert_with(|| HaveLog::new(BACKLOG)).reader()
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::{Sha256Digest, TableHash};

    use super::*;

    #[tokio::test]
    async fn layers_that_nobody_follows_any_more_take_no_memory() {
        let haves = Haves::default();
        let pack = |number| PackId { layer: Sha256Digest([number; 32]), table: TableHash([0; 32]) };
        let mut kept = haves.follow(pack(0));
        (1..100).for_each(|number| drop(haves.follow(pack(number))));
        assert!(haves.0.lock().len() <= 2);
        haves.announce(pack(0), 7);
        assert_eq!(kept.next(2).await, Ok(vec![7]));
    }
}
