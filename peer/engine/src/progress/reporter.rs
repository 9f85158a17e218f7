//! The reports from the worker of an opening to those who wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_image::Signature;
use d7y_peer_core::policy::{LOOK_FOR_FOLLOWERS, STOP_CHECK_EVERY, STOP_SPREADS};
use d7y_store::Staging;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::progress::meter::Meter;
use crate::progress::{Outcome, Progress, Provenance, WORKING_EVERY};

/// The writing end of an opening's progress.
#[derive(Clone)]
pub struct Reporter {
    progress: watch::Sender<Progress>,
    /// Cancelled when nobody needs the layer any more.
    pub given_up: CancellationToken,
    pub wanted_here: Arc<AtomicBool>,
    pub preheat: watch::Sender<PreheatInterest>,
    pub meter: Arc<Meter>,
}

/// The part that preheats have in an opening.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreheatInterest {
    Absent,
    /// A preheat of this peer has asked. That outlasts a job which is lost or replaced, so that its next order does not begin again.
    Wanted,
    /// A preheat of any peer was stopped at this time.
    Stopped(Instant),
}

impl Reporter {
    /// With the end that is read. `wanted_here`: this node's own wants it.
    pub fn new(wanted_here: bool) -> (watch::Receiver<Progress>, Self) {
        let (send, progress) = watch::channel(Progress::default());
        let (given_up, wanted_here) = (CancellationToken::new(), Arc::new(AtomicBool::new(wanted_here)));
        let (preheat, meter) = (watch::Sender::new(PreheatInterest::Absent), send.borrow().meter.clone());
        (progress, Self { progress: send, given_up, wanted_here, preheat, meter })
    }

    /// Returns when all who wanted the layer have gone, and none of them was this node's own. A download from the origin goes on while
    /// its early pieces, which would be lost, are worth it.
    pub async fn deserted(&self) {
        tokio::select! {
            () = self.stays_deserted() => {}
            () = self.deserted_after_stop() => {}
        }
    }

    async fn deserted_after_stop(&self) {
        let mut preheat = self.preheat.subscribe();
        let is_recent =
            |it: &PreheatInterest| matches!(it, PreheatInterest::Stopped(at) if at.elapsed() < STOP_SPREADS);
        loop {
            let _ = preheat.wait_for(is_recent).await.map(drop);
            let mut every = tokio::time::interval(STOP_CHECK_EVERY);
            while is_recent(&preheat.borrow()) {
                if self.is_deserted() {
                    return;
                }
                every.tick().await;
            }
        }
    }

    fn is_deserted(&self) -> bool {
        let early =
            Some(self.progress.borrow().clone()).filter(Progress::reads_origin).and_then(|it| it.early);
        self.followers() == 0 && early.is_none_or(|it| !it.are_worth_keeping())
    }

    async fn stays_deserted(&self) {
        let mut was_deserted = false;
        let mut every = tokio::time::interval_at(Instant::now() + LOOK_FOR_FOLLOWERS, LOOK_FOR_FOLLOWERS);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            let is_deserted = self.is_deserted();
            // One check alone may fall between a broken connection and the next one.
            if is_deserted && was_deserted {
                return;
            }
            was_deserted = is_deserted;
        }
    }

    /// The number of callers that wait for the opening. It is at least one if this node wants the layer.
    pub fn followers(&self) -> u32 {
        // The list of openings follows, too.
        let waiting = self.progress.receiver_count().saturating_sub(1) as u32;
        let is_preheated = *self.preheat.borrow() == PreheatInterest::Wanted;
        waiting.max((is_preheated || self.wanted_here.load(Ordering::Relaxed)).into())
    }

    /// The same with the peers that get a file through other followers.
    pub fn waiting_peers(&self) -> u32 {
        let lined_up = self.progress.borrow().relay.lock().lined_up();
        self.followers().max(lined_up as u32)
    }

    /// Changes the progress, and wakes those who watch it.
    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    /// The progress at present. It is locked until the result is dropped.
    pub fn current(&self) -> watch::Ref<'_, Progress> {
        self.progress.borrow()
    }

    /// Shows what another opening shows until that has ended. Nothing of its own: who only waits is no sign of life.
    pub async fn follow(&self, mut other: watch::Receiver<Progress>) {
        let (mut signs, mut headway) = (0, 0);
        loop {
            let now = other.borrow_and_update().clone();
            if now.outcome.is_some() {
                return;
            }
            self.follows(now.chain.iter().cloned());
            if now.supplied {
                self.supplied();
            } else if now.is_queued {
                self.queued();
            }
            let is_alive = std::mem::replace(&mut signs, now.signs) != now.signs;
            if std::mem::replace(&mut headway, now.headway()) < now.headway() {
                self.parent_supplied();
            } else if is_alive {
                self.working();
            }
            if other.changed().await.is_err() {
                return;
            }
        }
    }

    pub fn supplied(&self) {
        self.progress.send_if_modified(|progress| !std::mem::replace(&mut progress.supplied, true));
    }

    pub fn queued(&self) {
        self.progress.send_if_modified(|progress| !std::mem::replace(&mut progress.is_queued, true));
    }

    /// A peer that reads the origin for others says that it cannot.
    pub fn refused(&self, why: &str) {
        self.update(|it| (it.refused, it.is_queued) = ((it.refused.0 + 1, why.into()), false));
    }

    pub fn staging(&self, staging: &Arc<Staging>) {
        self.update(|progress| {
            progress.staging = Some(staging.clone());
            // Of a file that was begun before some are here already.
            progress.staged_chunks = staging.len();
            (progress.signatures, progress.early, progress.is_full, progress.provenance) = Default::default();
        });
    }

    /// Says how the staged chunks have come, unless that was said since [`Self::staging`].
    pub fn came(&self, provenance: impl FnOnce() -> Provenance) {
        self.progress.send_if_modified(|progress| {
            let is_new = progress.provenance.is_none();
            progress.provenance.get_or_insert_with(|| Arc::new(provenance()));
            is_new
        });
    }

    /// Blocks.
    pub fn staged(&self, chunks: u32) {
        let early = self.progress.borrow().early.clone();
        early.inspect(|early| early.note_staged(chunks));
        self.update(|progress| {
            progress.staged_chunks = chunks;
            progress.signs += 1;
        });
    }

    pub fn signed(&self, pieces: u32, signature: Signature) {
        self.update(|progress| _ = progress.signatures.lock().insert(pieces, signature));
    }

    pub fn working(&self) {
        self.update(|progress| progress.signs += 1);
    }

    /// A sign of life which says that pieces have come to the parent.
    pub fn parent_supplied(&self) {
        self.update(|progress| {
            progress.supplies += 1;
            progress.signs += 1;
        });
    }

    /// Says of whom the layer is received from now on, and of whom that peer receives it.
    pub fn follows(&self, chain: impl IntoIterator<Item = String>) {
        let chain: Arc<[String]> = chain.into_iter().collect();
        self.progress
            .send_if_modified(|progress| std::mem::replace(&mut progress.chain, chain) != progress.chain);
    }

    /// Sets [`Progress::width`].
    pub fn receives_over(&self, width: u32) {
        self.progress.send_if_modified(|progress| std::mem::replace(&mut progress.width, width) != width);
    }

    /// Notes that this peer reads the origin, so that it lines its followers up by zone.
    pub fn reads_in(&self, zone: Option<Arc<str>>) {
        self.progress.borrow().relay.lock().reads_in(zone);
    }

    /// Shows that this very peer is at work, for as long as it is.
    pub async fn while_working<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut every = tokio::time::interval(WORKING_EVERY);
        loop {
            tokio::select! {
                done = &mut work => return done,
                _ = every.tick() => self.working(),
            }
        }
    }

    /// Lets go of what is staged, where blocking is allowed: the last one who does removes its directory, and a frozen disk takes its time.
    pub async fn let_go(&self) {
        let mut staging = None;
        self.progress.send_if_modified(|progress| {
            (staging, progress.early) = (progress.staging.take(), None);
            false
        });
        if staging.is_some() {
            let _ = tokio::task::spawn_blocking(move || drop(staging)).await;
        }
    }

    pub fn end(&self, outcome: Outcome) {
        self.update(|progress| {
            (progress.staging, progress.early) = (None, None);
            progress.outcome = Some(outcome);
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deserted_after_two_checks_in_a_row_without_followers() {
        let (_progress, reporter) = Reporter::new(true);
        let mut deserted = std::pin::pin!(reporter.deserted());
        assert!(timeout(LOOK_FOR_FOLLOWERS / 2, &mut deserted).await.is_err());
        for (is_wanted, ends) in [(true, false), (false, false), (true, false), (false, false), (false, true)]
        {
            reporter.wanted_here.store(is_wanted, Ordering::Relaxed);
            assert_eq!(timeout(LOOK_FOR_FOLLOWERS, &mut deserted).await.is_ok(), ends);
        }
    }
}
