//! The state of one preheat on this peer, and its reports to the schedulers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use d7y_peer_core::is_preheat_over;
use d7y_peer_core::policy::{CLOCKS_DIFFER, KEEP_IS_FRESH};
use d7y_peer_engine::clock;
use d7y_peer_engine::cluster::Cluster;
use d7y_proto::scheduler::{EndPreheat, LayerProgress, Preheat, PreheatState};
use d7y_store::PinError;
use d7y_types::Moment;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::holdings::Holdings;
use super::plan::JobPlan;

pub(super) struct Job {
    pub order: Preheat,
    pub plan: JobPlan,
    name: Arc<str>,
    cluster: Arc<Cluster>,
    /// The time at which it was last ordered.
    ordered: Mutex<Moment>,
    /// The time since which a scheduler could have ordered it again, after the loss of the session that had ordered it.
    orphaned: Mutex<Moment>,
    /// The progress last reported for each part.
    reported: Mutex<Vec<LayerProgress>>,
    repeated: Notify,
    end: watch::Sender<Option<EndPreheat>>,
    cancelled: CancellationToken,
    /// The job's task has ended, and protects nothing any more.
    gone: CancellationToken,
    /// All parts have been done once.
    has_finished: AtomicBool,
    /// The time at which the disk took the job's keep time.
    kept_at: Mutex<Option<Moment>>,
}

impl Job {
    pub fn new(order: Preheat, plan: JobPlan, cluster: Arc<Cluster>) -> Self {
        let reported = (0..).zip(&plan.parts).map(|(part, _)| progress(part, PreheatState::Fetching));
        let reported = Mutex::new(reported.collect());
        let (repeated, end, cancelled, gone, has_finished, kept_at) = Default::default();
        let (ordered, orphaned) = (Mutex::new(clock::now()), Mutex::new(Moment::START));
        let name = order.job.as_str().into();
        Self {
            order,
            plan,
            name,
            cluster,
            ordered,
            orphaned,
            reported,
            repeated,
            end,
            cancelled,
            gone,
            has_finished,
            kept_at,
        }
    }

    /// True when the content must outlast the job, and so must not depend on other layers.
    pub fn is_lasting(&self) -> bool {
        self.order.keep_seconds > 0 || (self.order.pin_until > 0 && !self.releases())
    }

    /// True for `--pin-until 0s`, which ends the content's pin and keep time.
    pub fn releases(&self) -> bool {
        let Preheat { pin_until, keep_seconds, .. } = self.order;
        keep_seconds == 0 && (1..=now() + CLOCKS_DIFFER.as_secs()).contains(&pin_until)
    }

    /// Answers a repeated order. No part is reported as done until the job's task has found it in the store again.
    pub fn repeat(&self) {
        *self.ordered.lock() = clock::now();
        self.report_all();
        self.repeated.notify_one();
    }

    pub async fn repeated(&self) {
        self.repeated.notified().await;
    }

    pub fn report_all(&self) {
        for part in self.reported.lock().iter_mut() {
            if part.state() == PreheatState::Done {
                part.set_state(PreheatState::Fetching);
            }
            self.cluster.preheat_progress(&self.name, part.clone());
        }
    }

    /// Reports a part's progress if it has changed.
    pub fn report(&self, now: LayerProgress) {
        let mut reported = self.reported.lock();
        let before = reported.get_mut(now.layer as usize).filter(|before| **before != now);
        // Another job may have taken the name of a cancelled one.
        if let Some(before) = before.filter(|_| !self.cancelled.is_cancelled()) {
            before.clone_from(&now);
            self.cluster.preheat_progress(&self.name, now);
        }
    }

    pub fn fail(&self, part: u32, error: &str) {
        self.report(LayerProgress { error: error.to_owned(), ..progress(part, PreheatState::Failed) });
    }

    pub fn reported(&self, part: u32) -> LayerProgress {
        self.reported.lock().get(part as usize).cloned().unwrap_or_default()
    }

    pub fn note_finished(&self) {
        self.has_finished.store(true, Ordering::Relaxed);
    }

    pub fn has_finished(&self) -> bool {
        self.has_finished.load(Ordering::Relaxed)
    }

    pub fn is_kept(&self) -> bool {
        self.kept_at.lock().is_some()
    }

    pub fn orphan(&self) {
        *self.orphaned.lock() = clock::now();
    }

    /// True when the job has ended while there was no session.
    pub fn is_abandoned(&self) -> bool {
        is_preheat_over(*self.ordered.lock(), *self.orphaned.lock(), clock::now())
    }

    pub fn end(&self, end: EndPreheat) {
        self.end.send_replace(Some(end));
    }

    pub fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    /// Waits for the scheduler to end the job.
    pub async fn ended(&self) -> EndPreheat {
        let mut end = self.end.subscribe();
        end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone()).unwrap_or_default()
    }

    pub fn cancel(&self) {
        self.cancelled.cancel();
    }

    pub async fn cancelled(&self) {
        self.cancelled.cancelled().await;
    }

    /// The job's task holds this guard, for which [`Self::gone`] waits.
    pub fn running(&self) -> DropGuard {
        self.gone.clone().drop_guard()
    }

    pub async fn gone(&self) {
        self.gone.cancelled().await;
    }
}

/// Begins the keep time of these jobs. Blocks until the disk has it.
pub(super) fn keep(holdings: &Holdings, jobs: &[Arc<Job>]) -> Result<(), PinError> {
    let (store, _keeping) = (&holdings.store, holdings.keeping.lock());
    let is_due =
        |job: &&Arc<Job>| job.kept_at.lock().is_none_or(|at| clock::now().since(at) >= KEEP_IS_FRESH);
    let jobs: Vec<_> = jobs.iter().filter(is_due).collect();
    let with_time = jobs.iter().filter(|job| job.order.keep_seconds > 0);
    let until = |job: &Job| now() + u64::from(job.order.keep_seconds);
    store.budget().keep_until(&with_time.map(|job| (&job.plan.content, until(job))).collect::<Vec<_>>())?;
    jobs.iter().for_each(|job| *job.kept_at.lock() = Some(clock::now()));
    Ok(())
}

pub(super) fn progress(layer: u32, state: PreheatState) -> LayerProgress {
    LayerProgress { layer, state: state.into(), ..LayerProgress::default() }
}

/// In seconds since 1970.
fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
