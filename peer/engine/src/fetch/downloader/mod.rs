//! [`Downloader`], the owner of the fetch loop and of the searches for chunks on this disk.
//!
//! `ensure` and `reread` serve readers, and `missing` pods that wait for an image. `refills` queues the files with discarded pieces.
//! `back_to_source` runs the core's errands for chunks that no peer has, and `requests` has their requests to other peers.

mod back_to_source;
pub mod ensure;
pub mod missing;
mod refills;
mod requests;
mod reread;

use std::sync::Arc;
use std::time::Duration;

use d7y_peer_core::Event;
use d7y_peer_core::policy::LONGEST_START;
use d7y_store::{Store, StoredTask};
use d7y_transfer::{HaveReader, ParentWidth};
use d7y_types::{Lane, Moment, PackId};
use parking_lot::Mutex;
use tokio::sync::SemaphorePermit;

use crate::access::Access;
use crate::clock;
use crate::config::{EngineConfig, EngineParts};
use crate::decoding::Decoding;
use crate::fetch::FetchLoop;
use crate::fetch::context::FetchContext;
use crate::fetch::dedup::Dedup;
use crate::fetch::handle::{Command, Fetcher, Interest};
use crate::origin::OriginReads;

pub struct Downloader {
    config: EngineConfig,
    context: Arc<FetchContext>,
    store: Arc<Store>,
    access: Arc<Access>,
    decoding: Decoding,
    dedup: Dedup,
    refills: refills::RefillTurns,
    starts_end: Mutex<Moment>,
}

impl Downloader {
    /// Also returns the fetch loop.
    pub(crate) fn new(
        parts: &EngineParts,
        reads: &OriginReads,
        access: &Arc<Access>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + use<>) {
        let (fetcher, commands) = Fetcher::new();
        let context = FetchContext::new(parts, reads, fetcher);
        reads.store.tasks().iter().for_each(|task| context.announce(task));
        let this = Arc::new(Self {
            config: parts.config,
            context: context.clone(),
            store: reads.store.clone(),
            access: access.clone(),
            decoding: Decoding::default(),
            dedup: Dedup::new(context.clone()),
            refills: refills::RefillTurns::default(),
            starts_end: Mutex::default(),
        });
        let worker = this.clone();
        let fetch_loop = FetchLoop::new(context, Box::new(move |task, work| worker.begin(task, work)));
        (this, fetch_loop.run(commands, parts.seeds.subscribe()))
    }

    /// Tells the core that a task is about to be read. Waits only for the loop, and may be cancelled.
    pub async fn engage(&self, task: &Arc<StoredTask>) {
        self.context.begin_recheck(task);
        if self.store.present(task).is_full() || self.context.engaged.has(task) {
            return;
        }
        self.dedup.look(task).await;
        self.fetcher().engage(task.clone(), self.config.background && !self.is_rate_limited(task)).await;
    }

    /// A task with a rate limit is fetched only where it is read.
    pub(crate) fn is_rate_limited(&self, task: &StoredTask) -> bool {
        self.context.reads.rates.portion(task.digest()).is_some()
    }

    /// Holds background downloads, copies and flushes back, because the snapshotter says that containers are starting for this long.
    pub async fn note_starts(&self, lasts: Duration) {
        let end = clock::now() + lasts.min(LONGEST_START);
        *self.starts_end.lock() = end;
        self.store.note_starts(end);
        self.fetcher().feed(Event::StartsEnd(end)).await;
    }

    /// The time for which containers are still starting. The snapshotter may extend it.
    pub fn starts_last(&self) -> Duration {
        self.starts_end.lock().since(clock::now())
    }

    /// Whether the fetch loop works on the layer.
    pub(crate) fn is_engaged(&self, task: &Arc<StoredTask>) -> bool {
        self.context.engaged.has(task)
    }

    /// Tells the scheduler and the connected peers about a task that has just got its index.
    pub(crate) fn announce(&self, ready: &Arc<StoredTask>) {
        self.context.announce(ready);
        self.context.haves.announce_all(ready);
    }

    /// Fetches the `missing` pieces in the background.
    pub async fn complete(&self, task: Arc<StoredTask>, missing: Vec<u32>) {
        self.fetcher().complete_in(Lane::Preheat, task, missing).await;
    }

    /// The numbers of the pieces that arrive from now on.
    pub fn arrivals(&self, pack: PackId) -> HaveReader {
        self.context.haves.follow(pack)
    }

    /// Makes the store evict last the tasks that connected peers still lack.
    pub(crate) fn protect_followed(&self) {
        self.store.budget().set_lacked(self.context.haves.followed());
    }

    /// Starts to verify the pieces that were written before the last reboot.
    pub(crate) fn recheck(&self, task: &Arc<StoredTask>) {
        self.context.begin_recheck(task);
    }

    /// Verifies those pieces now. After each turn it awaits `rest`, which gets the turn's duration.
    /// A use of the layer meanwhile still starts a recheck at full speed.
    pub async fn recheck_in_turns<F: Future>(&self, task: &Arc<StoredTask>, rest: impl Fn(Duration) -> F) {
        self.context.recheck(task, rest).await;
    }

    /// Waits until no other maintenance task hashes stored pieces.
    pub async fn hashing_turn(&self) -> SemaphorePermit<'_> {
        self.context.hashing.acquire().await.expect("the semaphore is never closed")
    }

    pub fn dedup(&self) -> &Dedup {
        &self.dedup
    }

    /// Announces the chunks that were copied from other layers, and fetches those that could not be copied.
    pub async fn duplicates_taken(&self, task: Arc<StoredTask>) {
        self.context.haves.announce_all(&task);
        self.fetcher().send(Command::Add(task, Interest::Recount { background: true })).await;
    }

    /// The queue of the fetch loop, for the groups that send it commands of their own.
    pub fn fetcher(&self) -> &Fetcher {
        &self.context.fetcher
    }

    /// The connections that this peer may have to its parents.
    pub(crate) fn width(&self) -> &ParentWidth {
        &self.context.width
    }

    /// The memory budget that all indexes share while they are decoded.
    pub(crate) fn decoding(&self) -> &Decoding {
        &self.decoding
    }
}
