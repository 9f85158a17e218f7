//! Tasks on their way to a table: the steps of an [`Opening`], and the waits between them.

use d7y_types::{Moment, TaskId};

use super::Core;
use crate::action::{Action, Order};
use crate::directory::Inquiry;
use crate::event::Headway;
use crate::opening::{Opening, Refusal, Sign, Step};
use crate::plan::Parent;
use crate::policy::RELAY_COUNTS;

#[derive(Debug)]
pub(super) struct Search {
    opening: Opening,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Inquiring(Inquiry),
    Asking(Asking),
    Reading,
    /// Between two rounds of parents.
    Paused(Moment),
    /// Between two reads of a sick origin.
    RidingOut(Moment),
    GivenUp,
}

#[derive(Debug)]
struct Asking {
    parent: Parent,
    is_supplied: bool,
    is_left: bool,
    /// The next look at a parent that was reached: it may talk without ever giving a sign of life.
    look_at: Option<Moment>,
}

impl Core {
    pub(super) fn open(&mut self, id: TaskId) {
        // Evicted, perhaps: a plan from before may send this peer to one that waits for it.
        self.let_go(id);
        if self.directory.forget(id) {
            self.actions.push(Action::Forget(id));
        }
        let (opening, inquiry) = (Opening::new(self.policy, self.role, self.now), self.ask_scheduler(id));
        self.searches.insert(id, Search { opening, stage: Stage::Inquiring(inquiry) });
        self.go_on_searching(id);
    }

    pub(super) fn headway(&mut self, id: TaskId, headway: Headway) {
        let (now, Some(Search { opening, stage })) = (self.now, self.searches.get_mut(&id)) else { return };
        match (headway, stage) {
            (Headway::Ended, _) => {
                self.searches.remove(&id);
                self.forget_unless_needed(id);
            }
            (Headway::Reached, Stage::Asking(asking)) => {
                opening.reached(&asking.parent, now);
                self.look_at_parent(id);
            }
            (Headway::Sign(sign), Stage::Asking(asking)) => {
                let orders = asking.sign(opening, sign, now);
                self.actions.extend(orders.map(|order| Action::Opening(id, order)));
            }
            (Headway::Declined(words), Stage::Asking(Asking { parent, .. }))
                if opening.speaks_for_cluster(parent) =>
            {
                self.actions.push(Action::Opening(id, Order::Declined(words)));
            }
            (Headway::Refused(refusal), Stage::Asking(Asking { parent, .. })) => {
                if !matches!(refusal, Refusal::Failed(_) | Refusal::Elsewhere(_)) {
                    self.actions.push(Action::Complain(id, parent.clone()));
                }
                opening.refused(parent, refusal, now);
                self.inquire_anew(id);
            }
            (Headway::ReadFailed(failure), Stage::Reading) => match opening.read_failed(failure, now) {
                Step::Pause(pause) => {
                    let until = self.after(id, pause);
                    self.order(id, Order::RideOut, Stage::RidingOut(until));
                }
                step => self.take_step(id, step),
            },
            _ => {}
        }
    }

    pub(super) fn go_on_searching(&mut self, id: TaskId) {
        match self.searches.get(&id).map(|search| &search.stage) {
            Some(Stage::Paused(until) | Stage::RidingOut(until)) if self.now >= *until => {
                self.inquire_anew(id)
            }
            Some(Stage::Asking(Asking { look_at: Some(at), .. })) if self.now >= *at => {
                self.look_at_parent(id)
            }
            Some(Stage::Inquiring(inquiry)) => {
                if let Some(plan) = self.plan(id, *inquiry)
                    && let Some(search) = self.searches.get_mut(&id)
                {
                    let step = search.opening.next(&plan, self.now);
                    // The scheduler believes only complaints of those whom it has named, which it may not have by the first one.
                    let liars = plan
                        .ask
                        .iter()
                        .filter(|parent| matches!(step, Step::Pause(_)) && search.opening.has_lied(parent));
                    self.actions.extend(liars.map(|liar| Action::Complain(id, liar.clone())));
                    self.take_step(id, step);
                }
            }
            _ => {}
        }
    }

    /// The scheduler has named others: they are asked at once.
    pub(super) fn end_pause(&mut self, id: TaskId) {
        if let Some(Search { stage: Stage::Paused(until), .. }) = self.searches.get_mut(&id) {
            *until = self.now;
        }
    }

    fn look_at_parent(&mut self, id: TaskId) {
        let (now, next) = (self.now, self.after(id, RELAY_COUNTS));
        let Some(Search { opening, stage: Stage::Asking(asking) }) = self.searches.get_mut(&id) else {
            return;
        };
        asking.look_at = Some(next);
        self.actions.extend(asking.leave(opening, now).map(|order| Action::Opening(id, order)));
    }

    fn inquire_anew(&mut self, id: TaskId) {
        let inquiry = self.ask_scheduler(id);
        self.searches.entry(id).and_modify(|search| search.stage = Stage::Inquiring(inquiry));
        self.go_on_searching(id);
    }

    fn take_step(&mut self, id: TaskId, step: Step) {
        match step {
            Step::Ask(parent) => {
                let asking =
                    Asking { parent: parent.clone(), is_supplied: false, is_left: false, look_at: None };
                self.order(id, Order::Ask(parent), Stage::Asking(asking));
            }
            Step::Read { replies, is_shared } => {
                self.order(id, Order::Read { replies, is_shared }, Stage::Reading)
            }
            Step::GiveUp(failure) => self.order(id, Order::GiveUp(failure), Stage::GivenUp),
            Step::Pause(pause) => {
                let until = self.after(id, pause);
                self.searches.entry(id).and_modify(|search| search.stage = Stage::Paused(until));
            }
        }
    }

    fn order(&mut self, id: TaskId, order: Order, stage: Stage) {
        self.actions.push(Action::Opening(id, order));
        self.searches.entry(id).and_modify(|search| search.stage = stage);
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
