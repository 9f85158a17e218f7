//! The agent's decisions, without I/O or a clock (`docs/adr/0042`).
//!
//! The agent reads the [`Facts`], asks [`Converger::next`] for one [`Step`], carries it out, and repeats. A step follows from the difference
//! between the wanted and the present state, so a restart of the agent or a change by another controller needs no handling of its own.
//! [`turns`] decides when a node may change.

#[cfg(test)]
mod tests;
pub mod turns;

use std::time::Duration;

use super::state::State;
use turns::{Lease, Purpose, Seat, Turn};

/// The pause after a change that has failed or has restarted containerd, and after a second run in vain. It triples each time.
const FIRST_PAUSE: Duration = Duration::from_secs(20);
/// Its limit, and its limit if containerd or the kubelet was restarted, which pods can notice.
const LONGEST_PAUSE: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(3600));
/// The pause after any other run of setup. A difference that returns at once must not keep the host busy.
const LEAST_PAUSE: Duration = Duration::from_secs(5);
/// A node that has needed no repair for this long begins with the first pause again.
const STABLE_AFTER: Duration = Duration::from_secs(600);
/// containerd goes back to its previous snapshotter when d7y's has been down for this long.
const STAND_DOWN_AFTER: Duration = Duration::from_secs(60);
/// An unsupported host is inspected at every so many checks, because that copies the programs.
const UNSUPPORTED_CHECKS: u32 = 15;

/// Times are durations since the agent's start.
#[derive(Default)]
pub struct Converger {
    seat: Seat,
    times: Times,
    /// The last inspection and its time, unless the host may have changed since.
    host: Option<(Host, Duration)>,
    /// Whether this agent's setup has succeeded.
    has_succeeded: bool,
    was_member: bool,
    failure: Option<Failure>,
    last_run: Duration,
    next_run: Duration,
    /// The earliest run that restarts containerd or the kubelet again.
    next_restart: Duration,
    pause: Duration,
    /// Setup has run since the host last matched.
    is_unconfirmed: bool,
    /// The next run waits for a rest, which reports the state, however long the inspection takes.
    must_rest: bool,
    /// When to switch containerd back, while the snapshotter is down.
    stand_down_at: Option<Duration>,
    has_begun_warm_up: bool,
    /// The last attempt to close or open the Node in this check. It is not repeated, so that a refusal delays no repair.
    tainted_for: Option<bool>,
    /// The API server's refusal to remove the startup taint in this check.
    refusal: Option<String>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Times {
    pub check_interval: Duration,
    /// The startup taint is removed at this time in any case.
    pub warm_up_timeout: Duration,
}

/// The state that is cheap to read, and is read before each step.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The revision with which setup last succeeded on this Node. It is empty after an agent that did not record it.
    pub installed_revision: Option<String>,
    pub has_startup_taint: bool,
    /// The Node has the taint that keeps new pods away from a broken snapshotter.
    pub is_closed: bool,
    /// containerd uses d7y's snapshotter, which does not run.
    pub is_broken: bool,
    /// The warm-up has ended, with or without success.
    pub is_warm: bool,
    pub leases: Vec<Lease>,
}

/// The result of [`Step::Inspect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    Unsupported(String),
    /// The inspection needs something that is away, such as the manager.
    Waiting(String),
    /// Setup would fail before its first change.
    Blocked(String),
    /// Setup would change files or restart services.
    Differs {
        restarts_runtime: bool,
    },
    /// Setup would change neither, but has other work: its checks, and images that must be copied or removed.
    Unsettled,
    Matches {
        is_member: bool,
    },
}

/// The result of [`Step::SetUp`].
#[derive(Debug, Clone, Default)]
pub struct Run {
    pub error: Option<String>,
    pub has_changed: bool,
    /// It has restarted containerd or the kubelet, or has stopped the peer to move its store.
    pub is_disruptive: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Inspect,
    /// `announce` reports that the node is being installed.
    SetUp {
        is_new_node: bool,
        announce: bool,
    },
    /// Switch containerd and the kubelet back, so that pods start without d7y.
    StandDown,
    BeginWarmUp,
    RemoveStartupTaint,
    Close,
    Open,
    CreateLease(String),
    DeleteLease(Lease),
    MarkFailed(Lease),
    /// Report the state and wait. Without a time, the wait is short and grows while such steps follow each other.
    Rest(State, String, Option<Duration>),
}

struct Failure {
    message: String,
    /// One of the failed runs has changed the host, even if it has restored it since.
    has_changed: bool,
}

impl Converger {
    pub fn new(seat: Seat, times: Times) -> Self {
        Self { seat, times, pause: FIRST_PAUSE, ..Self::default() }
    }

    pub fn next(&mut self, facts: &Facts, now: Duration) -> Step {
        if !facts.is_broken {
            self.stand_down_at = None;
        } else if self.stand_down_at.is_none() {
            (self.stand_down_at, self.next_run, self.must_rest) = (Some(now + STAND_DOWN_AFTER), now, false);
        }
        let step = self.for_taints(facts, now).or_else(|| self.for_own_lease(facts));
        let step = step.unwrap_or_else(|| self.for_host(facts, now));
        let Step::Rest(state, message, wait) = step else { return step };
        if self.stand_down_at.is_some_and(|at| now >= at) {
            (self.stand_down_at, self.host) = (Some(now + STAND_DOWN_AFTER), None);
            return Step::StandDown;
        }
        // A node in the queue for a Lease keeps its inspection, which has copied the programs.
        let interval = self.times.check_interval;
        self.host.take_if(|(host, at)| {
            !matches!(host, Host::Differs { .. }) || wait.is_some() || now >= *at + interval
        });
        let taint_due = facts.has_startup_taint.then_some(self.times.warm_up_timeout).filter(|at| now < *at);
        let due = self.stand_down_at.into_iter().chain(taint_due).map(|at| at.saturating_sub(now));
        let wait =
            wait.map(|wait| due.fold(wait, Duration::min)).filter(|_| facts.is_broken == facts.is_closed);
        (self.tainted_for, self.must_rest) = (None, false);
        match self.refusal.take().filter(|_| matches!(state, State::Ready | State::Unsupported)) {
            Some(refusal) => Step::Rest(State::Tainted, refusal, wait),
            None => Step::Rest(state, message, wait),
        }
    }

    /// Whether the next steps may still use the last inspection.
    pub fn has_inspection(&self) -> bool {
        self.host.is_some()
    }

    pub fn note_inspection(&mut self, host: Host, now: Duration) {
        if let Host::Matches { is_member } = host {
            (self.failure, self.has_succeeded, self.is_unconfirmed) = (None, true, false);
            self.was_member |= is_member;
            if now >= self.last_run + STABLE_AFTER {
                self.pause = FIRST_PAUSE;
            }
        }
        self.host = Some((host, now));
    }

    pub fn note_run(&mut self, run: Run, now: Duration) {
        let is_first_success = run.error.is_none() && !self.has_succeeded;
        let longest = if run.is_disruptive { LONGEST_PAUSE.1 } else { LONGEST_PAUSE.0 };
        let is_costly = run.is_disruptive || (run.has_changed && run.error.is_some());
        let pause = match is_costly || self.is_unconfirmed {
            _ if is_first_success => Duration::ZERO,
            true => {
                let pause = self.pause.min(longest);
                self.pause = pause * 3;
                pause
            }
            false => LEAST_PAUSE,
        };
        (self.is_unconfirmed, self.must_rest) = (!is_first_success, !is_first_success);
        (self.host, self.last_run, self.next_run) = (None, now, now + pause);
        self.next_restart = if run.is_disruptive { self.next_run } else { self.next_restart };
        self.has_succeeded |= run.error.is_none();
        let has_changed = run.has_changed || self.failure.as_ref().is_some_and(|old| old.has_changed);
        self.failure = run.error.map(|message| Failure { message, has_changed });
    }

    /// Notes that the API server refuses to remove the startup taint. The next check tries again.
    pub fn note_refusal(&mut self, message: String) {
        self.refusal = Some(message);
    }

    fn for_taints(&mut self, facts: &Facts, now: Duration) -> Option<Step> {
        if facts.is_broken != facts.is_closed
            && self.tainted_for.replace(facts.is_broken) != Some(facts.is_broken)
        {
            return Some(if facts.is_broken { Step::Close } else { Step::Open });
        }
        if self.has_succeeded && !std::mem::replace(&mut self.has_begun_warm_up, true) {
            return Some(Step::BeginWarmUp);
        }
        // A node without d7y is better than none.
        let is_hopeless =
            matches!(self.host, Some((Host::Unsupported(_) | Host::Blocked(_), _))) || self.failure.is_some();
        let is_due = facts.is_warm || is_hopeless || now >= self.times.warm_up_timeout;
        (facts.has_startup_taint && is_due && self.refusal.is_none()).then_some(Step::RemoveStartupTaint)
    }

    fn for_own_lease(&self, facts: &Facts) -> Option<Step> {
        let lease = self.seat.own(&facts.leases)?.clone();
        let has_failed_rollout =
            self.purpose(facts) == Purpose::Rollout && self.failure.as_ref().is_some_and(|it| it.has_changed);
        let is_done = match self.host.as_ref().map(|(host, _)| host) {
            Some(Host::Matches { .. } | Host::Unsupported(_)) => true,
            // Only a success ends the halt of a rollout.
            _ if lease.has_failed(&self.seat) => self.has_succeeded,
            _ if has_failed_rollout && lease.purpose() == Purpose::Rollout => {
                return Some(Step::MarkFailed(lease));
            }
            // A change that takes nodes down must not reach further ones.
            _ if facts.is_broken => false,
            Some(Host::Differs { .. }) => false,
            // An earlier agent may have been killed in the middle of its change.
            Some(Host::Unsettled) | None => self.has_succeeded || self.failure.is_some(),
            Some(Host::Waiting(_) | Host::Blocked(_)) => true,
        };
        (is_done || lease.is_stale(&self.seat)).then_some(Step::DeleteLease(lease))
    }

    fn for_host(&self, facts: &Facts, now: Duration) -> Step {
        let interval = self.times.check_interval;
        let rest = |state, message: &str, wait| Step::Rest(state, message.to_owned(), wait);
        let Some((host, _)) = &self.host else { return Step::Inspect };
        let next_run = match host {
            _ if self.is_unconfirmed => self.next_run,
            Host::Differs { restarts_runtime: true } if !facts.is_broken => self.next_restart,
            _ => now,
        };
        match host {
            Host::Unsupported(why) => rest(State::Unsupported, why, Some(interval * UNSUPPORTED_CHECKS)),
            Host::Waiting(why) => rest(State::Waiting, why, None),
            Host::Blocked(why) => rest(State::Failed, why, Some(interval)),
            Host::Matches { is_member: true } => rest(State::Ready, "This host is ready.", Some(interval)),
            Host::Matches { is_member: false } => {
                let state = if self.was_member { State::Disconnected } else { State::Waiting };
                rest(state, "The peer has no scheduler, so this node shares no downloads.", Some(interval))
            }
            Host::Differs { .. } | Host::Unsettled if now < next_run || self.must_rest => {
                let wait = Some(next_run.saturating_sub(now).min(interval));
                match &self.failure {
                    Some(Failure { message, has_changed: true }) => rest(State::Failed, message, wait),
                    Some(Failure { message, .. }) => rest(State::Unhealthy, message, wait),
                    None => rest(State::Waiting, "The host has changed again since its last repair.", wait),
                }
            }
            Host::Unsettled => Step::SetUp { is_new_node: false, announce: false },
            Host::Differs { .. } => self.for_change(facts),
        }
    }

    /// A failure on a node where this revision has worked says nothing about the revision.
    fn purpose(&self, facts: &Facts) -> Purpose {
        let has_worked = self.has_succeeded || facts.installed_revision.as_ref() == Some(&self.seat.revision);
        if has_worked { Purpose::Repair } else { Purpose::Rollout }
    }

    fn for_change(&self, facts: &Facts) -> Step {
        let is_new_node =
            facts.has_startup_taint && !self.has_succeeded && facts.installed_revision.is_none();
        let purpose = self.purpose(facts);
        // A new node has no workloads yet, and a broken one has nothing to lose.
        let turn =
            if is_new_node || facts.is_broken { Turn::Taken } else { self.seat.turn(purpose, &facts.leases) };
        match turn {
            Turn::Taken => {
                Step::SetUp { is_new_node, announce: purpose == Purpose::Rollout && self.failure.is_none() }
            }
            Turn::Create(name) => Step::CreateLease(name),
            Turn::Delete(lease) => Step::DeleteLease(lease),
            Turn::Wait(state, message) => match &self.failure {
                Some(failure) => Step::Rest(State::Failed, failure.message.clone(), None),
                None => Step::Rest(state, message, None),
            },
        }
    }
}
