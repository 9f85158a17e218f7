//! Brings what is missing of an open layer: from what lies on this disk already, else from the swarm.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_image::Chunk;
use d7y_peer_core::policy::{LONGEST_START, REFILL_AFTER, REFILL_LASTS, REFILL_ROUNDS, TURN_CHUNKS};
use d7y_store::{DiskLag, Recovered, Scrubbed, StoreError, StoredTask};
use d7y_types::{ByteRange, Caller, Lane, TaskId};

use super::Downloader;
use crate::fetch::handle::{Brought, Command, FetchError, Giver, Interest, ReadKind, unreadable};

/// Chunks that were no longer here as they were.
#[derive(Debug, Default)]
pub struct Lost {
    pub data: Vec<u32>,
    pub frames: Vec<u32>,
}

impl Lost {
    pub fn note(&mut self, number: u32, look: &Scrubbed) {
        self.data.extend(look.data_lost.then_some(number));
        self.frames.extend(look.frame_lost.then_some(number));
    }

    pub fn is_empty(&self) -> bool {
        self.data.is_empty() && self.frames.is_empty()
    }
}

impl Downloader {
    /// Makes a range of the device readable: from what this node has of it, else from the swarm. Has no end of its own: the
    /// caller drops it at the read's deadline.
    pub async fn ensure_range(
        &self,
        task: &Arc<StoredTask>,
        range: ByteRange,
        caller: Option<Caller>,
    ) -> Result<Brought, FetchError> {
        let _awake = self.wake(task).await?;
        let chunks = task.chunks_in(range).map_err(unreadable)?;
        self.ensure_readable(task, chunks.collect(), ReadKind::Pieces, caller).await
    }

    /// The same for the next part of a download that goes on to the end: it is traded with other nodes.
    pub(crate) async fn ensure_next_range(
        &self,
        task: &Arc<StoredTask>,
        part: ByteRange,
        lane: Lane,
    ) -> Result<Brought, FetchError> {
        let _awake = self.wake(task).await?;
        let chunks = task.chunks_in(part).map_err(unreadable)?;
        self.ensure_readable(task, chunks.collect(), ReadKind::Download(lane), None).await
    }

    /// Each of the chunks is on the device afterwards, or in the result's `uncached`.
    pub(super) async fn ensure_readable(
        &self,
        task: &Arc<StoredTask>,
        mut missing: Vec<u32>,
        kind: ReadKind,
        caller: Option<Caller>,
    ) -> Result<Brought, FetchError> {
        let mut brought = Brought::default();
        loop {
            let fetch = async |wanted| self.fetcher().ensure_fetched(task, wanted, kind, caller).await;
            let more = self.ensure_chunks(task, missing.clone().into_iter(), fetch).await?;
            brought.last_from = more.last_from.or(brought.last_from);
            missing.retain(|number| more.uncached.iter().all(|(uncached, _)| uncached != number));
            brought.uncached.extend(more.uncached);
            missing.retain(|number| match task.read_unwritten(*number) {
                Some(data) => {
                    brought.uncached.push((*number, data));
                    false
                }
                None => !task.readable().get(*number),
            });
            // Another reader may have had a chunk first, so that it was discarded before this one looked.
            if missing.is_empty() || !task.has_discarded() {
                return Ok(brought);
            }
        }
    }

    /// The chunk table of a layer, which stays in memory for as long as somebody has it. It may have to come from the disk.
    pub async fn wake(&self, task: &Arc<StoredTask>) -> Result<Arc<[Chunk]>, FetchError> {
        if let Some(held) = task.held_chunks() {
            return Ok(held);
        }
        let task = task.clone();
        let read = tokio::task::spawn_blocking(move || task.chunks()).await;
        read.map_err(|_| FetchError::Stopping)?.map_err(unreadable)
    }

    /// Makes all of a task readable, none of it before the rest, and no faster than its limit says. Ends when the store refuses a piece,
    /// or when all are written.
    pub async fn make_whole(&self, task: &Arc<StoredTask>, lane: Lane) -> Result<Brought, FetchError> {
        for _ in 0..REFILL_ROUNDS {
            let is_refill = task.has_discarded() && !task.readable().is_full();
            if is_refill {
                // The readers that have outrun the disk need the link first.
                let _ = tokio::time::timeout(REFILL_AFTER, self.store.disk_catches_up()).await;
            }
            let fetch = Box::pin(self.fetch_missing(task, lane));
            // A download that is slow on purpose would keep its turn for hours.
            let is_slowed = lane == Lane::Background || self.is_rate_limited(task);
            let brought = match is_refill && !is_slowed && task.reference().is_verbatim() {
                true => self.refills.run(fetch, || task.readable().count()).await?,
                false => fetch.await?,
            };
            if brought.uncached.is_empty() {
                task.writes_end().await;
            }
            if !brought.uncached.is_empty() || task.readable().is_full() || !task.has_discarded() {
                return Ok(brought);
            }
        }
        Err(FetchError::Deadline)
    }

    /// Fetches again what this peer has discarded of a new file: from peers if they have it, and otherwise from the origin.
    pub(crate) fn refill_after_discards(self: &Arc<Self>, file: &Arc<StoredTask>) {
        if !(self.config.seed || self.config.background)
            || !file.reference().is_verbatim()
            || file.readable().is_full()
            || !(file.is_writing() || file.has_discarded())
        {
            return;
        }
        let (this, writes_end, file) = (self.clone(), file.writes_end(), Arc::downgrade(file));
        let refill = async move {
            writes_end.await;
            // Other nodes wait for a seed. On a node, a command that saves further files needs the disk first.
            if !this.config.seed {
                this.store.disk_catches_up().await;
            }
            let file = file.upgrade().filter(|file| file.has_discarded())?;
            Some(this.make_whole(&file, Lane::Preheat).await)
        };
        self.context.parts.tasks.background("refill a file", async move {
            let _ = tokio::time::timeout(REFILL_LASTS, refill).await;
        });
    }

    /// The reason why a file is not completely cached, if it is not. The completer reports on the layers of images.
    pub fn why_incomplete(&self, file: &StoredTask) -> Option<String> {
        let cause = match (file.has_discarded(), file.is_writing()) {
            (true, _) => "the disk was too slow for some pieces, and they were not downloaded again yet",
            (false, true) => "pieces wait in memory for the disk",
            (false, false) => "only parts were requested, or the download has not finished",
        };
        let cause =
            || self.context.reads.metrics.tally.obstacle(file.digest()).unwrap_or_else(|| cause.into());
        (file.reference().is_verbatim() && file.missing_chunks() > 0).then(cause)
    }

    async fn fetch_missing(&self, layer: &Arc<StoredTask>, lane: Lane) -> Result<Brought, FetchError> {
        let (all, chunks) = (0..layer.chunk_count(), self.wake(layer).await?);
        let fetch = async |mut wanted: Vec<u32>| {
            let (task, mut brought) = (layer.digest(), Brought::default());
            wanted.sort_unstable();
            while !wanted.is_empty() && brought.uncached.is_empty() {
                let count = self.context.reads.rates.pay_ahead(task, &wanted, &chunks).await;
                let now = wanted.drain(..count).collect();
                brought.uncached =
                    self.fetcher().ensure_fetched(layer, now, ReadKind::Stored(lane), None).await?.uncached;
            }
            Ok(brought)
        };
        self.ensure_chunks(layer, all, fetch).await
    }

    /// Brings what is missing of these chunks, with `fetch` what is nowhere on this disk.
    pub(super) async fn ensure_chunks(
        &self,
        task: &Arc<StoredTask>,
        chunks: impl Iterator<Item = u32>,
        fetch: impl AsyncFnOnce(Vec<u32>) -> Result<Brought, FetchError>,
    ) -> Result<Brought, FetchError> {
        let missing: Vec<u32> = chunks.filter(|number| !task.has_data(*number)).collect();
        if missing.is_empty() {
            return Ok(Brought::default());
        }
        self.dedup.look(task).await;
        let (here, mut wanted): (Vec<u32>, Vec<u32>) =
            missing.into_iter().partition(|number| task.may_be_here(*number));
        let mut last_from = None;
        if !here.is_empty() {
            let (lost, reused) = self.recover(task, here).await;
            wanted.extend(lost);
            last_from = reused.then_some(Giver::OtherLayer);
        }
        if wanted.is_empty() {
            return Ok(Brought { last_from, ..Brought::default() });
        }
        // After a restart of the peer, containers read from layers that nobody has opened since.
        self.engage(task).await;
        fetch(wanted).await
    }

    /// Brings those of the chunks that these layers have in the background, in this order and behind those that readers wait for.
    pub(crate) fn prefetch(self: &Arc<Self>, layers: &[Arc<StoredTask>], chunks: &[(TaskId, u32)]) {
        let layers: HashMap<_, _> = layers.iter().map(|layer| (layer.digest(), layer.clone())).collect();
        let exists =
            |(task, number): &&(TaskId, u32)| layers.get(task).is_some_and(|it| *number < it.chunk_count());
        let (this, mut chunks) = (self.clone(), chunks.iter().filter(exists).copied().collect::<Vec<_>>());
        if chunks.is_empty() {
            return;
        }
        self.context.parts.tasks.background("prefetch", async move {
            this.fetcher().send(Command::Prefetch(chunks.clone())).await;
            // The loop leaves out the chunks that another layer has.
            chunks.retain(|(task, number)| {
                !layers[task].has_data(*number) && layers[task].may_be_here(*number)
            });
            let mut lag = this.store.watch_disk();
            for batch in chunks.chunk_by(|one, next| one.0 == next.0).flat_map(|run| run.chunks(TURN_CHUNKS))
            {
                // Readers copy their own chunks, and the background copies the rest.
                if tokio::time::timeout(LONGEST_START, lag.wait_for(|lag| *lag == DiskLag::None))
                    .await
                    .is_err()
                {
                    return;
                }
                this.recover(&layers[&batch[0].0], batch.iter().map(|(_, number)| *number).collect()).await;
            }
        });
    }

    /// Fetches what the disk has lost. Data with the urgency of a read: the device may be mounted, and then nobody asks.
    pub async fn refetch(&self, task: &Arc<StoredTask>, lost: Lost) -> Result<(), FetchError> {
        if !lost.frames.is_empty() {
            self.fetcher().send(Command::Add(task.clone(), Interest::Refetch(lost.frames))).await;
        }
        if lost.data.is_empty() {
            return Ok(());
        }
        task.write_through();
        self.engage(task).await;
        let deadline = self.config.policy().refetch_within();
        let fetch = self.fetcher().ensure_fetched(task, lost.data, ReadKind::Pieces, None);
        tokio::time::timeout(deadline, fetch).await.map_err(|_| FetchError::Deadline)?.map(drop)
    }

    /// Replaces a damaged index: from another peer that has the layer, else the layer goes and is opened anew when it is
    /// wanted. False when neither can be done, because it is mounted and nobody else has it.
    pub async fn replace_index(&self, task: &Arc<StoredTask>) -> Result<bool, StoreError> {
        for parent in self.fetcher().holders(task.digest()).await {
            match self.receive_index(&parent.address, task).await {
                Ok(()) => return Ok(true),
                Err(failure) => {
                    tracing::debug!(parent = %parent.address, error = failure.message, "failed to download a layer's or file's index from a parent peer");
                }
            }
        }
        let (store, damaged) = (self.store.clone(), task.clone());
        // The process is ending: nothing is dropped.
        tokio::task::spawn_blocking(move || store.drop_damaged(&damaged)).await.unwrap_or(Ok(false))
    }

    /// Returns those of the chunks that are not on this disk after all, and true if dedup took any of the rest from another layer.
    async fn recover(&self, task: &Arc<StoredTask>, numbers: Vec<u32>) -> (Vec<u32>, bool) {
        let (store, known, asked) = (self.store.clone(), task.clone(), numbers.clone());
        let recover = move || asked.iter().map(|number| store.recover(&known, *number)).collect::<Vec<_>>();
        let Ok(outcomes) = tokio::task::spawn_blocking(recover).await else { return (numbers, false) };
        let (mut lost, mut reused) = (Vec::new(), false);
        for (number, outcome) in numbers.into_iter().zip(outcomes) {
            match outcome {
                Ok(Recovered::Here) => {}
                Ok(Recovered::OtherLayer) => {
                    reused = true;
                    if task.has_frame(number) {
                        self.context.haves.announce(task.pack(), number);
                    }
                }
                Ok(Recovered::No) | Err(_) => lost.push(number),
            }
        }
        (lost, reused)
    }
}
