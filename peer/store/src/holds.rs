//! Files that a pod's volume uses. They are never evicted, and a volume is admitted only if all its files fit.
//!
//! Holds are kept in memory. Their owners renew them after a restart of the peer.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_types::Sha256Digest;
use parking_lot::Mutex;

/// The size of each held task, and the number of its holds.
#[derive(Debug, Default)]
pub(crate) struct Holds(Arc<Mutex<HashMap<Sha256Digest, (u64, usize)>>>);

/// Ends when it is dropped.
#[derive(Debug)]
pub struct Hold {
    holds: Holds,
    tasks: Vec<Sha256Digest>,
}

impl Holds {
    pub fn has(&self, task: Sha256Digest) -> bool {
        self.0.lock().contains_key(&task)
    }

    pub fn sizes(&self) -> HashMap<Sha256Digest, u64> {
        self.0.lock().iter().map(|(task, (bytes, _))| (*task, *bytes)).collect()
    }

    pub fn add(&self, files: &HashMap<Sha256Digest, u64>) -> Hold {
        let mut held = self.0.lock();
        for (task, bytes) in files {
            held.entry(*task).or_insert((*bytes, 0)).1 += 1;
        }
        Hold { holds: Self(self.0.clone()), tasks: files.keys().copied().collect() }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut held = self.holds.0.lock();
        for task in &self.tasks {
            held.entry(*task).and_modify(|(_, count)| *count -= 1);
        }
        held.retain(|_, (_, count)| *count > 0);
    }
}
