//! Back to source: who reads an origin again for pieces that somebody wants and no peer holds, and when.
//!
//! A case begins when readers (or a preheat) wait here, or when another peer asks. One peer reads (`act`): with a scheduler,
//! the holder of the origin lease; without one, the seed that wins the rendezvous. That peer is asked early:
//! it would be the one to read in any case, and is asked by all. Who holds the lease itself waits for a part of its
//! patience, because a parent that was killed or restarted mostly comes back with what it held. Only after all of the
//! patience does a node without a lease read, and only where nobody else would.
//!
//! After every read that did not fill the task the next one waits twice as long, and so does the next question after one
//! that was answered: a full disk, a registry that refuses, or a seed too small for what the cluster reads must not cost
//! the registry a whole layer for every read of a container. A read that gets no connection costs the registry nothing,
//! and is repeated at once while readers wait.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_types::rendezvous::NameHash;
use d7y_types::{FailureCode, Moment, OpenFailure, TaskId};

use crate::plan::Lease;
use crate::policy::{ASK_AFTER, FORGET, MOST_PAUSE, MOST_SILENCE, Policy, REPORTED, UNANSWERED, doubling};

/// The reason for which a back-to-source attempt is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Another peer asks for it.
    Asked,
    /// Readers here wait: time to ask the peer that is to read the origin.
    Early,
    /// They have waited so long that this peer reads, if it holds the lease.
    Turn,
    /// They have waited so long that this peer reads, if nobody else is to.
    Readers,
    /// They have waited so long that nobody else will help.
    Alone,
}

/// The outcome of a back-to-source attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Nothing is missing any more.
    Whole,
    /// Another peer sees to it.
    Elsewhere,
    /// Others were asked, and none of them does.
    Refused,
    /// The pieces that no peer had are here now, and the rest comes from the peers that have it.
    Helped,
    /// Nobody could be asked, or nobody may read yet.
    Unanswered,
    /// The lease has moved away from the peer that was being asked.
    Moved,
    /// This peer holds the lease, and its turn has not come.
    NotYet,
    /// The origin was read, or refused, and something is still missing.
    Partly,
    /// The origin has other content than the one whose table is known.
    Changed,
}

#[derive(Debug, Default)]
pub struct BackToSource {
    policy: Policy,
    /// This peer's name, from which its lot is drawn: of many peers that wait for the same task, few read.
    me: Option<NameHash>,
    cases: BTreeMap<TaskId, Case>,
}

#[derive(Debug, Default)]
struct Case {
    /// Pieces that were here when the wait began: when there are more, it begins anew.
    have: u32,
    /// Since when readers have waited, and when they were last seen.
    waits: Option<(Moment, Moment)>,
    /// Since when nobody else has been expected to help.
    alone_since: Option<Moment>,
    /// Since when they have waited for something that no peer holds, whatever else has come meanwhile.
    unheld_since: Moment,
    /// Since the last report of a wait, every wanted piece has found a holder.
    has_holders: bool,
    asked: bool,
    /// The time at which it was last seen that the holder is there and lies.
    lied_at: Option<Moment>,
    /// The first piece that peers which ask wait for.
    asked_for: Option<u32>,
    running: Option<Reason>,
    /// The earliest time of the next origin read, and the pause after that read.
    not_before: Moment,
    delay: Duration,
    /// Until when it is not tried again, because nobody could be asked.
    in_vain_until: Moment,
    /// The earliest time to ask another peer again, and the pause after its answer.
    ask_again: Moment,
    ask_delay: Duration,
    /// The pause between a request that reaches nobody and the next one.
    silence: Duration,
    /// Until when the origin is left alone because it has other content.
    changed_until: Option<Moment>,
    failure: Option<(OpenFailure, Moment)>,
    /// Until when it stands for who comes later, too.
    stands_until: Moment,
    /// The last time at which readers were refused. No holder came back for those, so readers that follow soon do not wait for one.
    refused_at: Option<Moment>,
    /// The time at which another peer agreed to go back to source.
    agreed: Option<Moment>,
    /// The last moment at which a reader waited, here or at a peer that asked.
    reader_seen: Option<Moment>,
    /// The last read got no connection to the origin.
    is_outage: bool,
    /// The earliest read for [`Reason::Alone`] after such reads, and the next pause: all nodes must not read when the link returns.
    alone_not_before: Moment,
    alone_delay: Duration,
}

impl BackToSource {
    pub fn new(policy: Policy) -> Self {
        Self { policy, me: None, cases: BTreeMap::new() }
    }

    pub fn of(self, peer_id: &str) -> Self {
        Self { me: Some(NameHash::of(peer_id)), ..self }
    }

    /// Somebody has waited since then for pieces of a task of which `have` are here. The wait counts from the read: what a
    /// parent that hung has cost of it is not waited for again.
    pub fn somebody_waits(&mut self, task: TaskId, have: u32, reader: Moment, now: Moment) {
        let case = self.case(task, now);
        if !case.is_waiting(now) {
            case.unheld_since = reader;
        }
        let known = case.waits.filter(|(_, seen)| now.since(*seen) < FORGET);
        let since = known.map_or(reader, |(since, _)| if case.have == have { since } else { now });
        (case.waits, case.have, case.has_holders) = (Some((since, now)), have, false);
        if now.since(case.ask_again) >= FORGET {
            case.ask_delay = ASK_AFTER;
        }
    }

    /// Every wanted piece has a holder now, so the wait starts no attempt. A holder that is asked would read all of the task from its disk.
    pub fn found_holders(&mut self, task: TaskId) {
        self.cases.entry(task).and_modify(|case| case.has_holders = true);
    }

    /// The holder has not been killed, it lies: nobody comes back with the pieces, so another peer is asked without that wait.
    pub fn expect_nobody(&mut self, task: TaskId, now: Moment) {
        self.case(task, now).lied_at = Some(now);
    }

    pub fn is_waiting(&self, task: TaskId, now: Moment) -> bool {
        self.cases.get(&task).is_some_and(|case| case.is_waiting(now))
    }

    /// Another peer asks that the origin is read; its readers wait for this piece first, if for any before others.
    pub fn asked(&mut self, task: TaskId, first: Option<u32>, now: Moment) {
        let case = self.case(task, now);
        case.asked = true;
        case.asked_for = case.asked_for.into_iter().chain(first).min();
    }

    /// The first piece that another peer waits for.
    pub fn asked_for(&self, task: TaskId) -> Option<u32> {
        self.cases.get(&task)?.asked_for
    }

    /// The attempts that are due now; each counts as running until its [`Self::end`].
    pub fn due(&mut self, now: Moment) -> Vec<(TaskId, Reason)> {
        let (policy, me) = (self.policy, self.me);
        let due = self.cases.iter_mut().filter_map(|(task, case)| {
            let lot = me.map_or(0, |me| me.score(task));
            case.note_alone(policy, now);
            let alone = case.alone_since.is_some_and(|since| now.since(since) >= policy.turn_among_many(lot));
            let reason = case.reason(policy, alone, now)?;
            case.running = Some(reason);
            Some((*task, reason))
        });
        due.collect()
    }

    /// Tasks that the origin does not have either, and why: their readers have waited for as long as somebody who has them may take
    /// to come back, and are to be told. The wait for a task that `goes_on` does not end, so its origin is tried again.
    pub fn given_up(&mut self, now: Moment, goes_on: impl Fn(TaskId) -> bool) -> Vec<(TaskId, OpenFailure)> {
        let policy = self.policy;
        let is_final = |code: FailureCode| code.is_definite() || code == FailureCode::Changed;
        let given_up = self.cases.iter_mut().filter_map(|(task, case)| {
            let (failure, at) = case.failure.as_ref().filter(|(failure, _)| is_final(failure.code))?;
            // What was found out before they came stands until the origin may be read again; and not when somebody else sees to it.
            let stands = *at >= case.unheld_since || now < case.stands_until || case.has_changed(now);
            let is_tried = case.running.is_some() || case.agreed.is_some_and(|agreed| agreed >= *at);
            let have_waited = case.is_waiting(now) && now.since(case.unheld_since) >= case.timeout(policy);
            let is_over = stands && !is_tried && have_waited && !goes_on(*task);
            is_over.then(|| {
                (case.waits, case.refused_at) = (None, Some(now));
                (*task, failure.clone())
            })
        });
        given_up.collect()
    }

    pub fn end(&mut self, task: TaskId, ended: Result<End, OpenFailure>, now: Moment) {
        let policy = self.policy;
        let Some(case) = self.cases.get_mut(&task) else { return };
        let end = match ended {
            Ok(end) => end,
            Err(failure) => {
                let changed = failure.code == FailureCode::Changed;
                (case.failure, case.is_outage) = (Some((failure, now)), false);
                if changed { End::Changed } else { End::Partly }
            }
        };
        let only_asks = matches!(case.running.take(), Some(Reason::Early | Reason::Turn));
        (case.asked, case.asked_for) = (false, None);
        match end {
            End::Whole => drop(self.cases.remove(&task)),
            End::Helped | End::Moved => {}
            // No back-off, which would outlast its turn.
            End::NotYet => {
                let turn = case.waits.map_or(now, |(since, _)| since + policy.turn_after());
                case.ask_again = turn.max(case.not_before).clamp(now, now + MOST_SILENCE);
            }
            End::Elsewhere | End::Refused => {
                if end == End::Elsewhere {
                    case.agreed = Some(now);
                }
                case.asked_another(policy, now);
                if !only_asks {
                    case.not_before = now + policy.timeout;
                }
            }
            End::Unanswered => {
                case.ask_again = now + doubling(&mut case.silence, MOST_SILENCE);
                if !only_asks {
                    case.in_vain_until = case.ask_again;
                }
            }
            End::Partly => {
                case.asked_another(policy, now);
                case.not_before = now + doubling(&mut case.delay, MOST_PAUSE);
                case.stands_until = case.not_before;
            }
            End::Changed => case.changed_until = Some(now + MOST_PAUSE),
        }
    }

    /// Ends a read that got no connection. With a lease, the readers of other peers ask its next holder.
    pub fn end_unreachable(&mut self, task: TaskId, failure: OpenFailure, is_leased: bool, now: Moment) {
        // Other peers repeat their question at least once in this time.
        let lately = self.policy.first_pause_after_a_read() * 2;
        let has_readers = |case: &&mut Case| case.reader_seen.is_some_and(|seen| now.since(seen) < lately);
        let Some(case) = self.cases.get_mut(&task).filter(has_readers) else {
            return self.end(task, Err(failure), now);
        };
        if case.running.take() == Some(Reason::Alone) {
            case.alone_not_before = now + doubling(&mut case.alone_delay, MOST_PAUSE);
        }
        (case.failure, case.is_outage) = (Some((failure, now)), true);
        (case.in_vain_until, case.ask_again) = (now + UNANSWERED, now + UNANSWERED);
        if is_leased {
            (case.asked, case.asked_for) = (false, None);
        }
    }

    /// The failure of a recent read that got no connection.
    pub fn outage(&self, task: TaskId, now: Moment) -> Option<OpenFailure> {
        let (failure, at) = self.cases.get(&task).filter(|case| case.is_outage)?.failure.as_ref()?;
        (now.since(*at) < self.policy.timeout).then(|| failure.clone())
    }

    /// The origin's last failure, if it came at `since` or later, or if the origin is still left alone because its content changed.
    pub fn failure(&self, task: TaskId, since: Moment) -> Option<OpenFailure> {
        let case = self.cases.get(&task)?;
        let (failure, at) = case.failure.as_ref()?;
        (*at >= since || case.changed_until.is_some_and(|until| since < until)).then(|| failure.clone())
    }

    /// The reason why the task will not be read soon: the last read did not fill it, or the origin's content has changed.
    pub fn refusal(&self, task: TaskId, now: Moment) -> Option<OpenFailure> {
        let case = self.cases.get(&task)?;
        let did_not_help = case.delay > self.policy.first_pause_after_a_read() && now < case.not_before;
        let unknown = || {
            OpenFailure::new(
                FailureCode::Unavailable,
                "a recent attempt to download missing data from the origin failed",
            )
        };
        let failure = || case.failure.as_ref().map_or_else(unknown, |(failure, _)| failure.clone());
        (case.has_changed(now) || did_not_help).then(failure)
    }

    /// Resets the back-off: earlier attempts are no longer a reason to wait.
    pub fn begin_anew(&mut self, task: TaskId, now: Moment) {
        let pause = self.policy.first_pause_after_a_read();
        let Some(case) = self.cases.get_mut(&task).filter(|case| !case.has_changed(now)) else { return };
        (case.not_before, case.delay, case.refused_at) = (now, pause, None);
        self.ask_anew(task, now);
    }

    /// A reader waits. An incomplete image keeps trying during an outage, and the first reader afterwards must not wait out that back-off.
    pub fn reader_waits(&mut self, task: TaskId, now: Moment) {
        let case = self.case(task, now);
        let is_first = case.reader_seen.replace(now).is_none_or(|seen| now.since(seen) >= FORGET);
        if is_first && case.failure.is_some() {
            self.begin_anew(task, now);
        }
    }

    /// The last holder's silence says nothing of the next one, and its promise to read does not hold this peer back any more.
    pub fn lease_moved(&mut self, task: TaskId, to: &Lease, now: Moment) {
        self.ask_anew(task, now);
        if let Some(case) = self.cases.get_mut(&task).filter(|_| *to == Lease::Myself) {
            case.not_before = case.not_before.min(case.stands_until);
        }
    }

    /// Resets the pauses between questions to other peers.
    pub fn ask_anew(&mut self, task: TaskId, now: Moment) {
        let Some(case) = self.cases.get_mut(&task) else { return };
        (case.ask_again, case.ask_delay, case.silence, case.in_vain_until) =
            (now, ASK_AFTER, UNANSWERED, now);
    }

    pub fn remove(&mut self, task: TaskId) {
        self.cases.remove(&task);
    }

    fn case(&mut self, task: TaskId, now: Moment) -> &mut Case {
        let delay = self.policy.first_pause_after_a_read();
        self.cases.entry(task).or_insert(Case {
            unheld_since: now,
            delay,
            ask_delay: ASK_AFTER,
            silence: UNANSWERED,
            alone_delay: delay,
            ..Case::default()
        })
    }
}

impl Case {
    fn is_waiting(&self, now: Moment) -> bool {
        self.waits.is_some_and(|(_, seen)| now.since(seen) < REPORTED)
    }

    /// The time for which readers wait for a holder to come back.
    fn timeout(&self, policy: Policy) -> Duration {
        let follows_refusal = self.refused_at.is_some_and(|at| self.unheld_since.since(at) < policy.timeout);
        if follows_refusal { policy.ask_after() } else { policy.timeout }
    }

    fn has_changed(&self, now: Moment) -> bool {
        self.changed_until.is_some_and(|until| now < until)
    }

    fn reason(&self, policy: Policy, alone: bool, now: Moment) -> Option<Reason> {
        if self.running.is_some() {
            return None;
        }
        let waits = self.waits.filter(|_| self.is_waiting(now) && !self.has_holders);
        let waited = waits.map(|(since, _)| now.since(since));
        let has_waited = |least: Duration| waited.is_some_and(|waited| waited >= least);
        // What this peer's way to the origin gives may not be what another one's does: others are still asked.
        let may_read = now >= self.not_before && !self.has_changed(now);
        let may_ask = now >= self.ask_again;
        let may_try = may_read && now >= self.in_vain_until;
        let reasons = [
            (Reason::Alone, may_read && alone && now >= self.alone_not_before && waits.is_some()),
            (Reason::Asked, may_try && self.asked),
            (Reason::Readers, may_try && has_waited(self.timeout(policy))),
            (Reason::Turn, may_try && may_ask && has_waited(policy.turn_after())),
            // Costs the origin nothing that would not be read: pieces that come meanwhile are no reason to wait longer.
            (Reason::Early, may_ask && waits.is_some() && self.has_been_unheld(policy.ask_after(), now)),
        ];
        reasons.into_iter().find_map(|(reason, due)| due.then_some(reason))
    }

    fn note_alone(&mut self, policy: Policy, now: Moment) {
        let has_waited = self.waits.is_some_and(|(since, _)| now.since(since) >= policy.alone_after());
        // Anew each time that a parent has promised what they wait for: otherwise all would be over at once.
        let is_alone = has_waited && self.is_waiting(now);
        self.alone_since = if is_alone { self.alone_since.or(Some(now)) } else { None };
    }

    fn has_been_unheld(&self, least: Duration, now: Moment) -> bool {
        now.since(self.unheld_since) >= least || self.lied_at == Some(now)
    }

    fn asked_another(&mut self, policy: Policy, now: Moment) {
        self.silence = UNANSWERED;
        self.ask_again = now + doubling(&mut self.ask_delay, policy.first_pause_after_a_read());
    }
}

#[cfg(test)]
mod tests;
