//! The reconciler of jobs: takes the lease on what is pending and drives it until it has ended.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::spans::About;
use d7y_chassis::{OnEnd, Tasks};
use d7y_manager_db::entity::{job, member};
use d7y_manager_db::{DbError, JobState, Kind, Lease, Timestamp};
use d7y_origin::image::{ImageName, Platform};
use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use super::access::Access;
use super::order::Terms;
use super::outcome::{Step, unfinished};
use super::pending_pods::{has_waited_enough, login_advice};
use super::place::{Answer, Schedulers, Seen, SoFar, Wanted};
use super::placed::Placed;
use super::resolve::Reader;
use super::spread::Crowd;
use crate::channels::chain;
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
/// The same when nothing has come for [`PATIENCE`], because a peer is away: the others are not to suffer for it.
const IDLE_STEP_EVERY: Duration = Duration::from_secs(3);
/// How long a job is tried although something that it needs is not there at all.
const PATIENCE: Duration = Duration::from_secs(20);
/// How the note of a job begins that had only too little time.
pub(crate) const OUT_OF_TIME: &str = "timed out";
/// What a step may take when the job's time is over: it may find that all is done.
const LAST_STEP: Duration = Duration::from_secs(2);
/// What a job has left at least when a process finds it.
const LEAST_TIME: Duration = Duration::from_secs(60);

/// Drives jobs; one per manager.
#[derive(Debug)]
pub(crate) struct CarryOn {
    manager: Arc<Manager>,
    tasks: Tasks,
    schedulers: Schedulers,
    /// Jobs with a task of their own here.
    driven: Mutex<HashSet<i64>>,
    /// Jobs whose lease was ours when it was last looked at.
    held: Mutex<HashSet<i64>>,
}

/// What a driver remembers between steps; a new one does without.
struct Driver {
    /// When the job's time is over.
    ends: Instant,
    /// By cluster and scheduler.
    seen: HashMap<(i64, i64), Seen>,
    placed: Placed,
    access: Access,
    /// Since when a cluster lacks whom the job is for.
    lacks_since: HashMap<i64, Instant>,
    /// When a layer was further than before.
    moved: Instant,
    /// Since when something is missing without which nothing can begin.
    stuck_since: Option<Instant>,
    note: String,
}

impl Driver {
    /// The row has the job's times as the wall's clock had them when it was asked for. How long it may take is true
    /// whatever that clock does; how long it has taken already, in another process, is believed only so far that a job
    /// that is found late still has some time.
    fn new(job: &job::Model, wall: Timestamp) -> Self {
        let millis = |span: i64| Duration::from_millis(u64::try_from(span).unwrap_or(0));
        let all = millis(job.deadline_at.saturating_sub(job.created_at));
        let left = millis(job.deadline_at.saturating_sub(wall.0)).clamp(all.min(LEAST_TIME), all);
        let (now, seen, access) = (Instant::now(), HashMap::new(), Access::default());
        let lacks_since = HashMap::new();
        Self {
            ends: now + left,
            seen,
            placed: Placed::default(),
            access,
            lacks_since,
            moved: now,
            stuck_since: None,
            note: String::new(),
        }
    }
}

impl CarryOn {
    pub fn new(manager: Arc<Manager>, tasks: Tasks) -> Arc<Self> {
        let schedulers = Schedulers::new(manager.identity.clone());
        Arc::new(Self { manager, tasks, schedulers, driven: Mutex::default(), held: Mutex::default() })
    }

    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_claiming(), self.keep_pruning());
    }

    async fn keep_claiming(self: &Arc<Self>) {
        let lease = Lease::new(hex::encode(rand::random::<[u8; 8]>()), LEASE);
        loop {
            match self.manager.db.claim(&lease, MAX_JOBS).await {
                Ok(jobs) => self.drive_all(jobs),
                // Another replica may take them over; the pulse tells of the outage.
                Err(DbError::Unavailable(..)) => self.held.lock().clear(),
                Err(error) => {
                    tracing::error!("failed to claim pending preheat jobs in the database: {}", chain(&error))
                }
            }
            self.show().await;
            let _ = tokio::time::timeout(CLAIM_EVERY, self.manager.new_job.notified()).await;
        }
    }

    /// Old jobs go, so that the database is bounded.
    async fn keep_pruning(&self) {
        let settings = self.manager.settings;
        loop {
            let horizon = self.manager.clock.steady().minus(settings.keep_for);
            match self.manager.db.prune_jobs(horizon, settings.keep_most).await {
                Ok(0) | Err(DbError::Unavailable(..)) => {}
                Ok(jobs) => tracing::info!(jobs, "removed old preheat jobs from the database"),
                Err(error) => {
                    tracing::error!("cannot remove old preheat jobs from the database: {}", chain(&error))
                }
            }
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
            self.tasks.spawn("job", OnEnd::Expected, async move {
                stopping.run_until_cancelled(this.drive(job.id)).await;
                this.driven.lock().remove(&job.id);
                Ok::<_, std::convert::Infallible>(())
            });
        }
    }

    async fn drive(&self, id: i64) {
        tracing::info!(job = id, "running a preheat job");
        let mut driver = None;
        while self.held.lock().contains(&id) {
            let stepped = match self.manager.db.job(id).await {
                Ok(Some(job)) if job.state == JobState::Pending => {
                    let driver = driver.get_or_insert_with(|| Driver::new(&job, self.manager.clock.wall()));
                    self.advance(&job, driver).await
                }
                // Somebody has ended it.
                Ok(Some(job)) => return self.tell_end(&job).await,
                Ok(None) => return,
                Err(error) => Err(error),
            };
            let is_idle = driver.as_ref().is_some_and(|driver: &Driver| driver.moved.elapsed() > PATIENCE);
            let pause = match stepped {
                Ok(Step::Ended) => return,
                Ok(_) if !is_idle => STEP_EVERY,
                Ok(_) | Err(DbError::Unavailable(..)) => IDLE_STEP_EVERY,
                Err(error) => {
                    tracing::error!(
                        job = id,
                        "a step of a preheat job failed and will be retried: {}",
                        chain(&error)
                    );
                    IDLE_STEP_EVERY
                }
            };
            tokio::time::sleep(pause).await;
        }
        // Another manager has it now, or somebody has ended it.
        if let Ok(Some(job)) = self.manager.db.job(id).await
            && job.state != JobState::Pending
        {
            self.tell_end(&job).await;
        }
    }

    /// One step, and its outcome in the row.
    async fn advance(&self, job: &job::Model, driver: &mut Driver) -> Result<Step, DbError> {
        let step = self.step_in_time(job, driver).await?;
        let step = match step {
            Step::UnderWay => {
                driver.stuck_since = None;
                step
            }
            Step::Waits(ref why) => {
                let since = *driver.stuck_since.get_or_insert_with(Instant::now);
                // Peers that were chosen may take all the time there is to come back; a job that cannot even begin
                // is answered soon.
                match !driver.placed.has_begun() && since.elapsed() > PATIENCE {
                    true => Step::Fails(why.clone()),
                    false => step,
                }
            }
            other => other,
        };
        let overdue = Instant::now() >= driver.ends;
        match step {
            Step::Ended => self.end(job, JobState::Success, "").await?,
            Step::Fails(why) => {
                self.end(job, JobState::Failure, &why).await?;
                return Ok(Step::Ended);
            }
            Step::UnderWay | Step::Waits(_) if overdue => {
                let waits = match &step {
                    Step::Waits(why) => why.clone(),
                    _ => unfinished(&self.manager.db.placements(job.id).await?),
                };
                self.end(job, JobState::Failure, &format!("{OUT_OF_TIME}: {waits}")).await?;
                return Ok(Step::Ended);
            }
            Step::UnderWay => self.note(job.id, driver, "").await?,
            Step::Waits(ref why) => self.note(job.id, driver, why).await?,
        }
        Ok(step)
    }

    /// A registry that is silent must not hold a job up beyond its time.
    async fn step_in_time(&self, job: &job::Model, driver: &mut Driver) -> Result<Step, DbError> {
        let left = driver.ends.saturating_duration_since(Instant::now()).max(LAST_STEP);
        match tokio::time::timeout(left, self.step(job, driver)).await {
            Ok(step) => step,
            Err(_) if job.manifest.is_none() => {
                Ok(Step::Waits("the registry has not answered yet".to_owned()))
            }
            Err(_) => Ok(Step::UnderWay),
        }
    }

    async fn step(&self, job: &job::Model, driver: &mut Driver) -> Result<Step, DbError> {
        let broken = || Step::Fails("the job's database record is malformed; start a new preheat".to_owned());
        let clusters: Option<Vec<i64>> = serde_json::from_str(&job.clusters).ok();
        let (Some(Terms { args, chosen, keyring, .. }), Some(clusters)) = (Terms::of(job), clusters) else {
            return Ok(broken());
        };
        let reader = Reader { job: job.id, keyring };
        let (image, Some(platform), Some(scope)) = (args.image(), args.platform(), args.scope()) else {
            return Ok(broken());
        };
        let Some(manifest) = &job.manifest else {
            let Some(image) = image else { return Ok(broken()) };
            return self.resolve(job, reader, &image, &platform).await;
        };
        let Ok(manifest) = manifest.parse::<Sha256Digest>() else { return Ok(broken()) };
        driver.placed.recall(&self.manager.db, job.id, &clusters).await?;
        if let Some(image) = &image
            && let Err(error) = driver.access.keep(&self.manager, reader, (image, manifest)).await
        {
            match error.is_transient() {
                // Peers may have the layers from each other, or from before.
                true if driver.placed.has_begun() => {}
                true => return Ok(Step::Waits(error.sentence())),
                false => return Ok(Step::Fails(error.sentence())),
            }
        }
        let layers = self.manager.db.signed_layers(&self.manager.vault, job.id).await?;
        let grant = image.as_ref().and_then(|image| driver.access.grant(image));
        let (mut waits, mut given_up) = (None, None);
        for cluster in clusters {
            let Some(name) = self.manager.db.cluster(cluster).await?.map(|cluster| cluster.name) else {
                return Ok(Step::Fails(format!(
                    "cluster {cluster} was deleted; retry the job for the others"
                )));
            };
            let (job, created_at) = (job.id, job.created_at);
            let (grant, pin_until) = (grant.clone(), args.pin_seconds());
            let wanted = Wanted {
                job,
                created_at,
                cluster,
                image: manifest,
                layers: &layers,
                scope,
                grant,
                pin_until,
            };
            let Some(why) = self.place(&wanted, &name, &chosen, driver).await? else {
                driver.lacks_since.remove(&cluster);
                continue;
            };
            let since = *driver.lacks_since.entry(cluster).or_insert_with(Instant::now);
            // Peers that were chosen may come back; a cluster in which nobody can be keeps no other one waiting.
            match !driver.placed.has_begun_in(cluster) && since.elapsed() > PATIENCE {
                true => given_up.get_or_insert(why),
                false => waits.get_or_insert(why),
            };
        }
        if let Some(why) = waits {
            return Ok(Step::Waits(why));
        }
        let outcome = match (driver.placed.outcome(), given_up) {
            (Step::Ended, Some(why)) => Step::Fails(why),
            (outcome, _) => outcome,
        };
        Ok(match (outcome, image.and_then(|image| driver.access.remark(&image))) {
            (Step::Fails(why), Some(remark)) => Step::Fails(format!("{why}; {remark}")),
            (outcome, _) => outcome,
        })
    }

    /// Asks the registry for the image's layers, and keeps them.
    async fn resolve(
        &self,
        job: &job::Model,
        reader: Reader,
        image: &ImageName,
        platform: &Platform,
    ) -> Result<Step, DbError> {
        match self.manager.resolve(reader, image, platform).await {
            Ok(found) => {
                let layers: Vec<_> = found.layers.iter().map(Into::into).collect();
                let (manifest, now) = (found.manifest.to_string(), self.manager.clock.wall());
                self.manager.db.keep_layers(reader.job, &manifest, &layers, now).await?;
                Ok(Step::UnderWay)
            }
            Err(error) if error.is_transient() && !has_waited_enough(job, self.manager.clock.wall()) => {
                Ok(Step::Waits(error.sentence()))
            }
            Err(error) => Ok(Step::Fails(error.sentence_with(login_advice(job)))),
        }
    }

    /// Asks the cluster's schedulers and keeps what they say. Returns what is missing, if something is.
    async fn place(
        &self,
        wanted: &Wanted<'_>,
        name: &str,
        chosen: &[(i64, String)],
        driver: &mut Driver,
    ) -> Result<Option<String>, DbError> {
        let schedulers = self.schedulers(wanted.cluster).await?;
        if !driver.placed.has_begun_in(wanted.cluster) {
            let here = chosen.iter().filter(|(cluster, _)| *cluster == wanted.cluster);
            let rows = wanted.all_waiting(here.map(|(_, peer)| peer), self.manager.clock.wall().0);
            driver.placed.keep(&self.manager.db, rows).await?;
        }
        let missing = |gathering| format!("in cluster {name} {}{gathering}", wanted.scope.missing());
        let nobody = match schedulers.as_slice() {
            [] => {
                let why = "has no scheduler; start d7y-scheduler with manager.address set to this manager";
                return Ok(Some(format!("cluster {name} {why}")));
            }
            [only] if wanted.scope.to_wire().is_some() => {
                let peers: Vec<_> = driver.placed.peers(wanted.cluster).cloned().collect();
                self.ask(only, wanted, &peers, driver).await?.map(|answer| {
                    let gathering = if answer.settling { " (its scheduler has just started)" } else { "" };
                    answer.nobody.then_some(gathering)
                })
            }
            many => self.spread(many, wanted, driver).await?.map(|nobody| nobody.then_some("")),
        };
        Ok(match nobody {
            Ok(Some(gathering)) if !wanted.layers.is_empty() => Some(missing(gathering)),
            Ok(_) => None,
            Err(why) => Some(format!("the scheduler of cluster {name} does not answer: {why}")),
        })
    }

    /// The same where there are several schedulers, or a count: whom the job is placed on is decided here, over the peers of all.
    /// Says whether that is nobody, or who does not answer.
    async fn spread(
        &self,
        schedulers: &[member::Model],
        wanted: &Wanted<'_>,
        driver: &mut Driver,
    ) -> Result<Result<bool, String>, DbError> {
        let crowd = Crowd::of(self.manager.peers().await?, wanted.cluster);
        if !driver.placed.has_begun_in(wanted.cluster) {
            let rows =
                wanted.all_waiting(&crowd.choose(wanted.scope, &wanted.image), self.manager.clock.wall().0);
            driver.placed.keep(&self.manager.db, rows).await?;
        }
        let mut silent = None;
        for scheduler in schedulers {
            let chosen: BTreeSet<&str> = driver.placed.peers(wanted.cluster).map(String::as_str).collect();
            let theirs: Vec<_> = crowd.reached_by(scheduler.id, &chosen).into_iter().collect();
            if theirs.is_empty() {
                continue;
            }
            if let Err(why) = self.ask(scheduler, wanted, &theirs, driver).await? {
                silent.get_or_insert(why);
            }
        }
        Ok(silent.map_or(Ok(!driver.placed.has_begun_in(wanted.cluster)), Err))
    }

    /// Says to one scheduler what is wanted of its peers, and keeps what it answers.
    async fn ask(
        &self,
        scheduler: &member::Model,
        wanted: &Wanted<'_>,
        peers: &[String],
        driver: &mut Driver,
    ) -> Result<Result<Answer, String>, DbError> {
        let place = (wanted.cluster, scheduler.id);
        let seen = driver.seen.get(&place).cloned().unwrap_or_default();
        let so_far = SoFar { peers, placed: &driver.placed, seen };
        let mut answer = match self.schedulers.place(&scheduler.address, wanted, so_far).await {
            Ok(answer) => answer,
            Err(why) => return Ok(Err(why)),
        };
        if !answer.changed.is_empty() {
            let more = driver.placed.keep(&self.manager.db, std::mem::take(&mut answer.changed)).await?;
            self.manager.metrics.placed_bytes.inc_by(u64::try_from(more).unwrap_or(0));
            driver.moved = Instant::now();
        }
        driver.seen.insert(place, answer.seen.clone());
        Ok(Ok(answer))
    }

    async fn schedulers(&self, cluster: i64) -> Result<Vec<member::Model>, DbError> {
        let mut alive = self.manager.alive(Kind::Scheduler).await?;
        alive.retain(|row| row.cluster_id == cluster);
        Ok(alive)
    }

    async fn end(&self, job: &job::Model, state: JobState, note: &str) -> Result<(), DbError> {
        let (state, note) = self.manager.conclude(job, state, note).await?;
        let (now, note) = (self.manager.clock.wall(), note.as_str());
        self.manager.db.end_job(job.id, state, note, (now, self.manager.clock.steady())).await?;
        tracing::info!(job = job.id, ?state, note, "a preheat job has ended");
        self.trace(job, state, (now, note));
        self.tell_end(job).await;
        Ok(())
    }

    /// Schedulers that do not hear of it forget the job after a minute.
    async fn tell_end(&self, job: &job::Model) {
        for cluster in job.cluster_ids() {
            for scheduler in self.schedulers(cluster).await.unwrap_or_default() {
                let image = Sha256Digest([0; 32]);
                let (job, created_at, scope) = (job.id, job.created_at, super::Scope::SingleSeed);
                let wanted =
                    Wanted { job, created_at, cluster, image, layers: &[], scope, grant: None, pin_until: 0 };
                self.schedulers.end(&scheduler.address, &wanted).await;
            }
        }
    }

    /// The job as one span, from its row to its end, whoever has driven it meanwhile.
    fn trace(&self, job: &job::Model, state: JobState, (now, note): (Timestamp, &str)) {
        let took = Duration::from_millis(u64::try_from(now.0.saturating_sub(job.created_at)).unwrap_or(0));
        let began = Instant::now().checked_sub(took);
        let (Some(span), Some(began)) = (self.manager.spans.own_root(), began) else { return };
        self.manager.spans.write(span.at(began), took, || {
            let manifest = job.manifest.clone().unwrap_or_default();
            let about = About::new("preheat").text("d7y.job", job.id).text("d7y.manifest", manifest);
            about.error((state != JobState::Success).then_some(note))
        });
    }

    async fn note(&self, job: i64, driver: &mut Driver, note: &str) -> Result<(), DbError> {
        if driver.note != note {
            note.clone_into(&mut driver.note);
            self.manager.db.note(job, note, self.manager.clock.wall()).await?;
        }
        Ok(())
    }
}
