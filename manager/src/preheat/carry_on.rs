//! The reconciler of jobs: it takes the lease on pending jobs, and steps each request until its jobs have ended.
//!
//! The jobs of one request may be leased to several managers. The one that has the first pending job drives them all.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::Tasks;
use d7y_manager_core::Failure;
use d7y_manager_db::entity::job;
use d7y_manager_db::{DbError, JobState, Kind, Timestamp};
use parking_lot::Mutex;

use super::driver::{Driver, Site};
use super::ending::Ending;
use super::fleet::Fleet;
use super::order::Terms;
use super::place::Schedulers;
use super::request::MAX_PIN;
use crate::channels::log_failure;
use crate::manager::Manager;
use crate::metrics::{ByKind, ByState};

/// How long a manager that was killed keeps others from its jobs.
const LEASE: Duration = Duration::from_secs(6);
/// How often leases are renewed and new jobs looked for.
const CLAIM_EVERY: Duration = Duration::from_secs(2);
/// How often ended jobs are looked through for old ones.
const PRUNE_EVERY: Duration = Duration::from_secs(10);
/// Jobs driven at once by one manager; the rest wait.
const MAX_JOBS: u64 = 256;
/// Between two looks at a job that is under way.
const STEP_EVERY: Duration = Duration::from_millis(300);
/// The same for a job whose peers make no progress.
const IDLE_STEP_EVERY: Duration = Duration::from_secs(3);
/// The interval at which a job checks whether it has become the first of its request.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// The time within which a client must create all jobs of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// What a job has left at least when a process finds it.
const LEAST_TIME: Duration = Duration::from_secs(60);

/// Drives jobs; one per manager.
#[derive(Debug)]
pub(crate) struct CarryOn {
    manager: Arc<Manager>,
    tasks: Tasks,
    site: Site,
    /// Jobs with a task of their own here.
    driven: Mutex<HashSet<i64>>,
    /// Jobs whose lease was ours when it was last looked at.
    held: Mutex<HashSet<i64>>,
}

/// The state of the task that has a job's lease.
struct Holding<'a> {
    since: Instant,
    deadline: Option<Instant>,
    /// The cause of the job whose holder drives this one.
    leader: Option<String>,
    driver: Option<Driver<'a>>,
}

/// The row's times are of the wall clock, which may have jumped since. A job that seems to be late therefore still gets some time.
fn deadline_of(job: &job::Model, wall: Timestamp) -> Instant {
    let millis = |span: i64| Duration::from_millis(u64::try_from(span).unwrap_or(0));
    let all = millis(job.deadline_at.saturating_sub(job.created_at));
    Instant::now() + millis(job.deadline_at.saturating_sub(wall.0)).clamp(all.min(LEAST_TIME), all)
}

impl CarryOn {
    pub fn new(manager: Arc<Manager>, tasks: Tasks) -> Arc<Self> {
        let schedulers = Schedulers::new(manager.identity.clone());
        let site = Site { manager: manager.clone(), schedulers, fleet: Fleet::default() };
        Arc::new(Self { manager, tasks, site, driven: Mutex::default(), held: Mutex::default() })
    }

    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_claiming(), self.keep_pruning());
    }

    async fn keep_claiming(self: &Arc<Self>) {
        let holder = hex::encode(rand::random::<[u8; 8]>());
        loop {
            match self.manager.db.claim(&holder, LEASE, MAX_JOBS).await {
                Ok(jobs) => self.drive_all(jobs),
                // Another replica may take them over; the pulse tells of the outage.
                Err(DbError::Unavailable(..)) => self.held.lock().clear(),
                Err(error) => log_failure("failed to claim pending preheat jobs in the database", &error),
            }
            self.show().await;
            let _ = tokio::time::timeout(CLAIM_EVERY, self.manager.new_job.notified()).await;
        }
    }

    /// Old jobs go, so that the database is bounded.
    async fn keep_pruning(&self) {
        let jobs = &self.manager.config.jobs;
        loop {
            let horizon = self.manager.clock.steady().minus(jobs.keep_for.get());
            let pinned_since = self.manager.clock.wall().minus(MAX_PIN);
            match self.manager.db.prune_jobs(horizon, jobs.keep_most.get().into(), pinned_since).await {
                Ok(0) => {}
                Ok(jobs) => tracing::info!(jobs, "removed old preheat jobs from the database"),
                Err(error) => log_failure("cannot remove old preheat jobs from the database", &error),
            }
            self.site.fleet.remember_labels(&self.manager);
            tokio::time::sleep(PRUNE_EVERY).await;
        }
    }

    /// Keeps the metrics true; what cannot be counted now is counted next time.
    async fn show(&self) {
        let Manager { db, metrics, .. } = &*self.manager;
        for (state, count) in db.count_jobs().await.unwrap_or_default() {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            metrics.jobs.get_or_create(&ByState { state }).set(count);
        }
        for (kind, of) in [("scheduler", Kind::Scheduler), ("seed", Kind::Seed)] {
            if let Ok(alive) = self.manager.alive(of).await {
                let count = i64::try_from(alive.len()).unwrap_or(i64::MAX);
                metrics.members.get_or_create(&ByKind { kind }).set(count);
            }
        }
    }

    fn drive_all(self: &Arc<Self>, jobs: Vec<job::Model>) {
        *self.held.lock() = jobs.iter().map(|job| job.id).collect();
        for job in jobs {
            if !self.driven.lock().insert(job.id) {
                continue;
            }
            let (this, stopping) = (self.clone(), self.tasks.shutdown().stopping());
            self.tasks.detach("job", async move {
                stopping.run_until_cancelled(this.drive(job.id)).await;
                this.driven.lock().remove(&job.id);
            });
        }
    }

    async fn drive(&self, id: i64) {
        tracing::info!(job = id, "running a preheat job");
        let mut holding = Holding { since: Instant::now(), deadline: None, leader: None, driver: None };
        while self.held.lock().contains(&id) {
            let pause = match self.step(id, &mut holding).await {
                Ok(Some(pause)) => pause,
                Ok(None) => break,
                Err(error) => {
                    log_failure(format!("a step of the preheat job {id} failed and will be retried"), &error);
                    // A write may have succeeded although its answer was lost.
                    holding.driver = None;
                    IDLE_STEP_EVERY
                }
            };
            tokio::time::sleep(pause).await;
        }
        // A user may have cancelled it.
        if let Ok(Some(job)) = self.manager.db.job(id).await
            && job.state != JobState::Pending
        {
            self.site.tell_end(&job).await;
        }
    }

    /// Returns the pause before the next step, or None if the job has ended.
    async fn step<'a>(&'a self, id: i64, holding: &mut Holding<'a>) -> Result<Option<Duration>, DbError> {
        let db = &self.manager.db;
        let Some(job) = db.job(id).await?.filter(|job| job.state == JobState::Pending) else {
            return Ok(None);
        };
        let deadline = *holding.deadline.get_or_insert_with(|| deadline_of(&job, self.manager.clock.wall()));
        if holding.leader.is_some() {
            let leader = db.jobs_caused_by(holding.leader.as_slice()).await?;
            if leader.iter().any(|job| job.state == JobState::Pending) {
                return Ok(Some(FOLLOW_EVERY));
            }
        }
        let (mut pending, mut failure, mut has_failed) = (vec![id], Failure::WhenAllPeersHaveEnded, false);
        if let Some(request) = Terms::of(&job).and_then(|terms| terms.request) {
            let causes = request.causes(job.user_id);
            let members = db.jobs_caused_by(&causes).await?;
            pending = members.iter().filter(|job| job.state == JobState::Pending).map(|job| job.id).collect();
            pending.sort_unstable();
            if pending.first() != Some(&id) {
                let leader = members.into_iter().find(|job| Some(&job.id) == pending.first());
                holding.leader = leader.map(|job| job.cause);
                return Ok(Some(FOLLOW_EVERY));
            }
            // A job with placements had a complete request. Members that have ended may be pruned later.
            if members.len() < causes.len() && holding.driver.is_none() && db.placements(id).await?.is_empty()
            {
                if holding.since.elapsed() > REQUEST_TIMEOUT || Instant::now() > deadline {
                    let note =
                        format!("only {} of the request's {} jobs were created", members.len(), causes.len());
                    let ending =
                        |job: &i64| Ending { job: *job, state: JobState::Failure, note: note.clone() };
                    self.site.end(&Vec::from_iter(pending.iter().map(ending))).await?;
                }
                return Ok(Some(STEP_EVERY));
            }
            (failure, has_failed) =
                (Failure::AtOnce, members.iter().any(|job| job.state == JobState::Failure));
        }
        let driver = match holding.driver.take().and_then(|driver| driver.only(&pending)) {
            Some(driver) => driver,
            None => Driver::load(&self.site, &pending, failure, deadline).await?,
        };
        let driver = holding.driver.insert(driver);
        if has_failed {
            driver.note_failed_member();
        }
        driver.step().await?;
        Ok(Some(if driver.is_idle() { IDLE_STEP_EVERY } else { STEP_EVERY }))
    }
}
