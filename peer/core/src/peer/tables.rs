//! Tasks on their way to a table: the steps of an [`Opening`], and the waits between them.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_types::{FailureCode, Moment, OpenFailure, Role, TaskId};

use super::agenda::Agenda;
use crate::origin::handover::{Intake, LeasedRead, Offer};
use crate::origin::kind::{Kind, ReadTerms};
use crate::peer::action::{Action, Charge, Order};
use crate::peer::directory::Inquiry;
use crate::peer::event::Headway;
use crate::peer::opening::{Opening, Refusal, Sign, Step};
use crate::plan::{Lease, Parent, Plan};
use crate::policy::{OFFER_AFTER, OFFER_TAKES, Policy, RELAY_COUNTS, REPLIES, RIDE_OUT_FIRST, STOCK_EVERY};

#[derive(Debug)]
pub(super) struct Search {
    opening: Opening,
    kind: Kind,
    stage: Stage,
    had_bad_reply: bool,
    /// A parent's verdict on the content that the client's own pull checks, in place of a read by this peer.
    left_to_client: Option<OpenFailure>,
    /// The store could not keep the task, and the scheduler has not heard of that.
    is_cramped: bool,
    /// This node has failed to read it in another's place.
    has_failed_trial: bool,
    /// A seed that was still fetching the task was left for parents that have its table.
    has_left_laggard: bool,
    /// The last report of a read here that can be resumed.
    resumable: Option<Intake>,
    /// The start of this peer's first read under the lease.
    leased_at: Option<Moment>,
    failed_reads: u32,
    /// The peers that wait for the layer here. `None` where the engine does not count them, as for files.
    followers: Option<u32>,
    /// Nodes were offered the lease. The scheduler gives it to a node only once.
    has_offered: bool,
    /// The end of the last pause after a failed read. A lease that comes back earlier does not shorten it.
    read_after: Moment,
}

#[derive(Debug)]
enum Stage {
    Inquiring(Inquiry),
    Asking(Asking),
    Reading(Reading),
    /// Between two rounds of parents.
    Paused(Moment),
    /// Between two reads of a sick origin.
    RidingOut(Moment),
    GivenUp,
}

#[derive(Debug)]
enum Reading {
    /// For this peer's own reasons.
    Unleased,
    Leased {
        /// Nothing while it waits for a slot.
        pace: Option<LeasedRead>,
        /// A node reads in the place of a peer that drips or fails, and may have no way to the origin at all.
        is_trial: bool,
    },
}

#[derive(Debug)]
struct Asking {
    parent: Parent,
    is_supplied: bool,
    is_left: bool,
    /// The next look at a parent that was reached: it may talk without ever giving a sign of life.
    look_at: Option<Moment>,
}

/// The openings of a peer, while one event is applied to them.
pub(super) struct Searching<'a> {
    pub role: Role,
    pub policy: Policy,
    pub searches: &'a mut BTreeMap<TaskId, Search>,
    pub agenda: Agenda<'a>,
    /// An opening has reached no seed.
    pub is_cut_off: bool,
}

impl Searching<'_> {
    pub(super) fn open(&mut self, id: TaskId, kind: Kind, has_room: bool) {
        // The task may have been evicted, and a plan from before could send this peer to one that waits for it.
        if self.agenda.directory.forget(id) {
            self.agenda.actions.push(Action::Forget(id));
        }
        let search = Search {
            opening: Opening::new(self.policy, self.role, self.agenda.now),
            kind,
            stage: Stage::Inquiring(self.agenda.ask_scheduler(id)),
            had_bad_reply: false,
            left_to_client: None,
            is_cramped: !has_room,
            has_failed_trial: false,
            has_left_laggard: false,
            resumable: None,
            leased_at: None,
            failed_reads: 0,
            followers: None,
            has_offered: false,
            read_after: self.agenda.now,
        };
        self.searches.insert(id, search);
        self.go_on_searching(id);
    }

    pub(super) fn headway(&mut self, id: TaskId, headway: Headway) {
        let (now, Some(search)) = (self.agenda.now, self.searches.get_mut(&id)) else { return };
        search.note(&headway, self.role);
        let Search { opening, stage, .. } = search;
        match (headway, stage) {
            (Headway::Ended, _) => drop(self.searches.remove(&id)),
            (Headway::Reached, Stage::Asking(asking)) => {
                opening.reached(&asking.parent, now);
                self.look_at_parent(id);
            }
            (Headway::Sign(sign), Stage::Asking(asking)) => {
                let orders = asking.sign(opening, sign, now);
                self.agenda.actions.extend(orders.map(|order| Action::Opening(id, order)));
                self.leave_laggard(id);
            }
            (Headway::Declined(words), Stage::Asking(Asking { parent, .. }))
                if opening.speaks_for_cluster(parent) =>
            {
                self.agenda.actions.push(Action::Opening(id, Order::Declined(words)));
            }
            (Headway::Refused(refusal), Stage::Asking(Asking { parent, .. })) => {
                self.agenda.actions.extend(match &refusal {
                    Refusal::Lied(_) => Some(Action::Accuse(id, parent.clone(), Charge::Lies)),
                    Refusal::Failed(failure) => opening
                        .charge(parent, failure.code, now)
                        .map(|charge| Action::Accuse(id, parent.clone(), charge)),
                    Refusal::Unreachable(_) | Refusal::Broken(_) | Refusal::Unfit(_) => {
                        Some(Action::Complain(id, parent.clone()))
                    }
                    Refusal::Unkept(_) | Refusal::Elsewhere(_) => None,
                });
                opening.refused(parent, refusal, now);
                self.inquire_anew(id);
            }
            (Headway::Intake(intake), Stage::Reading(_)) => self.note_intake(id, intake),
            (Headway::BadReply, Stage::Reading(Reading::Leased { .. })) => self.offer(id, Offer::Fruitless),
            (Headway::ReadFailed(failure), Stage::Reading(_)) => self.read_failed(id, failure),
            _ => {}
        }
    }

    pub(super) fn go_on_searching(&mut self, id: TaskId) {
        match self.searches.get(&id).map(|search| &search.stage) {
            Some(Stage::Paused(until)) if self.agenda.now >= *until => self.inquire_anew(id),
            Some(Stage::RidingOut(until)) if self.agenda.now >= *until => self.retry(id),
            Some(Stage::Asking(Asking { look_at: Some(at), .. })) if self.agenda.now >= *at => {
                self.look_at_parent(id)
            }
            Some(Stage::Inquiring(inquiry)) => {
                if let Some(plan) = self.agenda.plan(id, *inquiry)
                    && let Some(search) = self.searches.get_mut(&id)
                {
                    let step = search.opening.next(&plan, self.agenda.now);
                    let is_cut_off = search.opening.is_cut_off(&plan, self.agenda.now);
                    // The scheduler believes only complaints of those whom it has named, which it may not have by the first one.
                    let again = plan.ask.iter().filter(|_| matches!(step, Step::Pause(_)));
                    self.agenda
                        .actions
                        .extend(again.filter_map(|parent| search.opening.complaint(id, parent)));
                    if is_cut_off {
                        self.agenda.directory.note_seeds_unreachable();
                        self.is_cut_off = true;
                    }
                    self.take_step(id, step, &plan);
                }
            }
            _ => {}
        }
    }

    /// The scheduler has named others: they are asked at once.
    pub(super) fn end_pause(&mut self, id: TaskId) {
        if let Some(Search { stage: Stage::Paused(until), .. }) = self.searches.get_mut(&id) {
            *until = self.agenda.now;
        }
    }

    /// A parent that the scheduler names no more, and that has not greeted, is not waited for.
    pub(super) fn leave_dropped(&mut self, id: TaskId, dropped: &[Parent]) {
        if let Some(Search { opening, stage: Stage::Asking(asking), .. }) = self.searches.get_mut(&id)
            && asking.look_at.is_none()
            && dropped.contains(&asking.parent)
            && !std::mem::replace(&mut asking.is_left, true)
        {
            opening.drop_round();
            self.agenda.actions.push(Action::Opening(id, Order::Leave));
        }
    }

    /// Leaves a seed that is still fetching a task whose table others have. It may be slow, and would show signs of life throughout.
    /// This is done once, because those others may be unreachable from here.
    fn leave_laggard(&mut self, id: TaskId) {
        let (Some(plan), Some(search)) = (self.agenda.directory.assigned(id), self.searches.get_mut(&id))
        else {
            return;
        };
        if let Stage::Asking(asking) = &mut search.stage
            && plan.has_table
            && asking.parent.seed
            && !asking.is_left
            && !plan.ask.contains(&asking.parent)
            && !std::mem::replace(&mut search.has_left_laggard, true)
        {
            asking.is_left = true;
            search.opening.handed_over(self.agenda.now);
            self.agenda.actions.push(Action::Opening(id, Order::Leave));
        }
    }

    /// Leaves the former holder of a lease that was handed over, or stops reading where that is this peer.
    pub(super) fn follow_handover(&mut self, id: TaskId) {
        let (Some(plan), Some(search)) = (self.agenda.directory.assigned(id), self.searches.get_mut(&id))
        else {
            return;
        };
        match (&plan.former, &mut search.stage) {
            (Lease::Other(former), Stage::Asking(asking)) if asking.parent == *former && !asking.is_left => {
                asking.is_left = true;
                search.opening.handed_over(self.agenda.now);
                self.agenda.actions.push(Action::Opening(id, Order::Leave));
            }
            (Lease::Myself, Stage::Reading(Reading::Leased { .. }) | Stage::RidingOut(_)) => {
                search.opening.handed_over(self.agenda.now);
                self.agenda.actions.push(Action::Opening(id, Order::HandOver));
                self.inquire_anew(id);
            }
            _ => {}
        }
    }

    fn note_intake(&mut self, id: TaskId, intake: Intake) {
        // A new read knows only after a while what it resumes.
        if let Some(search) = self.searches.get_mut(&id).filter(|_| intake.is_resumable && intake.bytes > 0) {
            search.resumable = Some(intake);
        }
        let others = self.searches.iter().filter(|(other, _)| **other != id);
        let rates = others.filter_map(|(_, search)| match &search.stage {
            Stage::Reading(Reading::Leased { pace: Some(pace), .. }) => Some(pace.bytes_per_second()),
            _ => None,
        });
        let (beside, now) = (rates.fold(0, u64::saturating_add), self.agenda.now);
        if let Some(Search { stage: Stage::Reading(Reading::Leased { pace, is_trial }), .. }) =
            self.searches.get_mut(&id)
        {
            let offer = pace.get_or_insert_with(|| LeasedRead::new(now, *is_trial)).note(intake, beside, now);
            offer.into_iter().for_each(|offer| self.offer(id, offer));
        }
    }

    fn offer(&mut self, id: TaskId, offer: Offer) {
        let kept = self.searches.get(&id).and_then(|search| search.resumable);
        if !kept.is_some_and(|kept| kept.outweighs(offer)) {
            self.agenda.actions.push(Action::Offer(id, offer));
        }
    }

    fn read_failed(&mut self, id: TaskId, failure: OpenFailure) {
        let Some(search) = self.searches.get_mut(&id) else { return };
        let is_leased = matches!(search.stage, Stage::Reading(Reading::Leased { .. }));
        let is_trial = matches!(search.stage, Stage::Reading(Reading::Leased { is_trial: true, .. }));
        let is_lasting = search.leased_at.is_some_and(|began| self.agenda.now.since(began) >= OFFER_AFTER);
        let offer = if is_lasting && self.role == Role::Seed { Offer::Failing } else { Offer::Fruitless };
        search.failed_reads += 1;
        search.has_offered |= offer == Offer::Failing;
        let pause = match is_trial && !std::mem::replace(&mut search.has_failed_trial, true) {
            true => Ok(RIDE_OUT_FIRST),
            false => search.opening.read_failed(failure, self.agenda.now),
        };
        let pause = match pause {
            Ok(pause) => pause,
            Err(failure) => return self.order(id, Order::GiveUp(failure), Stage::GivenUp),
        };
        if is_leased {
            self.offer(id, offer);
        }
        self.ride_out(id, pause);
    }

    /// A seed's next step when the pause after a failed read has ended. It postpones the read while no peer waits for the layer.
    ///
    /// Plain pulls send one request per node, and a shared read sends one in all. The seed may spend the difference on failed reads.
    /// After that a node tries, so a registry that refuses only the seed gets no more requests than plain pulls would send.
    fn retry(&mut self, id: TaskId) {
        let is_leased = self.agenda.directory.assigned(id).is_some_and(|plan| plan.leased && plan.ingest);
        let Some(search) = self.searches.get_mut(&id) else { return };
        match search.followers {
            Some(0) => self.ride_out(id, STOCK_EVERY),
            Some(followers) if is_leased && !search.has_offered && search.failed_reads + 1 >= followers => {
                search.has_offered = true;
                let pause = search.opening.next_read_pause();
                self.offer(id, Offer::Failing);
                self.ride_out(id, pause);
            }
            _ => self.inquire_anew(id),
        }
    }

    fn ride_out(&mut self, id: TaskId, pause: Duration) {
        let until = self.agenda.after(id, pause);
        self.searches.entry(id).and_modify(|search| search.read_after = until);
        let is_layer = self.searches.get(&id).is_some_and(|search| search.kind == Kind::Layer);
        let counts_followers = is_layer && self.role == Role::Seed;
        self.order(id, Order::RideOut { counts_followers }, Stage::RidingOut(until));
    }

    fn begin_reading(&mut self, id: TaskId, replies: u32, is_shared: bool, plan: &Plan) {
        if !(plan.leased && plan.ingest) {
            return self.order_read(id, replies, is_shared, Reading::Unleased);
        }
        let (now, Some(search)) = (self.agenda.now, self.searches.get_mut(&id)) else { return };
        if now < search.read_after {
            let pause = search.read_after.since(now);
            return self.ride_out(id, pause);
        }
        if std::mem::take(&mut search.is_cramped) {
            self.agenda.actions.push(Action::Offer(id, Offer::Fruitless));
            return self.take_step(id, Step::Pause(OFFER_TAKES), plan);
        }
        let is_trial = self.role == Role::Node && matches!(plan.former, Lease::Other(_));
        search.leased_at.get_or_insert(now);
        self.order_read(id, replies, is_shared, Reading::Leased { pace: None, is_trial });
    }

    fn order_read(&mut self, id: TaskId, replies: u32, is_shared: bool, reading: Reading) {
        let Some(search) = self.searches.get_mut(&id) else { return };
        let (is_inherited, is_trial) = match reading {
            Reading::Leased { is_trial, .. } if !is_shared => (self.role == Role::Node, is_trial),
            _ => (false, false),
        };
        search.stage = Stage::Reading(reading);
        // A short read only checks a parent's verdict.
        if let Some(verdict) = search.left_to_client.take_if(|_| replies < REPLIES) {
            return self.read_failed(id, verdict);
        }
        let most = search.kind.read(self.role);
        let read = ReadTerms {
            replies: replies.min(if search.had_bad_reply { most.replies_after_bad } else { most.replies }),
            replies_after_bad: replies.min(most.replies_after_bad),
            is_shared,
            is_inherited,
            is_repeated: most.is_repeated || (is_trial && search.kind.is_layer()),
        };
        self.agenda.actions.push(Action::Opening(id, Order::Read(read)));
    }

    fn look_at_parent(&mut self, id: TaskId) {
        let (now, next) = (self.agenda.now, self.agenda.after(id, RELAY_COUNTS));
        let Some(Search { opening, stage: Stage::Asking(asking), .. }) = self.searches.get_mut(&id) else {
            return;
        };
        asking.look_at = Some(next);
        self.agenda.actions.extend(asking.leave(opening, now).map(|order| Action::Opening(id, order)));
    }

    fn inquire_anew(&mut self, id: TaskId) {
        let inquiry = self.agenda.ask_scheduler(id);
        self.searches.entry(id).and_modify(|search| search.stage = Stage::Inquiring(inquiry));
        self.go_on_searching(id);
    }

    fn take_step(&mut self, id: TaskId, step: Step, plan: &Plan) {
        match step {
            Step::Ask(parent) => {
                let asking =
                    Asking { parent: parent.clone(), is_supplied: false, is_left: false, look_at: None };
                self.order(id, Order::Ask(parent), Stage::Asking(asking));
            }
            Step::Read { replies, is_shared } => self.begin_reading(id, replies, is_shared, plan),
            Step::GiveUp(failure) => self.order(id, Order::GiveUp(failure), Stage::GivenUp),
            Step::Pause(pause) => {
                let until = self.agenda.after(id, pause);
                self.searches.entry(id).and_modify(|search| search.stage = Stage::Paused(until));
            }
        }
    }

    fn order(&mut self, id: TaskId, order: Order, stage: Stage) {
        self.agenda.actions.push(Action::Opening(id, order));
        self.searches.entry(id).and_modify(|search| search.stage = stage);
    }
}

impl Search {
    /// Records what counts in every stage.
    fn note(&mut self, headway: &Headway, role: Role) {
        match headway {
            Headway::Became(kind) => self.kind = *kind,
            Headway::BadReply => self.had_bad_reply = true,
            Headway::Followers(followers) => self.followers = Some(*followers),
            // A read by this peer would come on top of its client's. A seed checks the verdict unless it has had a bad reply itself.
            Headway::Refused(Refusal::Failed(failure))
                if matches!(failure.code, FailureCode::BadReply | FailureCode::Misnamed)
                    && self.kind.client_can_pull()
                    && (role == Role::Node || self.had_bad_reply) =>
            {
                self.left_to_client = Some(failure.clone());
            }
            _ => {}
        }
    }
}

impl Asking {
    /// The orders that follow from a sign of life, each once.
    fn sign(
        &mut self,
        opening: &mut Opening,
        sign: Sign,
        now: Moment,
    ) -> impl Iterator<Item = Order> + use<> {
        let is_first =
            opening.sign(&self.parent, sign, now) && !std::mem::replace(&mut self.is_supplied, true);
        is_first.then_some(Order::Supplied).into_iter().chain(self.leave(opening, now))
    }

    fn leave(&mut self, opening: &Opening, now: Moment) -> Option<Order> {
        let is_first = opening.gets_nowhere(&self.parent, now) && !std::mem::replace(&mut self.is_left, true);
        is_first.then_some(Order::Leave)
    }
}
