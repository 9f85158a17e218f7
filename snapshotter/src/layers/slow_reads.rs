//! Tells the node's agent about containers whose layers' reads wait long or fail, so that it can record an Event for their pods.

use std::collections::HashMap;
use std::time::Duration;

use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::agent::{self, Request, SlowContainer};
use crate::keys::{client_key, is_container};
use crate::meta::{Filters, Kind, Store};

/// A container is reported if reads wait for the second time within the first. Default probes kill it after 20 s at the earliest.
const PERIOD: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(8));

#[derive(Default)]
pub struct SlowReads {
    layers: Mutex<HashMap<Sha256Digest, LayerReads>>,
    has_reads: Notify,
}

/// One layer's reads in the current period.
#[derive(Clone, Copy)]
struct LayerReads {
    waiting: usize,
    /// The time in which at least one read has waited, up to `counted`.
    waited: Duration,
    counted: Instant,
    failed: u64,
}

/// A read counts as waiting until this is dropped.
pub struct WaitingRead<'a> {
    reads: &'a SlowReads,
    layer: Sha256Digest,
}

impl SlowReads {
    pub fn begin(&self, layer: Sha256Digest) -> WaitingRead<'_> {
        self.change(layer, |reads| reads.waiting += 1);
        self.has_reads.notify_one();
        WaitingRead { reads: self, layer }
    }

    /// Never returns. It sleeps while no read waits.
    pub async fn report(&self, store: &Store) {
        loop {
            if self.layers.lock().is_empty() {
                self.has_reads.notified().await;
            }
            tokio::time::sleep(PERIOD.0).await;
            let layers = self.take();
            let slow = match slow_container(String::new(), layers.values()) {
                Some(_) => slow_containers(store, &layers),
                None => Vec::new(),
            };
            if !slow.is_empty()
                && let Err(error) = agent::ask(&Request::Report(slow)).await
            {
                tracing::debug!(%error, "failed to report slow reads to the node's agent");
            }
        }
    }

    /// Ends the period.
    fn take(&self) -> HashMap<Sha256Digest, LayerReads> {
        let mut layers = self.layers.lock();
        layers.values_mut().for_each(LayerReads::count);
        let taken = layers.clone();
        layers.retain(|_, reads| {
            (reads.waited, reads.failed) = Default::default();
            reads.waiting > 0
        });
        taken
    }

    fn change(&self, layer: Sha256Digest, change: impl FnOnce(&mut LayerReads)) {
        let mut layers = self.layers.lock();
        let new = || LayerReads { waiting: 0, waited: Duration::ZERO, counted: Instant::now(), failed: 0 };
        let reads = layers.entry(layer).or_insert_with(new);
        reads.count();
        change(reads);
    }
}

impl LayerReads {
    fn count(&mut self) {
        let before = std::mem::replace(&mut self.counted, Instant::now());
        if self.waiting > 0 {
            self.waited += self.counted - before;
        }
    }
}

impl WaitingRead<'_> {
    pub fn end(self, has_failed: bool) {
        if has_failed {
            self.reads.change(self.layer, |reads| reads.failed += 1);
        }
    }
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        self.reads.change(self.layer, |reads| reads.waiting -= 1);
    }
}

fn slow_containers(store: &Store, layers: &HashMap<Sha256Digest, LayerReads>) -> Vec<SlowContainer> {
    let rows = store.list(&Filters::default());
    let containers = rows.iter().filter(|row| row.kind == Kind::Active && is_container(&row.name));
    let slow = containers.filter_map(|container| {
        let chain = store.chain(&container.name).ok()?;
        let own = chain.iter().filter_map(|row| layers.get(&row.remote.as_ref()?.layer.task()));
        slow_container(client_key(&container.name).to_owned(), own)
    });
    slow.collect()
}

fn slow_container<'a>(id: String, layers: impl Iterator<Item = &'a LayerReads>) -> Option<SlowContainer> {
    let (waited, failed_reads) = layers
        .fold((Duration::ZERO, 0), |(waited, failed), reads| (waited + reads.waited, failed + reads.failed));
    (waited >= PERIOD.1 || failed_reads > 0).then(|| SlowContainer {
        id,
        waited_seconds: waited.min(PERIOD.0).as_secs(),
        period_seconds: PERIOD.0.as_secs(),
        failed_reads,
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn parallel_reads_count_once_and_a_stuck_one_counts_in_each_period() {
        let (reads, layer) = (SlowReads::default(), Sha256Digest([1; 32]));
        let period = || {
            slow_container(String::new(), reads.take().values())
                .map(|it| (it.waited_seconds, it.failed_reads))
        };
        let parallel = [(); 4].map(|()| reads.begin(layer));
        advance(Duration::from_secs(3)).await;
        drop(parallel);
        advance(Duration::from_secs(7)).await;
        assert_eq!(period(), None);
        let stuck = reads.begin(layer);
        for _ in 0..2 {
            advance(PERIOD.0).await;
            assert_eq!(period(), Some((10, 0)));
        }
        stuck.end(true);
        assert_eq!([period(), period()], [Some((0, 1)), None]);
        assert!(reads.layers.lock().is_empty());
    }
}
