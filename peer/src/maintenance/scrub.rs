//! Goes round all layers on this disk and looks for damage, slowly enough not to be felt.
//!
//! One task, one layer after the other, in no order: a peer that is restarted often begins elsewhere each time. What the
//! store cannot mend itself is fetched, and asked for again and again when nobody gives it: who has the device mounted asks
//! nobody. Nothing is remembered over a restart.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d7y_store::{Scrub, Scrubbed, Store, StoreError, StoredTask};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::ScrubConfig;
use crate::services::Services;
use d7y_peer_engine::failure::chain;
use d7y_peer_engine::fetch::downloader::ensure::Lost;

/// Chunks read in one turn, 1 to 2 MiB.
const TURN_CHUNKS: usize = 16;
/// A start is when containers start, too: they have the disk first.
const FIRST_AFTER: Duration = Duration::from_secs(600);
/// So many times the patience of a node pass before what nobody gave is asked for again.
const ASK_AGAIN: u32 = 60;

pub struct Scrubber {
    services: Arc<Services>,
    store: Arc<Store>,
    settings: watch::Receiver<ScrubConfig>,
    /// Data that the disk lost and nobody gave: no more than the layers have chunks.
    pending_repairs: Vec<PendingRepair>,
    asked: Instant,
}

struct PendingRepair {
    task: Weak<StoredTask>,
    chunks: Vec<u32>,
}

impl Scrubber {
    pub fn new(services: Arc<Services>, store: Arc<Store>, settings: watch::Receiver<ScrubConfig>) -> Self {
        Self { services, store, settings, pending_repairs: Vec::new(), asked: Instant::now() }
    }

    pub async fn run(mut self) {
        let started = Instant::now();
        rest(&mut self.settings, started, FIRST_AFTER).await;
        loop {
            let began = Instant::now();
            // Weak: a pass takes hours, and an evicted layer must not keep its space.
            let layers: Vec<_> = self.store.tasks().iter().map(Arc::downgrade).collect();
            for task in layers {
                // Since the pass began another may have taken its place, under the same name.
                let Some(task) = task.upgrade().filter(|task| self.store.holds(task)) else { continue };
                if let Err(error) = self.scrub(&task).await
                    && self.store.holds(&task)
                {
                    tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to check a cached layer for disk corruption");
                }
            }
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.services.metrics.scrub_finished_timestamp_seconds.set(now.as_secs());
            loop {
                let again = self.asked + self.services.origin_fallback_after * ASK_AGAIN;
                tokio::select! {
                    () = rest(&mut self.settings, began, Duration::MAX) => break,
                    () = tokio::time::sleep_until(again), if !self.pending_repairs.is_empty() => {}
                }
                self.ask_again().await;
            }
        }
    }

    /// At its time, one layer after the other.
    async fn ask_again(&mut self) {
        if self.pending_repairs.is_empty()
            || self.asked.elapsed() < self.services.origin_fallback_after * ASK_AGAIN
        {
            return;
        }
        for PendingRepair { task, mut chunks } in std::mem::take(&mut self.pending_repairs) {
            let Some(task) = task.upgrade().filter(|task| self.store.holds(task)) else {
                continue;
            };
            chunks.retain(|number| !task.readable().get(*number));
            self.refetch(&task, Lost { data: chunks, ..Lost::default() }).await;
        }
        self.asked = Instant::now();
    }

    async fn scrub(&mut self, task: &Arc<StoredTask>) -> Result<(), StoreError> {
        let (store, of) = (self.store.clone(), task.clone());
        let begun = blocking(move || {
            let scrub = Scrub::begin(&store, &of)?;
            let index_whole = scrub.check_files()?;
            Ok((scrub, index_whole))
        });
        let Some((mut scrub, index_whole)) = begun.await? else { return Ok(()) };
        if !index_whole && !self.services.engine.downloader.replace_index(task).await? {
            tracing::warn!(layer = %task.digest(), "a mounted layer has a damaged index; restart d7y-peer to download it again");
        }
        let numbers: Vec<u32> = (0..task.chunk_count()).collect();
        for numbers in numbers.chunks(TURN_CHUNKS) {
            if !self.store.holds(task) {
                return Ok(());
            }
            let (numbers, began) = (numbers.to_vec(), Instant::now());
            let looks = {
                // Hashing for readers has its turn, too.
                let _turn = self.services.engine.downloader.hashing_turn().await;
                let look = move || {
                    let looks: Result<Vec<(u32, Scrubbed)>, StoreError> =
                        numbers.into_iter().map(|number| Ok((number, scrub.check(number)?))).collect();
                    looks.map(|looks| (scrub, looks))
                };
                blocking(look).await?
            };
            let Some((again, looks)) = looks else { return Ok(()) };
            scrub = again;
            let mut lost = Lost::default();
            looks.iter().for_each(|(number, look)| lost.note(*number, look));
            self.refetch(task, lost).await;
            self.ask_again().await;
            let bytes = looks.iter().map(|(_, look)| look.read_bytes).sum();
            self.pace(began, bytes).await;
        }
        Ok(())
    }

    async fn refetch(&mut self, task: &Arc<StoredTask>, lost: Lost) {
        if lost.is_empty() {
            return;
        }
        let mut chunks = lost.data.clone();
        let Err(error) = self.services.engine.downloader.refetch(task, lost).await else { return };
        tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to download damaged chunks again");
        chunks.retain(|number| !task.readable().get(*number));
        if self.pending_repairs.is_empty() {
            self.asked = Instant::now();
        }
        let task = Arc::downgrade(task);
        match self.pending_repairs.iter_mut().find(|pending| pending.task.ptr_eq(&task)) {
            Some(pending_repairs) => pending_repairs.chunks.extend(chunks),
            None => self.pending_repairs.push(PendingRepair { task, chunks }),
        }
    }

    /// Waits until so many bytes may have been read since then.
    async fn pace(&mut self, began: Instant, bytes: u64) {
        self.services.metrics.scrubbed_bytes.inc_by(bytes);
        let rate = self.settings.borrow().rate.as_u64();
        if rate == 0 {
            rest(&mut self.settings, began, Duration::ZERO).await;
            return;
        }
        let pending_repairs = Duration::from_secs_f64(bytes as f64 / rate as f64);
        tokio::time::sleep(pending_repairs.saturating_sub(began.elapsed())).await;
    }
}

/// Until the interval, or less, has passed since then, and for as long as scrubbing is off.
async fn rest(settings: &mut watch::Receiver<ScrubConfig>, since: Instant, most: Duration) {
    loop {
        let ScrubConfig { rate, interval } = settings.borrow_and_update().clone();
        let left = interval.get().min(most).saturating_sub(since.elapsed());
        if rate.as_u64() > 0 && left.is_zero() {
            return;
        }
        let wait = if rate.as_u64() > 0 { left } else { Duration::MAX };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            changed = settings.changed() => if changed.is_err() {
                // The daemon stops.
                std::future::pending().await
            },
        }
    }
}

/// Nothing when the daemon stops.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<Option<T>, StoreError> {
    tokio::task::spawn_blocking(work).await.ok().transpose()
}

#[cfg(test)]
mod tests {
    use d7y_chassis::config::ByteSize;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pass_begins_at_its_time_unless_switched_off() {
        let (changes, mut settings) = watch::channel(ScrubConfig::default());
        let mut rested = async |most| {
            let began = Instant::now();
            rest(&mut settings, began, most).await;
            began.elapsed().as_secs()
        };
        assert_eq!(rested(FIRST_AFTER).await, 600);
        assert_eq!(rested(Duration::MAX).await, 24 * 3600);
        let set = |mib: u64, hours: u64| {
            changes.send_modify(|now| {
                now.rate = ByteSize::mib(mib);
                now.interval = d7y_chassis::HumanDuration::from_secs(hours * 3600);
            });
        };
        set(0, 24);
        let changing = async {
            tokio::time::sleep(Duration::from_secs(100 * 3600)).await;
            set(1, 101);
        };
        assert_eq!(tokio::join!(rested(Duration::MAX), changing).0, 101 * 3600);
    }
}
