//! The opening of a task whose table a peer lacks: the parents that it asks, the time that it waits, and its turn to read the origin.
//!
//! Whoever reads the origin, and whoever follows that, shows signs of life; the patience counts from the last one. So a
//! registry that is slow for one peer is not asked by all of them, and a peer that died after an hour of work gets the same
//! time to come back, or to be replaced, as one that died at once. What a parent did wrong is held against that parent: it is
//! asked no more, and the next one is.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{FailureCode, Moment, OpenFailure, Role, TaskId};

use crate::peer::action::{Action, Charge};
use crate::plan::{Lease, Parent, Plan};
use crate::policy::{
    DENIES_FOR, Policy, RELAY_COUNTS, REPLIES, RIDE_OUT, RIDE_OUT_FIRST, RIDE_OUT_MOST, ROUND_FIRST,
    ROUND_MOST, WORKING_COUNTS, doubling,
};

/// The next step of an opening.
#[derive(Debug, Clone)]
pub enum Step {
    /// Open the task at this parent.
    Ask(Parent),
    /// Read the origin, as long as fewer replies than these were bad.
    Read {
        replies: u32,
        /// Others have read it whose tables are not believed here: its bytes may come from peers.
        is_shared: bool,
    },
    /// Go on after this time.
    Pause(Duration),
    GiveUp(OpenFailure),
}

/// A sign of life from a parent at which a task is being opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// It sent a piece that is what it should be.
    Piece,
    /// It has nothing to send, but is at work, or waits for somebody who is.
    Working,
    /// The same, and pieces come there.
    Supplied,
}

/// The reason why a request to a parent ended without a table.
#[derive(Debug, Clone)]
pub enum Refusal {
    Unreachable(OpenFailure),
    /// The connection ended: it may be back in a moment, and go on.
    Broken(OpenFailure),
    /// It said that it cannot give the task.
    Failed(OpenFailure),
    /// It sent what is not what it should be.
    Lied(OpenFailure),
    /// It sent what does not fit the task's name or this peer's version. That may be the fault of either, so it is called no liar.
    Unfit(OpenFailure),
    /// This peer could not keep what it sent: no fault of the parent's.
    Unkept(OpenFailure),
    /// This one is being sent the same, and passes it on.
    Elsewhere(Parent),
}

#[derive(Debug, Default)]
pub struct Opening {
    policy: Policy,
    role: Role,
    last_sign: Moment,
    parents: HashMap<Arc<str>, Record>,
    round: Option<Round>,
    /// Before the next round.
    pause: Duration,
    /// The first of this peer's failed reads of the origin.
    failing_since: Option<Moment>,
    /// The pause before the next read of a failing origin.
    read_pause: Duration,
    /// The seed that was asked for a second opinion.
    spare: Option<Parent>,
    /// The last peer that has handed the lease over: it may have a way to the origin that its heir lacks.
    former: Lease,
    /// This peer's first failure to keep what it is sent.
    unkept_since: Option<Moment>,
    /// It has happened again after all of the patience.
    unkept: Option<OpenFailure>,
    /// That came from anybody.
    pieces: u64,
}

/// A parent's behaviour during this opening.
#[derive(Debug, Default)]
struct Record {
    works: bool,
    /// It worked and then gave up: that it is at work again says nothing.
    gave_up: bool,
    unreachable_since: Option<Moment>,
    /// The first time that it said that it cannot give the task.
    denied_at: Option<Moment>,
    /// Since then it has said nothing but that it does not have the task.
    lacks_since: Option<Moment>,
    /// The time at which it was reached, or last had a piece.
    advanced: Moment,
    lied: bool,
    /// It is not asked again; so is a liar.
    is_unfit: bool,
    /// The number of pieces that had come when it last named another peer.
    named_at: Option<u64>,
    /// Another one has named it, so that it passes on what it is sent.
    is_relay: bool,
}

/// One question to each parent.
#[derive(Debug)]
struct Round {
    left: VecDeque<Parent>,
    /// The round's failure so far. One about the task itself outweighs one about a parent that could not be asked.
    verdict: OpenFailure,
}

impl Opening {
    pub fn new(policy: Policy, role: Role, now: Moment) -> Self {
        let (pause, read_pause) = (ROUND_FIRST, RIDE_OUT_FIRST);
        Self { policy, role, last_sign: now, pause, read_pause, ..Self::default() }
    }

    /// The next step by what is known of the task now; to be asked for again once it is done.
    pub fn next(&mut self, plan: &Plan, now: Moment) -> Step {
        if plan.former != Lease::Nobody {
            self.former = plan.former.clone();
        }
        // The origin's bytes would go to the same disk.
        if let Some(failure) = &self.unkept {
            return Step::GiveUp(failure.clone());
        }
        if self.round.is_none() {
            if self.is_to_read(plan, now) {
                return Step::Read { replies: REPLIES, is_shared: false };
            }
            let honest = plan.ask.iter().filter(|parent| self.known(parent).is_none_or(|it| !it.is_unfit));
            let verdict =
                OpenFailure::new(FailureCode::Unavailable, "no peer has the requested layer or file");
            self.round = Some(Round { left: honest.cloned().collect(), verdict });
        }
        let next = self.round.as_mut().and_then(|round| round.left.pop_front());
        next.map_or_else(|| self.end_round(plan), Step::Ask)
    }

    pub fn reached(&mut self, parent: &Parent, now: Moment) {
        let record = self.record(parent);
        (record.unreachable_since, record.advanced) = (None, now);
    }

    /// Takes a sign of life; true when it shows that the task can be had.
    pub fn sign(&mut self, parent: &Parent, sign: Sign, now: Moment) -> bool {
        let record = self.record(parent);
        // What a relay has is of use only once it sends it.
        let is_supplied = sign == Sign::Piece || (sign == Sign::Supplied && !record.is_relay);
        if is_supplied {
            record.advanced = now;
        }
        match sign {
            Sign::Piece => self.pieces += 1,
            Sign::Working | Sign::Supplied if record.gave_up => return is_supplied,
            Sign::Working | Sign::Supplied => record.works = true,
        }
        self.last_sign = now;
        is_supplied
    }

    /// True for a parent that has been at work for so long without a piece that it is to be left.
    pub fn gets_nowhere(&self, parent: &Parent, now: Moment) -> bool {
        self.known(parent).is_some_and(|record| {
            let counts = if record.is_relay { RELAY_COUNTS } else { WORKING_COUNTS };
            now.since(record.advanced) > counts
        })
    }

    /// True when a parent's refusal tells those who wait something new: it reads origins for others, or has shown that it reads this one.
    pub fn speaks_for_cluster(&self, parent: &Parent) -> bool {
        let has_worked = self.known(parent).is_some_and(|record| record.works || record.gave_up);
        (parent.seed || has_worked) && self.spare.as_ref() != Some(parent)
    }

    pub fn refused(&mut self, parent: &Parent, refusal: Refusal, now: Moment) {
        let record = self.record(parent);
        let lacks = matches!(&refusal, Refusal::Failed(failure) if failure.code == FailureCode::NotHeld);
        record.lacks_since = lacks.then(|| record.lacks_since.unwrap_or(now));
        let failure = match refusal {
            Refusal::Unreachable(failure) => {
                record.unreachable_since.get_or_insert(now);
                failure
            }
            Refusal::Broken(failure) => failure,
            Refusal::Unkept(failure) => {
                if now.since(*self.unkept_since.get_or_insert(now)) >= self.policy.timeout {
                    self.unkept.get_or_insert(failure);
                }
                return;
            }
            Refusal::Failed(failure) => {
                record.denied_at.get_or_insert(now);
                record.gave_up |= std::mem::take(&mut record.works);
                failure
            }
            Refusal::Lied(failure) => {
                (record.lied, record.is_unfit) = (true, true);
                failure
            }
            Refusal::Unfit(failure) => {
                record.is_unfit = true;
                failure
            }
            Refusal::Elsewhere(relay) => return self.named(parent, relay),
        };
        let Some(round) = &mut self.round else { return };
        let known = round.verdict.code;
        if !known.is_of_content() && known != FailureCode::Untrusted && self.spare.as_ref() != Some(parent) {
            round.verdict = failure;
        }
    }

    /// Asks the relay first. Who names one after the other and none of them gives anything is left, and a relay names nobody.
    fn named(&mut self, by: &Parent, relay: Parent) {
        let pieces = self.pieces;
        let record = self.record(by);
        if record.is_relay || record.named_at.replace(pieces) == Some(pieces) {
            return;
        }
        self.record(&relay).is_relay = true;
        if let Some(round) = &mut self.round {
            round.left.push_front(by.clone());
            round.left.push_front(relay);
        }
    }

    /// The next step is by the plan of then, without a pause.
    pub fn drop_round(&mut self) {
        self.round = None;
    }

    /// The lease has changed hands: its new holder is asked next, and has all of the patience. The former one has not failed.
    pub fn handed_over(&mut self, now: Moment) {
        (self.round, self.failing_since, self.last_sign) = (None, None, now);
        self.parents.values_mut().for_each(|record| record.works = false);
    }

    /// This peer could not read the origin: gives the pause before it tries again.
    ///
    /// # Errors
    /// The failure itself, when the opening ends with it.
    pub fn read_failed(&mut self, failure: OpenFailure, now: Moment) -> Result<Duration, OpenFailure> {
        let since = *self.failing_since.get_or_insert(now);
        if self.role == Role::Node || !failure.passing || now.since(since) >= RIDE_OUT {
            return Err(failure);
        }
        Ok(self.next_read_pause())
    }

    pub(crate) fn next_read_pause(&mut self) -> Duration {
        doubling(&mut self.read_pause, RIDE_OUT_MOST)
    }

    fn end_round(&mut self, plan: &Plan) -> Step {
        let Some(Round { verdict, .. }) = self.round.take() else { return Step::Pause(self.pause) };
        // The seed's way to the origin may be what is wrong.
        let is_doubtful =
            matches!(verdict.code, FailureCode::Unauthorized | FailureCode::BadReply | FailureCode::Misnamed);
        let second = match &self.former {
            Lease::Other(former) if verdict.code == FailureCode::NotFound => Some(former.clone()),
            _ => plan.spare.clone().filter(|_| is_doubtful),
        };
        if let Some(spare) = second.filter(|_| self.spare.is_none()) {
            (self.round, self.spare) = (Some(Round { left: VecDeque::new(), verdict }), Some(spare.clone()));
            return Step::Ask(spare);
        }
        match verdict.code {
            // What another's credentials do not open, this peer's own may.
            FailureCode::Unauthorized => Step::Read { replies: REPLIES, is_shared: false },
            // Some origins say so of what they do not show to the heir.
            FailureCode::NotFound if self.former == Lease::Myself => {
                Step::Read { replies: REPLIES, is_shared: false }
            }
            // Those who have the table signed it with keys of their own: nobody else will ever be told to make one.
            FailureCode::Untrusted => Step::Read { replies: REPLIES, is_shared: true },
            // Only what this peer has read itself proves anything. Once: the others have tried again.
            FailureCode::BadReply | FailureCode::Misnamed => Step::Read { replies: 1, is_shared: false },
            FailureCode::NotTaken | FailureCode::NotFound => Step::GiveUp(verdict),
            FailureCode::Internal
            | FailureCode::Unavailable
            | FailureCode::Changed
            | FailureCode::NotHeld => Step::Pause(doubling(&mut self.pause, ROUND_MOST)),
        }
    }

    fn is_to_read(&self, plan: &Plan, now: Moment) -> bool {
        let is_seed = self.role == Role::Seed;
        let alone = plan.ingest || (plan.ask.is_empty() && is_seed);
        let next = is_seed && !plan.leased && self.are_gone(plan.before_me(), now);
        let timeout = if plan.leased { self.policy.lease_timeout() } else { self.policy.timeout };
        alone || next || now.since(self.last_sign) >= timeout
    }

    /// True when this node has no scheduler's plan, and has waited out its patience for seeds that are all unreachable.
    pub(crate) fn is_cut_off(&self, plan: &Plan, now: Moment) -> bool {
        let is_unreachable =
            |parent: &Parent| self.known(parent).is_some_and(|record| record.unreachable_since.is_some());
        self.role == Role::Node
            && !plan.leased
            && now.since(self.last_sign) >= self.policy.timeout
            && plan.ask.iter().all(is_unreachable)
    }

    /// True when there are such parents, and all have been unreachable for so long that they will not be back soon.
    fn are_gone(&self, parents: &[Parent], now: Moment) -> bool {
        let is_gone = |parent: &Parent| {
            let since = self.known(parent).and_then(|record| record.unreachable_since);
            since.is_some_and(|since| now.since(since) >= self.policy.gone_after())
        };
        !parents.is_empty() && parents.iter().all(is_gone)
    }

    /// The charge against a parent that says once more that it cannot give the task. A seed refuses on behalf of origins, but never for lack
    /// of the task.
    pub fn charge(&self, parent: &Parent, code: FailureCode, now: Moment) -> Option<Charge> {
        let record = self.known(parent);
        let is_long_ago = |since: Moment| now.since(since) >= DENIES_FOR;
        let denies = !parent.seed && record.and_then(|record| record.denied_at).is_some_and(is_long_ago);
        let lacks = match record.and_then(|record| record.lacks_since) {
            _ if code != FailureCode::NotHeld => None,
            Some(since) => is_long_ago(since).then_some(Charge::Disowns),
            None => Some(Charge::Lacks),
        };
        lacks.max(denies.then_some(Charge::Denies))
    }

    /// The word to the scheduler about a parent that is not asked again.
    pub(crate) fn complaint(&self, task: TaskId, parent: &Parent) -> Option<Action> {
        let record = self.known(parent).filter(|record| record.is_unfit)?;
        Some(match record.lied {
            true => Action::Accuse(task, parent.clone(), Charge::Lies),
            false => Action::Complain(task, parent.clone()),
        })
    }

    fn known(&self, parent: &Parent) -> Option<&Record> {
        self.parents.get(&parent.address)
    }

    fn record(&mut self, parent: &Parent) -> &mut Record {
        self.parents.entry(parent.address.clone()).or_default()
    }
}
