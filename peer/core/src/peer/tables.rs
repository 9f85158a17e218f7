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
use crate::peer::opening::{Opening, Refusal, Step};
use crate::plan::{Lease, Parent, Plan};
use crate::policy::{OFFER_AFTER, OFFER_TAKES, RELAY_COUNTS, REPLIES, RIDE_OUT_FIRST, STOCK_EVERY};

#[derive(Debug, Default)]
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

#[derive(Debug, Default)]
enum Stage {
    Inquiring(Inquiry),
    Asking(Asking),
    Reading(Reading),
    /// Between two rounds of parents.
    Paused(Moment),
    /// Between two reads of a sick origin.
    RidingOut(Moment),
    #[default]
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

/// One opening, while an event is applied to it.
pub(super) struct Searching<'a> {
    pub id: TaskId,
    pub role: Role,
    pub search: &'a mut Search,
    pub others: &'a BTreeMap<TaskId, Search>,
    pub agenda: Agenda<'a>,
    /// The opening has reached no seed.
    pub is_cut_off: bool,
}

impl Searching<'_> {
    pub(super) fn begin(&mut self) {
        // The task may have been evicted, and a plan from before could send this peer to one that waits for it.
        if self.agenda.directory.forget(self.id) {
            self.agenda.actions.push(Action::Forget(self.id));
        }
        self.inquire_anew();
    }

    pub(super) fn headway(&mut self, headway: Headway) {
        let (id, now) = (self.id, self.agenda.now);
        self.search.note(&headway, self.role);
        let Search { opening, stage, .. } = &mut *self.search;
        match (headway, stage) {
            (Headway::Reached, Stage::Asking(asking)) => {
                opening.reached(&asking.parent, now);
                self.look_at_parent();
            }
            (Headway::Sign(sign), Stage::Asking(asking)) => {
                if opening.sign(&asking.parent, sign, now)
                    && !std::mem::replace(&mut asking.is_supplied, true)
                {
                    self.order(Order::Supplied);
                }
                self.leave_if_stuck();
                self.leave_laggard();
            }
            (Headway::Declined(words), Stage::Asking(Asking { parent, .. }))
                if opening.speaks_for_cluster(parent) =>
            {
                self.order(Order::Declined(words));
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
                self.inquire_anew();
            }
            (Headway::Intake(intake), Stage::Reading(_)) => self.note_intake(intake),
            (Headway::BadReply, Stage::Reading(Reading::Leased { .. })) => self.offer(Offer::Fruitless),
            (Headway::ReadFailed(failure), Stage::Reading(_)) => self.read_failed(failure),
            _ => {}
        }
    }

    pub(super) fn go_on(&mut self) {
        let (id, now) = (self.id, self.agenda.now);
        match self.search.stage {
            Stage::Paused(until) if now >= until => self.inquire_anew(),
            Stage::RidingOut(until) if now >= until => self.retry(),
            Stage::Asking(Asking { look_at: Some(at), .. }) if now >= at => self.look_at_parent(),
            Stage::Inquiring(inquiry) => {
                let Some(plan) = self.agenda.plan(id, inquiry) else { return };
                let opening = &mut self.search.opening;
                let step = opening.next(&plan, now);
                // The scheduler accepts complaints only about peers that it has named, so the first one may have come too early.
                let again = plan.ask.iter().filter(|_| matches!(step, Step::Pause(_)));
                self.agenda.actions.extend(again.filter_map(|parent| opening.complaint(id, parent)));
                if opening.is_cut_off(&plan, now) {
                    self.agenda.directory.note_seeds_unreachable();
                    self.is_cut_off = true;
                }
                self.take_step(step, &plan);
            }
            _ => {}
        }
    }

    /// The scheduler has named others: they are asked at once.
    pub(super) fn end_pause(&mut self) {
        if let Stage::Paused(until) = &mut self.search.stage {
            *until = self.agenda.now;
        }
    }

    /// A parent that the scheduler names no more, and that has not greeted, is not waited for.
    pub(super) fn leave_dropped(&mut self, dropped: &[Parent]) {
        if let Stage::Asking(asking) = &mut self.search.stage
            && asking.look_at.is_none()
            && dropped.contains(&asking.parent)
            && !std::mem::replace(&mut asking.is_left, true)
        {
            self.search.opening.drop_round();
            self.order(Order::Leave);
        }
    }

    /// Leaves a seed that is still fetching a task whose table others have. It may be slow, and would show signs of life throughout.
    /// This is done once, because those others may be unreachable from here.
    fn leave_laggard(&mut self) {
        if let Stage::Asking(asking) = &mut self.search.stage
            && let Some(plan) = self.agenda.directory.assigned(self.id)
            && plan.has_table
            && asking.parent.seed
            && !asking.is_left
            && !plan.ask.contains(&asking.parent)
            && !std::mem::replace(&mut self.search.has_left_laggard, true)
        {
            asking.is_left = true;
            self.search.opening.handed_over(self.agenda.now);
            self.order(Order::Leave);
        }
    }

    /// Leaves the former holder of a lease that was handed over, or stops reading where that is this peer.
    pub(super) fn follow_handover(&mut self) {
        let Some(plan) = self.agenda.directory.assigned(self.id) else { return };
        match (&plan.former, &mut self.search.stage) {
            (Lease::Other(former), Stage::Asking(asking)) if asking.parent == *former && !asking.is_left => {
                asking.is_left = true;
                self.search.opening.handed_over(self.agenda.now);
                self.order(Order::Leave);
            }
            (Lease::Myself, Stage::Reading(Reading::Leased { .. }) | Stage::RidingOut(_)) => {
                self.search.opening.handed_over(self.agenda.now);
                self.order(Order::HandOver);
                self.inquire_anew();
            }
            _ => {}
        }
    }

    fn note_intake(&mut self, intake: Intake) {
        // A new read knows only after a while what it resumes.
        if intake.is_resumable && intake.bytes > 0 {
            self.search.resumable = Some(intake);
        }
        let rates = self.others.values().filter_map(|search| match &search.stage {
            Stage::Reading(Reading::Leased { pace: Some(pace), .. }) => Some(pace.bytes_per_second()),
            _ => None,
        });
        let (beside, now) = (rates.fold(0, u64::saturating_add), self.agenda.now);
        if let Stage::Reading(Reading::Leased { pace, is_trial }) = &mut self.search.stage {
            let offer = pace.get_or_insert_with(|| LeasedRead::new(now, *is_trial)).note(intake, beside, now);
            offer.into_iter().for_each(|offer| self.offer(offer));
        }
    }

    fn offer(&mut self, offer: Offer) {
        if !self.search.resumable.is_some_and(|kept| kept.outweighs(offer)) {
            self.agenda.actions.push(Action::Offer(self.id, offer));
        }
    }

    fn read_failed(&mut self, failure: OpenFailure) {
        let search = &mut *self.search;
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
            Err(failure) => return self.enter(Stage::GivenUp, Order::GiveUp(failure)),
        };
        if is_leased {
            self.offer(offer);
        }
        self.ride_out(pause);
    }

    /// A seed's next step when the pause after a failed read has ended. It postpones the read while no peer waits for the layer.
    ///
    /// Plain pulls send one request per node, and a shared read sends one in all. The seed may spend the difference on failed reads.
    /// After that a node tries, so a registry that refuses only the seed gets no more requests than plain pulls would send.
    fn retry(&mut self) {
        let is_leased =
            self.agenda.directory.assigned(self.id).is_some_and(|plan| plan.leased && plan.ingest);
        let search = &mut *self.search;
        match search.followers {
            Some(0) => self.ride_out(STOCK_EVERY),
            Some(followers) if is_leased && !search.has_offered && search.failed_reads + 1 >= followers => {
                search.has_offered = true;
                let pause = search.opening.next_read_pause();
                self.offer(Offer::Failing);
                self.ride_out(pause);
            }
            _ => self.inquire_anew(),
        }
    }

    fn ride_out(&mut self, pause: Duration) {
        self.search.read_after = self.agenda.after(self.id, pause);
        let counts_followers = self.search.kind == Kind::Layer && self.role == Role::Seed;
        self.enter(Stage::RidingOut(self.search.read_after), Order::RideOut { counts_followers });
    }

    fn begin_reading(&mut self, replies: u32, is_shared: bool, plan: &Plan) {
        if !(plan.leased && plan.ingest) {
            return self.order_read(replies, is_shared, Reading::Unleased);
        }
        if self.agenda.now < self.search.read_after {
            return self.ride_out(self.search.read_after.since(self.agenda.now));
        }
        if std::mem::take(&mut self.search.is_cramped) {
            self.agenda.actions.push(Action::Offer(self.id, Offer::Fruitless));
            return self.take_step(Step::Pause(OFFER_TAKES), plan);
        }
        let is_trial = self.role == Role::Node && matches!(plan.former, Lease::Other(_));
        self.search.leased_at.get_or_insert(self.agenda.now);
        self.order_read(replies, is_shared, Reading::Leased { pace: None, is_trial });
    }

    fn order_read(&mut self, replies: u32, is_shared: bool, reading: Reading) {
        let search = &mut *self.search;
        let (is_inherited, is_trial) = match reading {
            Reading::Leased { is_trial, .. } if !is_shared => (self.role == Role::Node, is_trial),
            _ => (false, false),
        };
        search.stage = Stage::Reading(reading);
        // A short read only checks a parent's verdict.
        if let Some(verdict) = search.left_to_client.take_if(|_| replies < REPLIES) {
            return self.read_failed(verdict);
        }
        let most = search.kind.read(self.role);
        let read = ReadTerms {
            replies: replies.min(if search.had_bad_reply { most.replies_after_bad } else { most.replies }),
            replies_after_bad: replies.min(most.replies_after_bad),
            is_shared,
            is_inherited,
            is_repeated: most.is_repeated || (is_trial && search.kind.is_layer()),
        };
        self.order(Order::Read(read));
    }

    fn look_at_parent(&mut self) {
        let Stage::Asking(asking) = &mut self.search.stage else { return };
        asking.look_at = Some(self.agenda.after(self.id, RELAY_COUNTS));
        self.leave_if_stuck();
    }

    fn leave_if_stuck(&mut self) {
        if let Stage::Asking(asking) = &mut self.search.stage
            && self.search.opening.gets_nowhere(&asking.parent, self.agenda.now)
            && !std::mem::replace(&mut asking.is_left, true)
        {
            self.order(Order::Leave);
        }
    }

    fn inquire_anew(&mut self) {
        self.search.stage = Stage::Inquiring(self.agenda.ask_scheduler(self.id));
        self.go_on();
    }

    fn take_step(&mut self, step: Step, plan: &Plan) {
        match step {
            Step::Ask(parent) => {
                let asking =
                    Asking { parent: parent.clone(), is_supplied: false, is_left: false, look_at: None };
                self.enter(Stage::Asking(asking), Order::Ask(parent));
            }
            Step::Read { replies, is_shared } => self.begin_reading(replies, is_shared, plan),
            Step::GiveUp(failure) => self.enter(Stage::GivenUp, Order::GiveUp(failure)),
            Step::Pause(pause) => self.search.stage = Stage::Paused(self.agenda.after(self.id, pause)),
        }
    }

    fn enter(&mut self, stage: Stage, order: Order) {
        self.search.stage = stage;
        self.order(order);
    }

    fn order(&mut self, order: Order) {
        self.agenda.actions.push(Action::Opening(self.id, order));
    }
}

impl Search {
    /// It does nothing until [`Searching::begin`].
    pub(super) fn new(opening: Opening, kind: Kind, has_room: bool) -> Self {
        Self { opening, kind, is_cramped: !has_room, ..Self::default() }
    }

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
