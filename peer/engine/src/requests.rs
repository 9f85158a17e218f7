//! Requests from the daemon that the engine passes to one of its parts: the fetch loop, the running openings, or the
//! search for duplicate chunks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use d7y_chassis::quotas::{Party, Quota};
use d7y_origin::FileAccess;
use d7y_peer_core::{Event, TaskEvent};
use d7y_store::Layer;
use d7y_types::{Content, FileRef, Lane, Moment, PackId, TaskId};
use tokio::sync::{SemaphorePermit, watch};

use crate::access::Access;
use crate::blocklist::Blocklist;
use crate::entry::Engine;
use crate::failure::OpenFailure;
use crate::openings::Progress;
use crate::priorities::Priorities;
use crate::progress::Supply;

/// Settings and policies.
impl Engine {
    pub fn is_seed(&self) -> bool {
        self.config.seed
    }

    /// How long a read waits for the swarm before it goes to the origin.
    pub fn origin_fallback_after(&self) -> Duration {
        self.config.origin_fallback_after
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    pub fn priorities(&self) -> &Priorities {
        &self.priorities
    }

    pub fn blocklist(&self) -> &Blocklist {
        &self.blocklist
    }

    /// Makes `file` a task that only requests with the same headers on this node find.
    pub fn keep_private(&self, file: &mut FileRef, access: &FileAccess) {
        self.origin_reads.keep_private(file, access);
    }
}

/// Tasks whose index is not here yet.
impl Engine {
    /// The progress of the task's opening, if one is running.
    pub fn opening(&self, task: TaskId) -> Option<watch::Receiver<Progress>> {
        self.openings.running(task)
    }

    pub fn is_opening(&self, task: TaskId) -> bool {
        self.openings.is_running(task)
    }

    /// Reserves one opening in the quota of a remote peer. Returns `None` if the quota is used up.
    pub fn share_of(&self, party: &Party) -> Option<Quota> {
        self.openings.share_of(party)
    }

    /// Holds `share` until the task's opening ends.
    pub fn charge(&self, task: TaskId, share: Quota) {
        self.openings.charge(task, share);
    }

    /// Whether the task's last opening failed under another name than this one.
    pub fn failed_elsewhere(&self, content: &Content) -> bool {
        self.openings.failed_elsewhere(content)
    }

    /// Waits at most `within` to learn whether a source supplies the content.
    pub async fn supply(&self, content: &Content, within: Duration) -> Supply {
        self.openings.supply(content, within).await
    }

    /// Asks the task's seeds in turn to open it, until `replicas` of them have.
    pub async fn open_on_seeds(&self, content: &Content, mut replicas: u8) {
        for seed in self.upstream.seeds.of(content.task()) {
            if replicas > 0 && self.upstream.have_opened(&seed.address, content).await {
                replicas -= 1;
            }
        }
    }
}

/// The fetch loop.
impl Engine {
    pub async fn feed(&self, event: Event) {
        self.fetcher.feed(event).await;
    }

    pub async fn tell(&self, task: TaskId, event: TaskEvent) {
        self.fetcher.tell(task, event).await;
    }

    /// Whether the fetch loop works on the layer.
    pub fn is_engaged(&self, layer: &Arc<Layer>) -> bool {
        self.engaged.has(layer)
    }

    /// Fetches the `missing` pieces in the background.
    pub async fn complete(&self, layer: Arc<Layer>, missing: Vec<u32>) {
        self.fetcher.complete(layer, missing).await;
    }

    /// Fetches pieces in this order, behind those that readers wait for.
    pub async fn prefetch(&self, pieces: Vec<(TaskId, u32)>) {
        self.fetcher.prefetch(pieces).await;
    }

    /// Fetches pieces that another peer has requested from this one.
    pub fn want_for_another(&self, layer: Arc<Layer>, lane: Lane, pieces: Vec<u32>) {
        self.fetcher.want_for_another(layer, lane, pieces);
    }

    /// The task's last failure at its origin, if there was one after `since`.
    pub async fn origin_failure(&self, task: TaskId, since: Moment) -> Option<OpenFailure> {
        self.fetcher.origin_failure(task, since).await
    }

    /// The numbers of the pieces that arrive from now on.
    pub fn arrivals(&self, pack: PackId) -> d7y_transfer::HaveReader {
        self.haves.follow(pack)
    }
}

/// Pieces that are already on this node's disk.
impl Engine {
    /// Starts to verify the pieces that were written before the last reboot.
    pub fn recheck(&self, layer: &Arc<Layer>) {
        self.rechecker.start(layer);
    }

    /// Waits until no other maintenance task hashes stored pieces.
    pub async fn hashing_turn(&self) -> SemaphorePermit<'_> {
        self.rechecker.turn.acquire().await.expect("the semaphore is never closed")
    }

    /// Copies the layer's chunks that other layers of this node hold.
    pub async fn take_duplicates(&self, layer: &Arc<Layer>) {
        self.dedup.look_and_take(layer).await;
    }

    /// The layers with chunks to copy from other layers, found since the last call.
    pub fn layers_with_duplicates(&self) -> Vec<Weak<Layer>> {
        self.dedup.take_due()
    }

    /// Waits until [`Self::layers_with_duplicates`] has more.
    pub async fn more_duplicates(&self) {
        self.dedup.more_due().await;
    }

    /// Announces the copied chunks, and fetches those that could not be copied.
    pub async fn duplicates_taken(&self, layer: Arc<Layer>) {
        self.haves.announce_all(&layer);
        self.fetcher.recount(layer, true).await;
    }
}
