//! Records which chunks a starting container reads, and sends that access trace to the peer.

use std::sync::Arc;
use std::time::Duration;

use d7y_proto::local::RecordTrace;
use d7y_types::LayerRef;
use tokio::time::Instant;

use super::Prefetcher;
use crate::keys::{is_container, without_docker_init};
use crate::layers::Backing;
use crate::layers::announce::Announced;
use crate::meta::{RemoteLayer, Snapshot, visible};

/// A start that touches nothing new for this long is handed to the peer, so that the next node need not wait for the
/// window's end.
const TRACE_QUIET: Duration = Duration::from_secs(1);
/// A start that never pauses is handed over at this interval. `d7y image index --trace` relies on it.
const TRACE_EVERY: Duration = Duration::from_secs(3);
/// How long handing a trace to the peer may take.
const TRACE_DEADLINE: Duration = Duration::from_secs(30);

impl Prefetcher {
    /// On what the layers of a chain may stand. Nobody sees the reads of direct mounts: an image whose accesses are still
    /// to be recorded goes without them.
    pub async fn backing(&self, chain: &[Arc<Snapshot>]) -> Backing {
        let Some((top, layers)) = image_of(chain) else { return Backing::Direct };
        if self.parts.config.trace.window.get().is_zero() || self.parts.recorder.is_done(top.manifest) {
            return Backing::Direct;
        }
        match self.parts.announcer.announce(top.manifest, &top.reference, &layers, None).await {
            Ok(Announced { has_trace: true }) => Backing::Direct,
            _ => Backing::Served,
        }
    }

    /// Notes that a container on this chain is about to run. `chain` has the topmost layer first.
    pub fn note_container(&self, chain: &[Arc<Snapshot>]) {
        if let Some((top, layers)) = image_of(chain) {
            self.parts.starting.note_container(top.manifest, layers.iter().map(LayerRef::task).collect());
        }
    }

    /// Records, in the background, what the container that starts now touches. The peer adds it to the image's trace.
    pub fn trace_start(self: &Arc<Self>, key: &str, parent: &str) {
        let Ok(chain) = self.parts.store.parents(parent) else { return };
        if !is_container(key) {
            return;
        }
        let Some((top, layers)) = image_of(&chain) else { return };
        // Before the container's first read.
        let digests = layers.iter().map(|layer| layer.task());
        if self.parts.config.trace.window.get().is_zero() || !self.parts.recorder.begin(top.manifest, digests)
        {
            return;
        }
        let (this, key) = (Arc::clone(self), key.to_owned());
        self.parts.tasks.background("access trace", async move { this.trace(&key, top, layers).await });
    }

    async fn trace(&self, key: &str, top: RemoteLayer, layers: Vec<LayerRef>) {
        let announced = self.parts.announcer.announce(top.manifest, &top.reference, &layers, None).await;
        let handed_over = if announced.is_ok() { self.watch_start(key, &top).await } else { u64::MAX };
        let touched = self.parts.recorder.touched(top.manifest);
        if let Some(trace) = self.parts.recorder.end(top.manifest).filter(|_| touched > handed_over) {
            self.hand_over(trace, &top).await;
        }
    }

    /// Hands the recording over as it grows, until the container is gone or the window ends. A server that loads its weights reads
    /// more of its image after a pause. Returns the number of chunks that the peer has been told of.
    async fn watch_start(&self, key: &str, top: &RemoteLayer) -> u64 {
        let (end, mut due) =
            (Instant::now() + self.parts.config.trace.window.get(), Instant::now() + TRACE_EVERY);
        let (mut before, mut handed_over) = (0, 0);
        while Instant::now() < end && self.parts.store.get(key).is_ok() {
            tokio::time::sleep(TRACE_QUIET).await;
            let touched = self.parts.recorder.touched(top.manifest);
            let has_paused = std::mem::replace(&mut before, touched) == touched;
            if !has_paused && Instant::now() < due {
                continue;
            }
            due = Instant::now() + TRACE_EVERY;
            if let Some(trace) =
                (touched > handed_over).then(|| self.parts.recorder.so_far(top.manifest)).flatten()
            {
                self.hand_over(trace, top).await;
                handed_over = touched;
            }
        }
        handed_over
    }

    async fn hand_over(&self, trace: RecordTrace, top: &RemoteLayer) {
        if let Err(error) = self.parts.peer.record_trace(trace, TRACE_DEADLINE).await {
            let cause = &error as &dyn std::error::Error;
            tracing::info!(
                image = top.reference,
                error = cause,
                "failed to send an image's recorded read order (access trace) to the peer"
            );
        }
    }
}

/// The topmost layer of an image, which names it, and all its layers, the bottom one first. `chain` has the topmost
/// first.
fn image_of(chain: &[Arc<Snapshot>]) -> Option<(RemoteLayer, Vec<LayerRef>)> {
    let top = without_docker_init(chain).first()?.remote.clone()?;
    let layers = visible(chain).iter().rev().filter_map(|row| Some(row.remote.as_ref()?.layer.clone()));
    Some((top, layers.collect()))
}
