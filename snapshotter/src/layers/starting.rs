//! The one definition of a container's start (`docs/adr/0058`). The node's background work waits while any image is starting.
//!
//! A pull begins a start, and so does the image's first container after it. A start lasts for the time that the image's trace has
//! recorded, because reads of prefetched pages are invisible. It then lasts until reads pause, and [`LONGEST`] at most.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_client::LocalClient;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Layers;

/// The pause in the reads of an image that ends its start.
const PAUSE: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(30);
/// The interval at which reads are checked and the peer is told. The peer resumes by itself after three, in case this process has died.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const LEASE: Duration = CHECK_EVERY.saturating_mul(3);
/// The images whose first container is remembered. With more, some get another start.
const MAX_STARTED: usize = 4096;

pub struct Starting {
    layers: Arc<Layers>,
    images: Mutex<StartingImages>,
    has_begun: Notify,
}

/// By the digest of the manifest.
#[derive(Default)]
struct StartingImages {
    running: HashMap<Sha256Digest, RunningStart>,
    /// Further containers of these images begin no start, so that a stream of pods cannot hold the background back.
    started: HashSet<Sha256Digest>,
}

struct RunningStart {
    layers: Vec<Sha256Digest>,
    began: Instant,
    end: Instant,
    /// The bytes that had been read of the layers at the last check.
    read_bytes: Option<u64>,
}

impl Starting {
    pub fn new(layers: Arc<Layers>) -> Self {
        Self { layers, images: Mutex::default(), has_begun: Notify::new() }
    }

    /// Notes a step of the image's pull.
    pub fn note_pull(&self, manifest: Sha256Digest, layers: Vec<Sha256Digest>) {
        self.images.lock().note_pull(manifest, layers, Instant::now());
        self.has_begun.notify_one();
    }

    /// Notes that a container's root is about to be mounted.
    pub fn note_container(&self, manifest: Sha256Digest, layers: Vec<Sha256Digest>) {
        self.images.lock().note_container(manifest, layers, Instant::now());
        self.has_begun.notify_one();
    }

    /// Notes the time for which the image's recorded start has lasted.
    pub fn expect(&self, manifest: Sha256Digest, lasts: Duration) {
        if let Some(start) = self.images.lock().running.get_mut(&manifest) {
            start.last_until(start.began + lasts);
        }
    }

    /// Returns when no image with this layer is starting. A container gets a moment to begin, because it may be waiting for the same index.
    pub async fn end_for(&self, layer: Sha256Digest) {
        let deadline = Instant::now() + LONGEST;
        sleep(PAUSE).await;
        let has_layer = |start: &RunningStart| start.layers.contains(&layer);
        while Instant::now() < deadline && self.images.lock().running.values().any(has_layer) {
            sleep(CHECK_EVERY).await;
        }
    }

    /// Ends the starts, and tells the peer while any runs. Never returns.
    pub async fn run(&self, peer: &LocalClient) {
        loop {
            self.has_begun.notified().await;
            while self.images.lock().check(|layer| self.layers.read_bytes(layer), Instant::now()) {
                // Without the peer there is no background work to hold back.
                let _ = peer.note_starts(LEASE, LEASE).await;
                sleep(CHECK_EVERY).await;
            }
        }
    }
}

impl StartingImages {
    fn note_pull(&mut self, manifest: Sha256Digest, layers: Vec<Sha256Digest>, now: Instant) {
        self.started.remove(&manifest);
        self.running
            .entry(manifest)
            .or_insert_with(|| RunningStart::new(layers, now))
            .last_until(now + PAUSE);
    }

    fn note_container(&mut self, manifest: Sha256Digest, layers: Vec<Sha256Digest>, now: Instant) {
        if self.started.len() >= MAX_STARTED {
            self.started.clear();
        }
        if self.started.insert(manifest) {
            self.running.insert(manifest, RunningStart::new(layers, now));
        }
    }

    /// Forgets the starts that are over. Returns true if any is left.
    fn check(&mut self, read_bytes: impl Fn(Sha256Digest) -> u64, now: Instant) -> bool {
        self.running.retain(|_, start| {
            let bytes = start.layers.iter().map(|layer| read_bytes(*layer)).sum();
            if start.read_bytes.replace(bytes).is_some_and(|before| before != bytes) {
                start.last_until(now + PAUSE);
            }
            now < start.end
        });
        !self.running.is_empty()
    }
}

impl RunningStart {
    fn new(layers: Vec<Sha256Digest>, now: Instant) -> Self {
        Self { layers, began: now, end: now + PAUSE, read_bytes: None }
    }

    fn last_until(&mut self, end: Instant) {
        self.end = self.end.max(end).min(self.began + LONGEST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: Sha256Digest = Sha256Digest([1; 32]);

    /// The seconds in which an image is starting that was pulled at 0. Its containers are mounted at the given seconds.
    fn starting_at(containers: &[u64], recorded: u64, reads_until: u64) -> Vec<u64> {
        let (mut images, pulled) = (StartingImages::default(), Instant::now());
        images.note_pull(IMAGE, vec![IMAGE], pulled);
        let is_starting = |second: &u64| {
            let now = pulled + Duration::from_secs(*second);
            if containers.contains(second) {
                images.note_container(IMAGE, vec![IMAGE], now);
                let lasts = Duration::from_secs(recorded);
                images.running.values_mut().for_each(|start| start.last_until(start.began + lasts));
            }
            images.check(|_| reads_until.min(*second), now)
        };
        (0..100).filter(is_starting).collect()
    }

    #[test]
    fn a_start_lasts_as_recorded_then_until_reads_pause_and_never_long() {
        let every_second = Vec::from_iter(0..100);
        for (containers, recorded, reads_until, end) in [
            (&[][..], 0, 0, 2),
            (&[1], 0, 0, 3),
            (&[1], 0, 5, 7),
            (&[1], 11, 5, 12),
            (&[1], 11, 20, 22),
            (&[1], 99, 0, 31),
            (&[1], 0, 99, 31),
            (&every_second, 5, 0, 5),
        ] {
            let seconds = starting_at(containers, recorded, reads_until);
            assert_eq!(seconds, Vec::from_iter(0..end), "{containers:?} {recorded} {reads_until}");
        }
    }

    #[test]
    fn a_container_that_has_waited_long_for_its_layers_gets_its_own_start() {
        assert_eq!(starting_at(&[60, 80], 3, 0), [0, 1, 60, 61, 62]);
    }
}
