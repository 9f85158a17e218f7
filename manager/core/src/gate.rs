//! [`Gate`] decides when the jobs of a request end, and how.
//!
//! Progress reports only say when it is worth asking. A job ends by the answers to one check, in which every peer that has finished says
//! what it has now. A peer counts towards a job's share only if it has the content of all the request's jobs that chose it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d7y_types::Sha256Digest;

use crate::policy::{CHECK_AGAIN, FAILURE_LINGER, MAX_LOSSES, RECOVERY, START_WAIT, SUCCESS_LINGER};
use crate::tally::{Outcome, State, Tally, Verdict};
use crate::target::{Cluster, PeerKey, Target};

/// A peer's own report on one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// With the reason for a delay, or empty.
    Running(String),
    /// One part has failed, and others are still downloading.
    Failing(String),
    Failed(String),
    Done,
}

/// A peer's answer to a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// It has the content of the jobs that it was asked about, except these.
    HasAllBut(BTreeSet<usize>),
    /// It cannot use the content, or did not answer.
    Problem(String),
}

/// When a job that cannot succeed any more ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    AtOnce,
    /// For callers that read each peer's result afterwards, such as the nodes of a warm-up.
    WhenAllPeersHaveEnded,
}

/// The moment of a decision.
#[derive(Debug, Clone, Copy)]
pub struct Now<'a> {
    pub clusters: &'a [Cluster],
    /// Since the gate was made.
    pub elapsed: Duration,
    pub is_overdue: bool,
}

/// The jobs to ask each peer about.
pub type Check = BTreeMap<PeerKey, Vec<usize>>;

/// The state of one request. Its jobs are numbered from 0. All of it can be rebuilt with [`Gate::report`].
#[derive(Debug)]
pub struct Gate {
    jobs: Vec<Job>,
    /// Ranks the peers. It is the same for all jobs, so that the same peers get all of the content.
    key: Sha256Digest,
    failure: Failure,
    peers: BTreeMap<PeerKey, Record>,
    /// Since when the reports have pointed to a success (true) or a failure.
    certain_since: Option<(bool, Duration)>,
    next_check: Duration,
}

#[derive(Debug)]
struct Job {
    target: Target,
    chosen: BTreeMap<PeerKey, Progress>,
}

/// The faults of one chosen peer.
#[derive(Debug, Default)]
struct Record {
    offline_since: Option<Duration>,
    /// The time of the first of several failed checks in a row.
    problem_since: Option<Duration>,
    /// The result of the last failed check.
    problem: Option<State>,
    losses: u32,
}

/// The facts of one decision. Without `answers`, it assumes that a check would confirm each finished download.
#[derive(Clone, Copy)]
struct Evidence<'a> {
    now: Now<'a>,
    answers: Option<&'a BTreeMap<PeerKey, Answer>>,
}

impl Gate {
    pub fn new(targets: Vec<Target>, key: Sha256Digest, failure: Failure) -> Self {
        let jobs = targets.into_iter().map(|target| Job { target, chosen: BTreeMap::new() }).collect();
        Self { jobs, key, failure, peers: BTreeMap::new(), certain_since: None, next_check: Duration::ZERO }
    }

    /// Adds the peers that each job still lacks, also those that have connected since the last call.
    pub fn choose(&mut self, clusters: &[Cluster]) {
        for job in &mut self.jobs {
            for cluster in clusters.iter().filter(|cluster| job.target.clusters.contains(&cluster.id)) {
                let new = job.target.choose(cluster, &job.names_in(cluster), &self.key);
                let new: Vec<_> = new.into_iter().map(|name| (cluster.id, name.to_owned())).collect();
                job.chosen.extend(new.into_iter().map(|peer| (peer, Progress::Running(String::new()))));
            }
        }
    }

    pub fn chosen(&self, job: usize) -> impl Iterator<Item = &PeerKey> {
        self.jobs[job].chosen.keys()
    }

    /// Records a peer's progress. The peer is chosen from then on.
    pub fn report(&mut self, job: usize, peer: PeerKey, progress: Progress) {
        self.jobs[job].chosen.insert(peer, progress);
    }

    /// Returns a check if the reports say that some job can end. Its answers go to [`Self::conclude`], also if it is empty.
    pub fn check(&mut self, now: Now<'_>) -> Option<Check> {
        self.note_offline(now);
        let evidence = Evidence { now, answers: None };
        let ending = self.ending(evidence);
        let is_success = ending.first().map(|(_, verdict)| *verdict == Verdict::Success);
        let earlier = self.certain_since.filter(|(was_success, _)| Some(*was_success) == is_success);
        self.certain_since = earlier.or(is_success.map(|is_success| (is_success, now.elapsed)));
        let (is_success, since) = self.certain_since?;
        let linger = if is_success { SUCCESS_LINGER } else { FAILURE_LINGER };
        let is_running = |(job, _): &(usize, Verdict)| self.has_running_peer(*job, now);
        let lingers = now.elapsed < since + linger && ending.iter().any(is_running);
        if !now.is_overdue && (lingers || now.elapsed < self.next_check) {
            return None;
        }
        let mut check = Check::new();
        for (number, job) in self.jobs.iter().enumerate() {
            let done = job.chosen.iter().filter(|(_, progress)| **progress == Progress::Done);
            for (peer, _) in done.filter(|(peer, _)| is_connected(now, peer)) {
                check.entry(peer.clone()).or_default().push(number);
            }
        }
        Some(check)
    }

    /// True if the last check was requested because the reports pointed to a success.
    pub fn expects_success(&self) -> bool {
        self.certain_since.is_some_and(|(is_success, _)| is_success)
    }

    /// Returns the jobs that end now. If only some do, the others need a new gate. A peer without an answer counts as missing.
    pub fn conclude(&mut self, now: Now<'_>, answers: &BTreeMap<PeerKey, Answer>) -> Vec<(usize, Outcome)> {
        self.next_check = now.elapsed + CHECK_AGAIN;
        for (peer, answer) in answers {
            self.peers.entry(peer.clone()).or_default().note(answer, now.elapsed);
        }
        let evidence = Evidence { now, answers: Some(answers) };
        let joint = self.joint(evidence);
        let outcome = |(job, verdict): (usize, Verdict)| {
            // A job that fails alone tells which peers have its own content.
            let own = self.own(job, evidence);
            let is_alone = verdict == Verdict::Failure && self.is_hopeless(job, &own, now);
            (job, Outcome::of(verdict, if is_alone { &own } else { &joint[job] }, &own))
        };
        self.ending(evidence).into_iter().map(outcome).collect()
    }

    /// The reason why a job makes no progress, if a whole cluster, an offline peer or a failed check is the cause.
    pub fn delay(&self, job: usize, now: Now<'_>) -> Option<String> {
        let tallies = self.own(job, Evidence { now, answers: None });
        tallies.iter().find_map(|tally| tally.obstacle().or_else(|| tally.awaited())).or_else(|| {
            let problem = |peer: &PeerKey| match is_connected(now, peer) {
                true => self.peers.get(peer)?.problem.as_ref()?.reason().map(str::to_owned),
                false => Some("it is offline".to_owned()),
            };
            self.chosen(job).find_map(|peer| Some(format!("peer {}: {}", peer.1, problem(peer)?)))
        })
    }

    fn note_offline(&mut self, now: Now<'_>) {
        for peer in self.jobs.iter().flat_map(|job| job.chosen.keys()) {
            // Without a scheduler, nothing is known about the peer.
            let is_away =
                cluster_of(now, peer).is_some_and(|it| it.outage.is_none() && !it.is_connected(&peer.1));
            if is_away {
                self.peers.entry(peer.clone()).or_default().offline_since.get_or_insert(now.elapsed);
            } else if let Some(record) = self.peers.get_mut(peer) {
                record.offline_since = None;
            }
        }
    }

    /// The jobs that can end by this evidence.
    fn ending(&self, evidence: Evidence<'_>) -> Vec<(usize, Verdict)> {
        let (now, jobs) = (evidence.now, 0..self.jobs.len());
        let all = |verdict| jobs.clone().map(|job| (job, verdict)).collect();
        let alone = jobs.clone().filter(|job| self.is_hopeless(*job, &self.own(*job, evidence), now));
        let alone: Vec<_> = alone.map(|job| (job, Verdict::Failure)).collect();
        if !alone.is_empty() {
            return alone;
        }
        let joint = self.joint(evidence);
        if joint.iter().flatten().all(Tally::is_met) {
            all(Verdict::Success)
        } else if jobs.clone().any(|job| self.is_hopeless(job, &joint[job], now)) {
            all(Verdict::Failure)
        } else if now.is_overdue {
            all(Verdict::TimedOut)
        } else {
            Vec::new()
        }
    }

    fn is_hopeless(&self, job: usize, tallies: &[Tally<'_>], now: Now<'_>) -> bool {
        let may_end = self.failure == Failure::AtOnce || now.is_overdue || !self.has_running_peer(job, now);
        may_end && tallies.iter().any(|tally| tally.is_hopeless(now.elapsed >= START_WAIT))
    }

    fn has_running_peer(&self, job: usize, now: Now<'_>) -> bool {
        let is_running =
            |progress: &Progress| matches!(progress, Progress::Running(_) | Progress::Failing(_));
        self.jobs[job].chosen.iter().any(|(peer, progress)| is_running(progress) && is_connected(now, peer))
    }

    /// Counts the peers that have this job's content.
    fn own<'a>(&'a self, job: usize, evidence: Evidence<'a>) -> Vec<Tally<'a>> {
        self.tallies(job, evidence.now, |peer| self.state(job, peer, evidence))
    }

    /// For each job, counts the peers that have the content of all jobs that chose them.
    fn joint<'a>(&'a self, evidence: Evidence<'a>) -> Vec<Vec<Tally<'a>>> {
        let mut worst: BTreeMap<&PeerKey, State> = BTreeMap::new();
        for job in 0..self.jobs.len() {
            for peer in self.chosen(job) {
                worst.entry(peer).or_insert(State::Warm).worsen(self.state(job, peer, evidence));
            }
        }
        (0..self.jobs.len()).map(|job| self.tallies(job, evidence.now, |peer| worst[peer].clone())).collect()
    }

    fn tallies<'a>(&'a self, job: usize, now: Now<'a>, state: impl Fn(&PeerKey) -> State) -> Vec<Tally<'a>> {
        let Job { target, chosen } = &self.jobs[job];
        let tally = |cluster: &'a Cluster| {
            let here =
                chosen.keys().filter(|(of, name)| *of == cluster.id && target.still_needs(cluster, name));
            Tally::new(target, cluster, here.map(|peer| (peer.1.as_str(), state(peer))).collect())
        };
        now.clusters.iter().filter(|cluster| target.clusters.contains(&cluster.id)).map(tally).collect()
    }

    fn state(&self, job: usize, peer: &PeerKey, Evidence { now, answers }: Evidence<'_>) -> State {
        let record = self.peers.get(peer);
        if !is_connected(now, peer) {
            let since = record.and_then(|record| record.offline_since);
            return State::fault("it is offline", since.is_some_and(|since| now.elapsed >= since + RECOVERY));
        }
        let problem = record.and_then(|record| record.problem.clone());
        match (&self.jobs[job].chosen[peer], answers.map(|answers| answers.get(peer))) {
            (Progress::Failing(why) | Progress::Failed(why), _) => State::Failed(why.clone()),
            _ if record.is_some_and(|record| record.losses >= MAX_LOSSES) => State::Failed(LOSES.to_owned()),
            (Progress::Running(why), _) => State::Pending(why.clone()),
            (Progress::Done, None) => problem.filter(State::is_failed).unwrap_or(State::Warm),
            (Progress::Done, Some(Some(Answer::HasAllBut(lacking)))) if !lacking.contains(&job) => {
                State::Warm
            }
            (Progress::Done, Some(Some(Answer::HasAllBut(_)))) => State::Pending(LOST.to_owned()),
            (Progress::Done, Some(_)) => problem.unwrap_or_else(|| State::fault("it was not checked", false)),
        }
    }
}

const LOST: &str = "it has lost content since its download, and is fetching it again";
const LOSES: &str = "it keeps losing the content after its download; free disk space or raise store.limit";

impl Job {
    fn names_in(&self, cluster: &Cluster) -> BTreeSet<&str> {
        self.chosen.keys().filter(|(of, _)| *of == cluster.id).map(|(_, name)| name.as_str()).collect()
    }
}

impl Record {
    fn note(&mut self, answer: &Answer, now: Duration) {
        match answer {
            Answer::Problem(why) => {
                let since = *self.problem_since.get_or_insert(now);
                self.problem = Some(State::fault(why, now >= since + RECOVERY));
            }
            Answer::HasAllBut(_) => (self.problem_since, self.problem) = (None, None),
        }
        self.losses += u32::from(matches!(answer, Answer::HasAllBut(lacking) if !lacking.is_empty()));
    }
}

fn cluster_of<'a>(now: Now<'a>, peer: &PeerKey) -> Option<&'a Cluster> {
    now.clusters.iter().find(|cluster| cluster.id == peer.0)
}

fn is_connected(now: Now<'_>, peer: &PeerKey) -> bool {
    cluster_of(now, peer).is_some_and(|cluster| cluster.is_connected(&peer.1))
}
