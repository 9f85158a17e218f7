//! The plan of a task: by the scheduler's word, else by the seeds that are known without it.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_types::{Moment, Role, TaskId};

use crate::peer::event::SessionState;
use crate::peer::seeds::{Seeds, outranks};
use crate::plan::{Lease, Parent, Plan};
use crate::policy::{RESTART_TAKES, SCHEDULERS_WORD};

#[derive(Debug, Default)]
pub(crate) struct Directory {
    me: Arc<str>,
    role: Role,
    session: SessionState,
    was_heard: bool,
    /// Until then a scheduler that was lost is expected back.
    awaited_until: Moment,
    /// An opening has waited out its patience without reaching a scheduler or a seed, and none has answered since.
    is_cut_off: bool,
    pub seeds: Seeds,
    /// The tasks that are wanted, each with its plan once the scheduler has sent one.
    wanted: HashMap<TaskId, Option<Plan>>,
}

/// A wait for a task's plan. Reads never have one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Inquiry {
    since: Moment,
    /// There was a scheduler to ask.
    is_asked: bool,
}

impl Directory {
    pub fn new(me: Arc<str>, role: Role) -> Self {
        Self { me, role, ..Self::default() }
    }

    pub fn set_session(&mut self, state: SessionState, now: Moment) {
        if (self.session, state) == (SessionState::Heard, SessionState::Ended) {
            self.awaited_until = now + RESTART_TAKES;
        }
        // The words of an earlier session hold no more.
        if state == SessionState::Begun {
            self.wanted.values_mut().for_each(|plan| *plan = None);
        }
        self.was_heard |= state == SessionState::Heard;
        self.is_cut_off &= !matches!(state, SessionState::Heard | SessionState::Left);
        self.session = state;
    }

    pub fn set_seeds(&mut self, seeds: Seeds) {
        self.is_cut_off &= seeds.others == self.seeds.others;
        self.seeds = seeds;
    }

    /// Records that an opening has reached no seed for all of its patience. Without a scheduler, further openings then read the origin at once.
    pub fn note_seeds_unreachable(&mut self) {
        self.is_cut_off = matches!(self.session, SessionState::Ended | SessionState::Begun);
    }

    pub fn note_reached(&mut self, parent: &Parent) {
        self.is_cut_off &= self.seeds.others.iter().all(|seed| seed.address != parent.address);
    }

    /// The seeds to keep dialling. While this node is cut off no opening asks them, so nothing else would notice their return.
    pub fn missed_seeds(&self) -> impl Iterator<Item = Parent> {
        let missed = self.seeds.others.iter().filter(|_| self.is_cut_off);
        missed.map(|seed| Parent { address: seed.address.clone(), seed: true })
    }

    pub fn want(&mut self, task: TaskId, now: Moment) -> Inquiry {
        self.wanted.entry(task).or_default();
        Inquiry { since: now, is_asked: matches!(self.session, SessionState::Begun | SessionState::Heard) }
    }

    /// True when the task was wanted.
    pub fn forget(&mut self, task: TaskId) -> bool {
        self.wanted.remove(&task).is_some()
    }

    /// False for a word that comes late, on a task that is not wanted any more.
    pub fn assign(&mut self, task: TaskId, plan: Plan) -> bool {
        let Some(known) = self.wanted.get_mut(&task) else { return false };
        *known = Some(plan);
        true
    }

    /// The scheduler's last word.
    pub fn assigned(&self, task: TaskId) -> Option<&Plan> {
        self.wanted.get(&task)?.as_ref()
    }

    /// The plan, or the moment until which scheduler and seeds are waited for.
    pub fn answer(&self, task: TaskId, inquiry: Inquiry, now: Moment) -> Result<Plan, Moment> {
        if self.is_cut_off {
            return Ok(Plan { ingest: true, ..self.by_seeds(task, now) });
        }
        let mut until = inquiry.since + SCHEDULERS_WORD;
        if inquiry.is_asked {
            match self.assigned(task) {
                Some(plan) => return Ok(Plan { spare: self.spare(task, plan, now), ..plan.clone() }),
                None if now < until => return Err(until),
                None => until += SCHEDULERS_WORD,
            }
        }
        if !self.seeds.are_asked && now < until {
            return Err(until);
        }
        let plan = self.by_seeds(task, now);
        // A scheduler that is slow is asked again until the opener's patience is over: its word spares the registry.
        let is_alone = plan.ask.is_empty()
            && !inquiry.is_asked
            && self.session != SessionState::Left
            && now >= self.awaited_until;
        Ok(Plan { ingest: plan.ingest || is_alone, ..plan })
    }

    /// The plan without a wait. Nothing while the scheduler has not answered, and while it is away from a node that knows no seed: all
    /// such nodes would take the origin for theirs.
    pub fn known(&self, task: TaskId, now: Moment) -> Option<Plan> {
        if self.session == SessionState::Heard {
            return self.assigned(task).cloned();
        }
        let plan = self.by_seeds(task, now);
        let ingest = plan.ingest || (plan.ask.is_empty() && self.session != SessionState::Left);
        let is_one_of_many = self.role == Role::Node && self.was_heard;
        (!(ingest && is_one_of_many)).then_some(Plan { ingest, ..plan })
    }

    /// These parents, and behind them all other seeds.
    pub fn with_seeds(&self, task: TaskId, named: &[Parent], now: Moment) -> Vec<Parent> {
        let is_new = |seed: &Parent| named.iter().all(|known| known.address != seed.address);
        named.iter().cloned().chain(self.seeds.of(task, now).into_iter().filter(is_new)).collect()
    }

    /// True when the scheduler knows of somebody who has all of a task, so that nobody is to read it again.
    pub fn is_held_by_somebody(&self, task: TaskId) -> bool {
        let plan = self.assigned(task).filter(|_| self.session == SessionState::Heard);
        plan.is_some_and(|plan| plan.leased && plan.lease == Lease::Nobody)
    }

    /// True when this peer leaves the origin to another one that wants the same, and no scheduler chooses between the two.
    pub fn yields_to(&self, other: &str, task: TaskId) -> bool {
        self.session != SessionState::Heard && outranks(other, &self.me, task)
    }

    /// The same one for all nodes, so that one more peer reads the origin and not all of them. A seed has its own opinion.
    fn spare(&self, task: TaskId, plan: &Plan, now: Moment) -> Option<Parent> {
        let mut seeds = self.seeds.of(task, now).into_iter().filter(|_| self.role == Role::Node);
        seeds.find(|seed| plan.ask.iter().all(|named| named.address != seed.address))
    }

    /// Seeds that name each other agree on who reads.
    fn by_seeds(&self, task: TaskId, now: Moment) -> Plan {
        let ask = self.seeds.of(task, now);
        let outranked_by = match self.role {
            Role::Seed => self.seeds.before(&self.me, task, now),
            Role::Node => ask.len(),
        };
        Plan { ingest: self.role == Role::Seed && outranked_by == 0, ask, outranked_by, ..Plan::default() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use d7y_types::Sha256Digest;

    use super::*;
    use crate::peer::seeds::Seed;
    use SessionState::{Begun, Ended, Heard, Left};

    const TASK: TaskId = Sha256Digest([7; 32]);
    const START: Moment = Moment::START;

    fn directory(role: Role, sessions: &[SessionState], seeds: &[&str]) -> Directory {
        let mut directory = Directory::new("me".into(), role);
        let seed = |id: &&str| Seed { address: (*id).into(), id: Some((*id).into()) };
        directory.seeds =
            Seeds { others: seeds.iter().map(seed).collect(), are_asked: true, new_until: START };
        sessions.iter().for_each(|state| directory.set_session(*state, START));
        directory
    }

    #[test]
    fn the_origin_is_a_peers_own_only_where_nobody_else_can_be_meant() {
        // To open a task, and to read spans.
        for (role, sessions, seeds, opens, supplies) in [
            (Role::Node, &[][..], &[][..], true, Some(true)),
            (Role::Node, &[], &["seed"], false, Some(false)),
            (Role::Node, &[Begun], &[], false, Some(true)),
            (Role::Node, &[Begun, Heard], &[], false, None),
            (Role::Node, &[Begun, Heard, Ended], &[], true, None),
            (Role::Node, &[Begun, Heard, Left], &[], false, Some(false)),
            (Role::Seed, &[], &[], true, Some(true)),
            (Role::Seed, &[Begun, Heard], &[], true, None),
            (Role::Seed, &[Begun, Heard, Ended], &[], true, Some(true)),
        ] {
            let mut directory = directory(role, sessions, seeds);
            let (inquiry, later) = (directory.want(TASK, START), START + RESTART_TAKES);
            let plans = (directory.answer(TASK, inquiry, later), directory.known(TASK, later));
            let found = (plans.0.map(|plan| plan.ingest), plans.1.map(|plan| plan.ingest));
            assert_eq!(found, (Ok(opens), supplies), "{role:?} after {sessions:?} with {seeds:?}");
        }
    }

    #[test]
    fn scheduler_and_seeds_are_waited_for_one_after_the_other() {
        let mut directory = directory(Role::Node, &[Begun, Heard], &["seed"]);
        directory.seeds.are_asked = false;
        let inquiry = directory.want(TASK, START);
        let until = |ms| directory.answer(TASK, inquiry, START + Duration::from_millis(ms)).err();
        let second = |count: u32| Some(START + SCHEDULERS_WORD * count);
        assert_eq!([0, 999, 1000, 1999, 2000].map(until), [second(1), second(1), second(2), second(2), None]);
    }

    #[test]
    fn a_word_counts_for_a_wanted_task_and_within_its_session() {
        let mut directory = directory(Role::Node, &[Begun, Heard], &[]);
        let plan = Plan { leased: true, ..Plan::default() };
        assert!(!directory.assign(TASK, plan.clone()) && directory.assigned(TASK).is_none());
        directory.want(TASK, START);
        assert!(directory.assign(TASK, plan) && directory.is_held_by_somebody(TASK));
        directory.set_session(Begun, START);
        assert!(directory.assigned(TASK).is_none());
        assert_eq!([directory.forget(TASK), directory.forget(TASK)], [true, false]);
    }

    #[test]
    fn of_two_that_want_the_same_one_yields_unless_a_scheduler_chooses() {
        let yields = |me: &str, other, session| {
            let mut directory = Directory::new(me.into(), Role::Node);
            directory.set_session(session, START);
            directory.yields_to(other, TASK)
        };
        assert_ne!(yields("one", "two", Ended), yields("two", "one", Ended));
        assert!(!yields("one", "two", Heard) && !yields("two", "one", Heard));
    }
}
