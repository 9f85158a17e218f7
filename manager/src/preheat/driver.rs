//! [`Driver`] takes the steps of one request: it feeds the request's [`Gate`] with facts, and carries out its decisions.
//!
//! It remembers nothing that is not in the database or at the schedulers, apart from timers. A new driver can take over at any step.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_manager_core::policy::START_WAIT;
use d7y_manager_core::{Answer, Check, Cluster, Failure, Gate, Now, PeerKey, Progress, Target, Verdict};
use d7y_manager_db::DbError;
use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::answer::Delivery;
use d7y_types::Sha256Digest;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ending::Ending;
use super::fleet::{Fleet, View};
use super::nodes::Nodes;
use super::order::{OUT_OF_TIME, is_removal};
use super::place::{NO_ANSWER, Schedulers, clipped};
use super::run::{Prepared, Run};
use crate::manager::Manager;

/// The time that a step has for the registry when the job's time is over.
const LAST_STEP: Duration = Duration::from_secs(2);
/// After this time without an answer from a registry, a job's note says what it waits for.
const SLOW_REGISTRY: Duration = Duration::from_secs(3);
const AWAITS_REGISTRY: &str = "waiting for the registry to answer";
const AWAITS_OTHER_JOB: &str = "waiting for the registry of another job of this request";
/// The interval at which the Kubernetes Nodes are listed. They are also listed before each check.
const NODES_EVERY: Duration = Duration::from_secs(15);

/// The parts that all drivers of a manager share.
#[derive(Debug)]
pub(super) struct Site {
    pub manager: Arc<Manager>,
    pub schedulers: Schedulers,
    pub fleet: Fleet,
}

pub(super) struct Driver<'a> {
    site: &'a Site,
    runs: Vec<Run>,
    failure: Failure,
    has_failed_member: bool,
    /// With the time at which it was made. There is none until every job's name is resolved.
    gate: Option<(Gate, Instant)>,
    began: Instant,
    deadline: Instant,
    /// The last time at which a peer made progress.
    moved: Instant,
    nodes: Nodes,
    /// False if the Nodes were listed before this step.
    has_current_nodes: bool,
    /// None makes the next step list them.
    listed_at: Option<Instant>,
    /// The peers that were connected at that time.
    listed_for: HashSet<String>,
}

impl<'a> Driver<'a> {
    /// Ends the jobs whose rows cannot be read.
    pub async fn load(
        site: &'a Site,
        jobs: &[i64],
        failure: Failure,
        deadline: Instant,
    ) -> Result<Self, DbError> {
        let mut runs = Vec::new();
        for id in jobs {
            let Some(job) = site.manager.db.job(*id).await? else { continue };
            match Run::load(&site.manager, job.clone()).await? {
                Some(run) => runs.push(run),
                None => {
                    site.fail(&job, "the job's database record is malformed; start a new preheat".into())
                        .await?
                }
            }
        }
        let now = Instant::now();
        Ok(Self {
            site,
            runs,
            failure,
            has_failed_member: false,
            gate: None,
            began: now,
            deadline,
            moved: now,
            nodes: Nodes::default(),
            has_current_nodes: false,
            listed_at: None,
            listed_for: HashSet::new(),
        })
    }

    /// Drops the jobs that have ended. Returns None if it lacks one of the `pending` jobs.
    pub fn only(mut self, pending: &[i64]) -> Option<Self> {
        if self.runs.extract_if(.., |run| !pending.contains(&run.row().id)).count() > 0 {
            self.gate = None;
        }
        (self.runs.len() == pending.len()).then_some(self)
    }

    /// Notes that another job of the request has failed. The content of a failed request is not kept.
    pub fn note_failed_member(&mut self) {
        self.has_failed_member = true;
    }

    /// True when no peer has made progress for so long that fewer steps will do.
    pub fn is_idle(&self) -> bool {
        self.moved.elapsed() > START_WAIT
    }

    pub async fn step(&mut self) -> Result<(), DbError> {
        let Some(views) = self.views().await?.filter(|_| !self.runs.is_empty()) else { return Ok(()) };
        let listed = self.list_nodes(&views).await;
        self.has_current_nodes = listed != Ok(false);
        let is_preheat = !self.runs.iter().any(|run| is_removal(run.row()));
        let mut clusters: Vec<_> = views.values().map(|view| self.nodes.cluster(view, is_preheat)).collect();
        if let Err(why) = listed {
            clusters.iter_mut().for_each(|cluster| cluster.outage = Some(why.clone()));
        }
        if !self.prepare(&clusters).await? {
            return Ok(());
        }
        let (mut gate, made) = self.gate.take().unwrap_or_else(|| (self.new_gate(), Instant::now()));
        let stepped = async {
            self.place(&mut gate, &views, &mut clusters).await?;
            let is_overdue = Instant::now() >= self.deadline;
            self.decide(&mut gate, &views, Now { clusters: &clusters, elapsed: made.elapsed(), is_overdue })
                .await
        };
        let stepped = stepped.await;
        self.gate = Some((gate, made));
        stepped
    }

    /// Returns None after ending the jobs of a deleted cluster.
    async fn views(&self) -> Result<Option<BTreeMap<i64, Arc<View>>>, DbError> {
        let mut views = BTreeMap::new();
        for run in &self.runs {
            for &id in &run.target().clusters {
                if views.contains_key(&id) {
                    continue;
                }
                let Some(view) = self.site.fleet.view(&self.site.manager, id, self.began).await? else {
                    let why = format!("cluster {id} was deleted; retry the job for the others");
                    return self.site.fail(run.row(), why).await.map(|()| None);
                };
                views.insert(id, view);
            }
        }
        Ok(Some(views))
    }

    /// Returns false if the Nodes matter and are from an earlier step. Fails only without any listing, because the jobs would then choose
    /// the wrong nodes.
    async fn list_nodes(&mut self, views: &BTreeMap<i64, Arc<View>>) -> Result<bool, String> {
        let needs_nodes = |it: &Target| {
            let is_gate = self.failure == Failure::AtOnce && !it.scope.is_of_seeds() && it.named.is_empty();
            is_gate || !it.selector.is_empty() || it.pod.is_some() || it.min_share.is_some()
        };
        if self.site.manager.kubernetes.is_none() || !self.runs.iter().map(Run::target).any(needs_nodes) {
            return Ok(true);
        }
        let connected = || views.values().flat_map(|view| view.connected());
        // A node that has just joined may be one that the selector means.
        let is_current =
            |at: Instant| at.elapsed() < NODES_EVERY && connected().all(|it| self.listed_for.contains(it));
        if self.listed_at.is_some_and(is_current) {
            return Ok(false);
        }
        let listed = Nodes::list(&self.site.manager).await.map(|nodes| self.nodes = nodes);
        if self.listed_at.is_none() {
            listed.clone()?;
        }
        (self.listed_at, self.listed_for) = (Some(Instant::now()), connected().map(str::to_owned).collect());
        Ok(listed.is_ok())
    }

    /// Returns true if all jobs are ready. One that fails ends at once, even while the registry of another is silent.
    async fn prepare(&mut self, clusters: &[Cluster]) -> Result<bool, DbError> {
        let (site, deadline, has_gate) = (self.site, self.deadline, self.gate.is_some());
        // It closes when every job has dropped its receiver.
        let all_prepared = &watch::Sender::new(());
        let mut steps = Vec::new();
        for run in &mut self.runs {
            let preparing = all_prepared.subscribe();
            steps.push(async move {
                let left = deadline.saturating_duration_since(Instant::now()).max(LAST_STEP);
                let prepared = match prepare_within(left, run, &site.manager, clusters).await? {
                    Some(prepared) => prepared,
                    None if has_gate => Prepared::Ready,
                    None => Prepared::Waits("the registry has not answered yet".to_owned()),
                };
                drop(preparing);
                let prepared = run.check_owners(&site.manager, prepared).await?;
                match prepared {
                    Prepared::Ready => {
                        if timeout(SLOW_REGISTRY, all_prepared.closed()).await.is_err() {
                            run.note(&site.manager, AWAITS_OTHER_JOB.to_owned()).await?;
                        }
                        return Ok(true);
                    }
                    Prepared::Waits(why) if Instant::now() < deadline => run.note(&site.manager, why).await?,
                    Prepared::Waits(why) => site.fail(run.row(), format!("{OUT_OF_TIME}: {why}")).await?,
                    Prepared::Fails(why) => site.fail(run.row(), why).await?,
                }
                Ok::<_, DbError>(false)
            });
        }
        let ready = join_all(steps).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(!ready.contains(&false))
    }

    fn new_gate(&self) -> Gate {
        let key = self.runs.first().and_then(Run::manifest).unwrap_or(Sha256Digest([0; 32]));
        let mut gate =
            Gate::new(self.runs.iter().map(|run| run.target().clone()).collect(), key, self.failure);
        for (job, run) in self.runs.iter().enumerate() {
            run.peers().for_each(|peer| gate.report(job, peer.clone(), Progress::Running(String::new())));
        }
        gate
    }

    /// Passes each job to the peers that the gate chooses, and reports their progress to it.
    async fn place(
        &mut self,
        gate: &mut Gate,
        views: &BTreeMap<i64, Arc<View>>,
        clusters: &mut [Cluster],
    ) -> Result<(), DbError> {
        gate.choose(clusters);
        for (job, run) in self.runs.iter_mut().enumerate() {
            for (view, cluster) in
                views.values().zip(clusters.iter_mut()).filter(|(_, it)| it.outage.is_none())
            {
                let chosen: Vec<_> = gate.chosen(job).filter(|(of, _)| *of == cluster.id).cloned().collect();
                run.assign(&self.site.manager, cluster, &chosen).await?;
                if run.place(self.site, view, cluster).await? {
                    self.moved = Instant::now();
                }
                for peer in chosen {
                    let progress = run.progress(cluster, &peer);
                    gate.report(job, peer, progress);
                }
            }
        }
        Ok(())
    }

    async fn decide(
        &mut self,
        gate: &mut Gate,
        views: &BTreeMap<i64, Arc<View>>,
        now: Now<'_>,
    ) -> Result<(), DbError> {
        let manager = &self.site.manager;
        let outcomes = match gate.check(now) {
            // A Node may have been added since the listing.
            Some(_) if !self.has_current_nodes => {
                self.listed_at = None;
                return Ok(());
            }
            Some(check) => {
                let skips_keep = self.has_failed_member || !gate.expects_success();
                gate.conclude(now, &self.ask(views, check, skips_keep).await)
            }
            None => Vec::new(),
        };
        if outcomes.is_empty() {
            for (job, run) in self.runs.iter_mut().enumerate() {
                run.note(manager, gate.delay(job, now).unwrap_or_default()).await?;
            }
            return Ok(());
        }
        let mut endings = Vec::new();
        for (job, outcome) in outcomes {
            let offline_since = |(cluster, name): &PeerKey| views.get(cluster)?.offline_since(name);
            if self.has_failed_member || outcome.verdict != Verdict::Success {
                self.runs[job].drop_keep_time();
            }
            let (state, note) = self.runs[job].record(manager, outcome, now.clusters, offline_since).await?;
            endings.push(Ending { job: self.runs[job].row().id, state, note });
        }
        self.site.end(&endings).await
    }

    /// Sends one query for each scheduler and list of orders, all at once.
    async fn ask(
        &self,
        views: &BTreeMap<i64, Arc<View>>,
        check: Check,
        skips_keep: bool,
    ) -> BTreeMap<PeerKey, Answer> {
        let (mut answers, mut groups) = (BTreeMap::new(), BTreeMap::<_, Vec<String>>::new());
        for (peer, jobs) in check {
            let orders = |job: &usize| {
                Some(self.runs[*job].orders_of(&peer)?.into_iter().map(|name| (name, *job)).collect())
            };
            let orders: Vec<Vec<_>> = jobs.iter().filter_map(orders).collect();
            match views.get(&peer.0).and_then(|view| view.scheduler_of(&peer.1)) {
                _ if orders.is_empty() => drop(answers.insert(peer, Answer::HasAllBut([].into()))),
                Some(scheduler) => {
                    groups.entry((peer.0, scheduler, orders.concat())).or_default().push(peer.1)
                }
                None => {}
            }
        }
        let mut queries = Vec::new();
        for ((cluster, scheduler, orders), peers) in groups {
            queries.push(async move {
                let check =
                    wire::Check { jobs: orders.iter().map(|(name, _)| name.clone()).collect(), skips_keep };
                let said =
                    self.site.schedulers.query(scheduler, peers, wire::query::Kind::Check(check)).await;
                let read = |said: wire::Answer| ((cluster, said.peer.clone()), answer_of(&said, &orders));
                said.into_iter().map(read).collect::<Vec<_>>()
            });
        }
        answers.extend(join_all(queries).await.into_iter().flatten());
        answers
    }
}

/// Returns None after the time limit. Meanwhile, a job without a note gets one that names the slow registry as the cause.
async fn prepare_within(
    limit: Duration,
    run: &mut Run,
    manager: &Manager,
    clusters: &[Cluster],
) -> Result<Option<Prepared>, DbError> {
    let (job, has_note) = (run.row().id, !run.row().note.is_empty());
    let ended = watch::Sender::new(());
    let preparing = ended.subscribe();
    let prepare = async {
        let prepared = timeout(limit, run.prepare(manager, clusters)).await;
        drop(preparing);
        prepared.ok().transpose()
    };
    let remark = async {
        let is_slow = !has_note && timeout(SLOW_REGISTRY, ended.closed()).await.is_err();
        if is_slow {
            manager.db.note(job, AWAITS_REGISTRY, manager.clock.wall()).await?;
        }
        Ok::<_, DbError>(is_slow)
    };
    let (prepared, is_slow) = tokio::join!(prepare, remark);
    if is_slow? {
        // The run must know its note, or it would not clear it.
        run.note(manager, AWAITS_REGISTRY.to_owned()).await?;
    }
    prepared
}

/// `orders` has the name of each order that was checked, with its job.
fn answer_of(said: &wire::Answer, orders: &[(String, usize)]) -> Answer {
    let lacking = orders.iter().filter(|(name, _)| said.lacking_jobs.contains(name));
    match said.delivery() {
        Delivery::Answered if said.problem.is_empty() => {
            Answer::HasAllBut(lacking.map(|(_, job)| *job).collect())
        }
        Delivery::Answered => Answer::Problem(clipped(&said.problem)),
        Delivery::NotConnected => Answer::Problem("it is offline".to_owned()),
        _ => Answer::Problem(NO_ANSWER.to_owned()),
    }
}
