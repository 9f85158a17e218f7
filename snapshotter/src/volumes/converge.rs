//! The decisions about one volume, without I/O or a clock.
//!
//! Each call of the kubelet, and each regular check, begins a pass. In a pass the driver reads the [`Facts`], asks [`Converger::next`] for
//! one [`Step`], carries it out, and repeats until it is done. Steps follow from the facts, so a restart of the driver needs no handling.

#[cfg(test)]
mod histories;
mod probes;
#[cfg(test)]
mod tests;

use std::mem::replace;
use std::time::Duration;

use d7y_volume::{Failure, Progress, Reason, Version};
use tonic::Code;

use self::probes::Gate;

/// The code of every failed call. After a final code the kubelet deletes its record of the volume, even if it still has to unmount it,
/// and the pod can then never be deleted.
pub const FAILURE_CODE: Code = Code::Unavailable;
/// The kubelet gives up on a call after two minutes, and would then show no reason.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(100);
pub const CHECK_EVERY: Duration = Duration::from_secs(10);
const DOWNLOAD_POLL: Duration = Duration::from_millis(100);
/// The pause before a check tries again to replace a mount. A call tries at once, because the kubelet has its own pauses.
const REPLACE_PAUSE: Duration = Duration::from_secs(30);
/// A mount that has not answered for this long is replaced. Its readers keep waiting for it, in case that it is only slow.
const HUNG_AFTER: Duration = Duration::from_secs(60);
/// A pod is told if reads have waited this long between two checks.
const SLOW_WAIT: Duration = Duration::from_secs(5);

/// Times are durations since the driver's start.
#[derive(Default)]
pub struct Converger {
    /// The last valid request. It is unknown between a restart of the driver and the kubelet's next call.
    wanted: Option<Wanted>,
    /// The credentials that the mount last got from this volume.
    delivered: Option<String>,
    pass: Pass,
    next_replacement: Duration,
    silent_since: Option<Duration>,
    gate: Option<Gate>,
    /// The mount's total at the last check.
    waited_ms: Option<f64>,
    notices: Vec<Notice>,
}

#[derive(Debug, Clone, Default)]
pub struct Wanted {
    /// Volumes with the same identity may share a mount.
    pub identity: String,
    /// A hash. Unlike the identity, it changes with each token of a service account.
    pub credentials: String,
    pub is_complete_wanted: bool,
}

/// The state that is read before each step.
#[derive(Debug, Clone)]
pub struct Facts {
    pub mount: Mount,
    /// The identity with which the mount was made or last renewed.
    pub identity: Option<String>,
    /// The kubelet has been told in this boot that the pod may start.
    pub is_published: bool,
    /// The pod's version is on the disk.
    pub is_pinned: bool,
}

/// The state of the volume's directory.
#[derive(Debug, Clone)]
pub enum Mount {
    Absent,
    /// Each access fails, because no process serves it.
    Dead,
    Silent,
    Live(Box<Progress>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Mount the pinned version, or else the current one. An earlier mount stays until the new one takes its place.
    Mount,
    /// Put a dead mount on the directory, so that no container starts with an empty model.
    Block,
    /// Remove the mount and the record, but not the pin.
    Remove,
    /// Send the request's credentials to the mount.
    Renew,
    Pin(Version),
    AskForProbes,
    Publish,
    Wait(Duration),
    Done(Result<(), Problem>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Problem {
    /// The attributes or the Secret are invalid.
    Invalid(String),
    Mount(Failure),
    Download(Failure),
    Dead,
    Silent,
    Incomplete {
        present_bytes: u64,
        bytes: u64,
    },
    TooSlowForProbes {
        missing_bytes: u64,
    },
}

impl Problem {
    /// The label of the failures' metric. Returns `None` if the pod only waits for a download.
    pub fn reason(&self) -> Option<String> {
        match self {
            Self::Mount(failure) | Self::Download(failure) => Some(format!("{:?}", failure.reason)),
            Self::Invalid(_) => Some("Invalid".to_owned()),
            Self::Dead | Self::Silent => Some(format!("{self:?}")),
            Self::Incomplete { .. } | Self::TooSlowForProbes { .. } => None,
        }
    }
}

/// An Event for the pod.
#[derive(Debug, Clone, PartialEq)]
pub enum Notice {
    Revision(String),
    Waiting(Problem),
    Slow(Duration),
    Failing(Problem),
    Replaced,
}

/// Each step other than a wait is taken at most once in a pass, so every pass ends.
#[derive(Default)]
struct Pass {
    /// The time by which the kubelet needs its answer. A check has none.
    deadline: Option<Duration>,
    problem: Option<Problem>,
    taken: Vec<Step>,
    has_told: bool,
}

impl Converger {
    /// The error is that of an invalid request.
    pub fn begin_call(&mut self, wanted: Result<Wanted, String>, now: Duration) {
        self.pass = Pass { deadline: Some(now + ANSWER_WITHIN), ..Pass::default() };
        match wanted {
            Ok(wanted) => self.wanted = Some(wanted),
            Err(problem) => self.pass.problem = Some(Problem::Invalid(problem)),
        }
    }

    pub fn begin_check(&mut self) {
        self.pass = Pass::default();
    }

    pub fn next(&mut self, facts: &Facts, now: Duration) -> Step {
        self.silent_since = matches!(facts.mount, Mount::Silent).then(|| self.silent_since.unwrap_or(now));
        match (facts.is_published, self.pass.deadline) {
            (true, _) => self.keep(facts, now),
            (false, Some(deadline)) => self.prepare(facts, now, now >= deadline),
            (false, None) => Step::Done(Ok(())),
        }
    }

    /// Notes the result of [`Step::Mount`].
    pub fn note_mount(&mut self, result: Result<(), Failure>, facts: &Facts, now: Duration) {
        self.next_replacement = now + REPLACE_PAUSE;
        match result {
            Ok(()) => {
                self.note_renewal();
                (self.silent_since, self.waited_ms) = (None, None);
                self.notices.extend(facts.is_published.then_some(Notice::Replaced));
            }
            Err(failure) => self.pass.problem = Some(Problem::Mount(failure)),
        }
    }

    /// Notes that the mount has taken the credentials.
    pub fn note_renewal(&mut self) {
        self.delivered = self.wanted.as_ref().map(|wanted| wanted.credentials.clone());
    }

    /// `limit` is the least time after its start at which a probe can kill a container with this volume.
    pub fn note_probes(&mut self, limit: Option<Duration>, now: Duration) {
        self.gate = Some(Gate::new(limit, now));
    }

    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// For a pod that waits for its volume.
    fn prepare(&mut self, facts: &Facts, now: Duration, is_late: bool) -> Step {
        if let Some(problem) = self.pass.problem.clone() {
            return self.once(Step::Remove).unwrap_or(Step::Done(Err(problem)));
        }
        let is_current = self.has_wanted_identity(facts);
        let problem = match &facts.mount {
            Mount::Live(progress) if is_current => {
                // A pod that has never started can still take the origin's new files.
                let is_outdated = progress.error_reason == Reason::Changed && !facts.is_pinned && !is_late;
                let step = is_outdated.then(|| self.once(Step::Mount)).flatten();
                if let Some(step) = step.or_else(|| self.renew(progress)) {
                    return step;
                }
                match self.delay(progress, now) {
                    Ok(step) => return step.unwrap_or_else(|| self.start(facts, progress)),
                    Err(problem) => problem,
                }
            }
            Mount::Silent if is_current && !self.is_hung(now) => Problem::Silent,
            // The pod's Secret may have been corrected, and no container uses the old mount.
            _ if !is_late => return self.once(Step::Mount).unwrap_or(Step::Done(Err(Problem::Dead))),
            _ => Problem::Dead,
        };
        if is_late || matches!(problem, Problem::Download(_)) {
            return Step::Done(Err(problem));
        }
        if now + ANSWER_WITHIN >= self.pass.deadline.unwrap_or_default() + SLOW_WAIT
            && !replace(&mut self.pass.has_told, true)
        {
            self.notices.push(Notice::Waiting(problem));
        }
        Step::Wait(DOWNLOAD_POLL)
    }

    /// The error is the reason for which the pod has to wait.
    fn delay(&mut self, progress: &Progress, now: Duration) -> Result<Option<Step>, Problem> {
        let Progress { present_bytes, bytes, likely_missing_bytes: missing_bytes, .. } = *progress;
        if progress.complete_unix_ms.is_some() {
            return Ok(None);
        }
        if self.wanted.as_ref().is_some_and(|wanted| wanted.is_complete_wanted) {
            return Err(progress
                .failure()
                .map_or(Problem::Incomplete { present_bytes, bytes }, Problem::Download));
        }
        if progress.error.is_some() || probes::is_negligible(missing_bytes) {
            return Ok(None);
        }
        match self.gate.as_mut().map(|gate| gate.is_open(missing_bytes, now)) {
            None => Ok(self.once(Step::AskForProbes)),
            Some(true) => Ok(None),
            Some(false) => Err(Problem::TooSlowForProbes { missing_bytes }),
        }
    }

    fn start(&mut self, facts: &Facts, progress: &Progress) -> Step {
        if let Some(step) = self.pin(facts, progress) {
            return step;
        }
        let revision = progress.version.as_ref().and_then(|version| version.revision.clone());
        self.notices.extend(revision.map(Notice::Revision));
        Step::Publish
    }

    /// For a pod that may be running. A call fails only if a container could not start.
    fn keep(&mut self, facts: &Facts, now: Duration) -> Step {
        let problem = match &facts.mount {
            Mount::Live(progress) => return self.keep_live(facts, progress, now),
            Mount::Silent if !self.is_hung(now) => return Step::Done(Ok(())),
            Mount::Silent => Problem::Silent,
            Mount::Absent | Mount::Dead => Problem::Dead,
        };
        let block = matches!(facts.mount, Mount::Absent).then(|| self.once(Step::Block)).flatten();
        block.or_else(|| self.replace(now)).unwrap_or_else(|| {
            let problem = self.pass.problem.clone().unwrap_or(problem);
            self.notices.push(Notice::Failing(problem.clone()));
            Step::Done(Err(problem))
        })
    }

    fn keep_live(&mut self, facts: &Facts, progress: &Progress, now: Duration) -> Step {
        if let Some(step) = self.pin(facts, progress).or_else(|| self.renew(progress)) {
            return step;
        }
        // The mount has not taken a Secret that names another endpoint. A mount of 0.3.0 stays, because a new one could have another version.
        if progress.error.is_some()
            && (facts.is_pinned || progress.socket.is_some())
            && !self.has_wanted_identity(facts)
            && let Some(step) = self.replace(now)
        {
            return step;
        }
        let problems = self.pass.problem.clone().into_iter().chain(progress.failure().map(Problem::Download));
        self.notices.extend(problems.map(Notice::Failing));
        if self.pass.deadline.is_none() {
            let before = self.waited_ms.replace(progress.waited_ms).unwrap_or(progress.waited_ms);
            let waited = Duration::from_millis((progress.waited_ms - before) as u64);
            self.notices.extend((waited >= SLOW_WAIT).then_some(Notice::Slow(waited)));
        }
        Step::Done(Ok(()))
    }

    fn pin(&mut self, facts: &Facts, progress: &Progress) -> Option<Step> {
        self.once(Step::Pin(progress.version.clone().filter(|_| !facts.is_pinned)?))
    }

    /// A failing mount gets the credentials again, because another pod that shares it may have sent worse ones.
    fn renew(&mut self, progress: &Progress) -> Option<Step> {
        let is_new = self.delivered.as_ref() != Some(&self.wanted.as_ref()?.credentials);
        let is_repeated = progress.error.is_some() && self.pass.deadline.is_some();
        if progress.socket.is_some() && (is_new || is_repeated) { self.once(Step::Renew) } else { None }
    }

    fn replace(&mut self, now: Duration) -> Option<Step> {
        let is_due = self.pass.deadline.is_some() || now >= self.next_replacement;
        if is_due && self.wanted.is_some() { self.once(Step::Mount) } else { None }
    }

    fn once(&mut self, step: Step) -> Option<Step> {
        (!self.pass.taken.contains(&step)).then_some(step).inspect(|step| self.pass.taken.push(step.clone()))
    }

    fn has_wanted_identity(&self, facts: &Facts) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| facts.identity.as_ref() == Some(&wanted.identity))
    }

    fn is_hung(&self, now: Duration) -> bool {
        self.silent_since.is_some_and(|since| now >= since + HUNG_AFTER)
    }
}
