//! The part of the core's state that every stage of a task shares: the scheduler's plans, the timers and the actions.

use std::collections::BTreeSet;
use std::time::Duration;

use d7y_types::{Moment, TaskId};

use crate::peer::action::Action;
use crate::peer::directory::{Directory, Inquiry};
use crate::plan::Plan;

pub struct Agenda<'a> {
    pub now: Moment,
    pub actions: &'a mut Vec<Action>,
    pub directory: &'a mut Directory,
    pub timers: &'a mut BTreeSet<(Moment, TaskId)>,
}

impl Agenda<'_> {
    pub fn ask_scheduler(&mut self, id: TaskId) -> Inquiry {
        self.actions.push(Action::Want(id));
        self.directory.want(id, self.now)
    }

    /// Nothing while it is waited for: then `Core::go_on` follows.
    pub fn plan(&mut self, id: TaskId, inquiry: Inquiry) -> Option<Plan> {
        self.directory.answer(id, inquiry, self.now).map_err(|until| self.timers.insert((until, id))).ok()
    }

    /// The end of a wait, at which `Core::go_on` follows.
    pub fn after(&mut self, id: TaskId, wait: Duration) -> Moment {
        self.timers.insert((self.now + wait, id));
        self.now + wait
    }
}
