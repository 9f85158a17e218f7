//! The bytes received since the peer started, by layer and source: for people who look at the node, not for decisions.

use std::time::{Duration, Instant};

use d7y_peer_core::Parent;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelValue;

use crate::bounded::Lru;
use crate::origin::names::MAX_TASKS;

/// The source of received bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(non_camel_case_types, reason = "label values are lower case")]
pub enum Source {
    origin,
    seed,
    node,
}

/// The bytes received for one layer, by source.
#[derive(Debug, Clone, Copy)]
pub struct Received {
    pub origin_bytes: u64,
    pub seed_bytes: u64,
    pub node_bytes: u64,
    last: Instant,
}

#[derive(Debug, Default)]
pub struct Tally {
    layers: Mutex<Lru<Sha256Digest, Received, MAX_TASKS>>,
    parents: Mutex<Vec<Parent>>,
    /// By a blob's digest, the task as which it was pulled first.
    pulls: Mutex<Lru<Sha256Digest, Sha256Digest, MAX_TASKS>>,
    /// What has stopped a task's download since its last bytes came. True for a fault of the origin, which bytes of peers do not end.
    obstacles: Mutex<Lru<Sha256Digest, (String, bool), MAX_TASKS>>,
}

impl Tally {
    pub fn received(&self, layer: Sha256Digest, source: Source, bytes: u64) {
        let mut obstacles = self.obstacles.lock();
        if matches!(source, Source::origin) || obstacles.peek(&layer).is_some_and(|(_, of_origin)| !of_origin)
        {
            obstacles.pop(&layer);
        }
        let mut layers = self.layers.lock();
        let entry = layers.get_or_insert_mut(layer, Received::nothing);
        entry.last = Instant::now();
        match source {
            Source::origin => entry.origin_bytes += bytes,
            Source::seed => entry.seed_bytes += bytes,
            Source::node => entry.node_bytes += bytes,
        }
    }

    pub fn of(&self, layer: Sha256Digest) -> Option<Received> {
        self.layers.lock().peek(&layer).copied()
    }

    pub(crate) fn note_obstacle(&self, task: Sha256Digest, cause: String, of_origin: bool) {
        self.obstacles.lock().put(task, (cause, of_origin));
    }

    pub(crate) fn obstacle(&self, task: Sha256Digest) -> Option<String> {
        self.obstacles.lock().peek(&task).map(|(cause, _)| cause.clone())
    }

    /// False for the second form of a blob. A node may get a layer both as chunks and as the registry's blob, where a plain pull
    /// downloads it once. The same form again is a new pull, after a removal.
    pub fn is_new_pull(&self, blob: Sha256Digest, task: Sha256Digest) -> bool {
        *self.pulls.lock().get_or_insert(blob, || task) == task
    }

    /// Replaces the parents with an open connection.
    pub fn set_parents(&self, parents: impl Iterator<Item = Parent>) {
        *self.parents.lock() = parents.collect();
    }

    pub fn parents(&self) -> Vec<Parent> {
        self.parents.lock().clone()
    }
}

impl Received {
    fn nothing() -> Self {
        Self { origin_bytes: 0, seed_bytes: 0, node_bytes: 0, last: Instant::now() }
    }

    /// The time since the last bytes came.
    pub fn quiet(&self) -> Duration {
        self.last.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_origin_ends_its_own_fault() {
        let (task, tally) = (Sha256Digest([1; 32]), Tally::default());
        for (of_origin, source, stays) in
            [(true, Source::node, true), (true, Source::origin, false), (false, Source::node, false)]
        {
            tally.note_obstacle(task, "cause".into(), of_origin);
            tally.received(task, source, 1);
            assert_eq!(tally.obstacle(task).is_some(), stays);
        }
    }

    #[test]
    fn a_layer_and_its_blob_are_one_pull() {
        let ([layer, file], tally) = ([[1; 32], [2; 32]].map(Sha256Digest), Tally::default());
        assert_eq!([layer, file, layer].map(|task| tally.is_new_pull(layer, task)), [true, false, true]);
    }

    #[test]
    fn bytes_add_up_by_layer_and_the_quietest_layer_is_forgotten() {
        let tally = Tally::default();
        let layer = |number: usize| {
            let mut digest = [0; 32];
            digest[..8].copy_from_slice(&number.to_le_bytes());
            Sha256Digest(digest)
        };
        tally.received(layer(0), Source::seed, 5);
        tally.received(layer(0), Source::seed, 2);
        tally.received(layer(0), Source::origin, 1);
        let found = tally.of(layer(0)).unwrap();
        assert_eq!((found.origin_bytes, found.seed_bytes, found.node_bytes), (1, 7, 0));
        for number in 1..=MAX_TASKS {
            tally.received(layer(number), Source::node, 1);
        }
        assert!(tally.of(layer(0)).is_none() && tally.of(layer(1)).is_some());
        assert_eq!(tally.layers.lock().len(), MAX_TASKS);
    }
}
