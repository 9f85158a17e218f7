//! Back to source, step by step: one run for each case that has come due (`back_to_source`), from the plan to the end of the read.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d7y_types::rendezvous::NameHash;
use d7y_types::{FailureCode, Lane, Moment, OpenFailure, Role, TaskId};

use super::{Core, Task};
use crate::jobs::preheat::Standstill;
use crate::origin::act::{Act, Holders, Then, act, is_alone};
use crate::origin::back_to_source::{End, Reason};
use crate::peer::action::{Action, Errand, Reread};
use crate::peer::directory::Inquiry;
use crate::peer::event::{Consent, Layout, Stock};
use crate::plan::{Lease, Parent};
use crate::policy::{NODES_ASKED, RECHECK_EVERY, SCHEDULERS_WORD, STALLED_AFTER};

#[derive(Debug)]
pub(super) struct Run {
    reason: Reason,
    stage: Stage,
    /// Of the peers that were asked: the end, should this peer not read.
    others: End,
}

#[derive(Debug)]
enum Stage {
    Inquiring(Inquiry),
    /// The first of `peers` is being asked to read.
    Asking {
        peers: VecDeque<Parent>,
        silent: Vec<Parent>,
        then: Then,
    },
    /// The scheduler has heard of the silent ones, and is given its time to hear the same of other peers.
    Complained {
        silent: Vec<Parent>,
        until: Moment,
    },
    /// It is asked for its word once more.
    Confirming {
        silent: Vec<Parent>,
        until: Moment,
    },
    Gathering,
    /// Pieces come from parents and this disk, and the origin is left for those that do not.
    Filling {
        stands: Standstill,
        unheld_since: Option<Moment>,
    },
    /// The next read of a span says whether reading alone helps, if one ends by then.
    ReadingSpans(Moment),
    AwaitingSlot,
    Reading {
        /// Only the pieces that no parent holds.
        is_part: bool,
        /// Nothing of it is kept, and the lease is given up.
        has_resigned: bool,
    },
}

impl Core {
    /// Lets go of tasks that are whole, and begins what is due for the others.
    pub(super) fn take_stock(&mut self, stocks: Vec<(TaskId, Stock)>) {
        let now = self.now;
        let oldest = self.readers.oldest(|id| self.tasks.get(&id).map_or(now, |task| task.last_piece));
        for (id, stock) in stocks {
            note_stock(&mut self.tasks, id, stock);
            self.watch_downloads(id);
            if !self.lacks_holders(id, Lane::Preheat) {
                self.cases.found_holders(id);
            }
            if oldest.contains_key(&id) && self.lacks_holders(id, Lane::Preheat) {
                self.cases.reader_waits(id, now);
            }
            match oldest.get(&id) {
                None if stock.is_whole && self.planner.is_complete(id) => self.let_go(id),
                None => self.note_wait(id, Lane::Demand, now),
                // A reader of all of a task waits, too.
                Some(since) => self.note_wait(id, Lane::Preheat, *since),
            }
            self.fill(id);
        }
        // The wait of an incomplete image never ends, and is older than its readers. They get their own time for a holder to return.
        let goes_on = |id| {
            self.tasks.get(&id).is_some_and(|task| task.incomplete.is_some())
                && oldest.get(&id).is_none_or(|since| now.since(*since) < self.policy.timeout)
        };
        for (id, failure) in self.cases.given_up(now, goes_on) {
            self.refuse(id, &failure);
        }
        self.cases.due(now).into_iter().for_each(|(id, reason)| self.begin_run(id, reason));
    }

    /// Somebody has waited since then; it counts where a piece of this lane or a more urgent one is with nobody.
    pub(super) fn note_wait(&mut self, id: TaskId, lane: Lane, since: Moment) {
        let Some(task) = self.tasks.get(&id).filter(|_| self.lacks_holders(id, lane)) else { return };
        self.cases.somebody_waits(id, task.stock.count, since, self.now);
        if task.parents.iter().any(|parent| self.links.is_lying(&parent.address, self.now)) {
            self.cases.expect_nobody(id, self.now);
        }
    }

    pub(super) fn asked_to_read(
        &mut self,
        id: TaskId,
        asker: &str,
        first: Option<u32>,
        stock: Stock,
    ) -> Result<(), OpenFailure> {
        let refuse = |why| Err(OpenFailure::new(FailureCode::Unavailable, why));
        if stock.has_all_frames {
            // The asker lacks a piece that this peer says it has, so the disk may have changed it.
            self.rechecked.retain(|_, at| self.now.since(*at) < RECHECK_EVERY);
            if let std::collections::hash_map::Entry::Vacant(place) = self.rechecked.entry(id) {
                place.insert(self.now);
                self.actions.push(Action::Errand(id, Errand::Recheck));
            }
            return Ok(());
        }
        let Some(len) = self.tasks.get(&id).map(|task| task.len).filter(|_| !stock.is_whole) else {
            // It has the data, of which nobody can be sent anything.
            return refuse("the requested node cannot send the missing chunks");
        };
        if first.is_some() {
            self.cases.reader_waits(id, self.now);
        }
        if let Some(failure) = self.cases.refusal(id, self.now) {
            return Err(failure);
        }
        if let Some(Run { stage: Stage::Reading { has_resigned: true, .. }, .. }) = self.runs.get(&id) {
            return refuse("this peer's cache has no free space for the layer or file");
        }
        if self.role == Role::Node && self.directory.is_held_by_somebody(id) {
            return refuse("the requested node has only a part of the layer or file");
        }
        // A seed does not refuse a node, because every node that it refuses would read a copy.
        let is_equal = self.role == Role::Node || self.directory.seeds.has(asker);
        if is_equal && self.cases.is_waiting(id, self.now) {
            // Both want it: one of the two goes.
            return if self.directory.yields_to(asker, id) {
                refuse("the requested peer is waiting for the same missing data")
            } else {
                Ok(())
            };
        }
        // The asker's table may be another one.
        self.cases.asked(id, first.filter(|first| *first < len), self.now);
        self.stock_at = self.now;
        // This peer keeps trying. Without a lease to pass on, only a refusal lets the asker try its own way to the origin.
        self.cases.outage(id, self.now).filter(|_| self.directory.assigned(id).is_none()).map_or(Ok(()), Err)
    }

    pub(super) fn go_on_running(&mut self, id: TaskId) {
        let Some(run) = self.runs.get_mut(&id) else { return };
        match &mut run.stage {
            Stage::Inquiring(inquiry) => {
                let (inquiry, reason) = (*inquiry, run.reason);
                if let Some(plan) = self.agenda().plan(id, inquiry) {
                    self.act(id, act(&plan, self.readers_without_scheduler(id), self.role, reason));
                }
            }
            Stage::Complained { silent, until } if self.now >= *until => {
                let silent = std::mem::take(silent);
                self.agenda().ask_scheduler(id);
                let until = self.agenda().after(id, SCHEDULERS_WORD);
                enter(&mut self.runs, id, Stage::Confirming { silent, until });
            }
            // The scheduler may be out of reach as well.
            Stage::Confirming { until, .. } if self.now >= *until => self.leave_to_others(id),
            Stage::ReadingSpans(until) if self.now >= *until => self.end_run(id, Ok(End::Helped)),
            _ => {}
        }
    }

    /// The scheduler has spoken. Where others have trouble with a silent peer too, it names somebody else.
    pub(super) fn reconsider(&mut self, id: TaskId) {
        let (Some(run), Some(plan)) = (self.runs.get(&id), self.directory.assigned(id)) else { return };
        let is_passed_over = |peer: &Parent| plan.lease != Lease::Nobody && !plan.ask.contains(peer);
        let is_over = match &run.stage {
            Stage::Confirming { silent, .. } if is_alone(plan, silent) => return self.read_again(id),
            Stage::Confirming { .. } => return self.leave_to_others(id),
            Stage::Asking { peers, .. } => peers.front().is_some_and(is_passed_over),
            Stage::Complained { silent, .. } => silent.iter().all(is_passed_over),
            _ => false,
        };
        // Readers do not wait for the time-out of a peer that nobody counts on any more.
        if is_over {
            self.end_run(id, Ok(End::Moved));
            self.stock_at = self.now;
        }
    }

    pub(super) fn answered(&mut self, id: TaskId, peer: &Parent, answer: Consent) {
        if answer != Consent::Silent {
            self.audit(id, peer);
        }
        let answer = if self.is_asked_in_vain(id, peer) { Consent::Silent } else { answer };
        let Some(Run { stage: Stage::Asking { peers, silent, .. }, others, .. }) = self.runs.get_mut(&id)
        else {
            return;
        };
        let Some(asked) = peers.pop_front_if(|asked| asked == peer) else { return };
        match answer {
            Consent::SeesToIt => return self.end_run(id, Ok(End::Elsewhere)),
            Consent::Refuses => *others = End::Refused,
            Consent::Silent => silent.push(asked),
        }
        self.ask_next(id);
    }

    pub(super) fn gathered(&mut self, id: TaskId, stock: Stock) {
        if !matches!(self.runs.get(&id), Some(Run { stage: Stage::Gathering, .. })) {
            return;
        }
        note_stock(&mut self.tasks, id, stock);
        self.seek(id);
        // The asker says what it wants of spans.
        if self.tasks[&id].layout != Layout::Stream {
            return self.read_again(id);
        }
        let stands = Standstill::new(stock.count.into(), self.now);
        enter(&mut self.runs, id, Stage::Filling { stands, unheld_since: None });
        self.fill(id);
    }

    pub(super) fn spans_read(&mut self, id: TaskId, outcome: Result<(), OpenFailure>) {
        if !matches!(self.runs.get(&id), Some(Run { stage: Stage::ReadingSpans(_), .. })) {
            return;
        }
        match outcome {
            // A published pack may have been deleted; the layer itself is still there.
            Err(OpenFailure { code: FailureCode::NotFound | FailureCode::BadReply, .. })
                if self.tasks[&id].layout == Layout::Published =>
            {
                self.send(id, Errand::TakeSlot, Stage::AwaitingSlot);
            }
            outcome => self.end_run(id, outcome.map(|()| End::Helped)),
        }
    }

    pub(super) fn slot_taken(&mut self, id: TaskId, has_waited: bool, stock: Stock) {
        let Some(Run { stage: Stage::AwaitingSlot, reason, .. }) = self.runs.get(&id) else { return };
        let task = &self.tasks[&id];
        let (is_asked, len) = (*reason == Reason::Asked, task.len);
        let do_parents_send = self.now.since(task.last_piece) < STALLED_AFTER;
        // Meanwhile somebody may have come back who has it all.
        if stock.is_whole {
            return self.end_run(id, Ok(End::Whole));
        }
        if has_waited && !is_asked && !self.lacks_holders(id, Lane::Preheat) {
            return self.end_run(id, Ok(End::Elsewhere));
        }
        // Beside parents that still send the rest, only the pieces that none of them has are read. Those that send nothing are not
        // counted on: a second read would begin at the first byte again.
        let is_needed = |piece: &u32| match do_parents_send {
            true => self.planner.is_nowhere(id, *piece),
            false => !self.planner.is_present(id, *piece),
        };
        let last = (0..len).rev().take_while(|_| is_asked).find(is_needed);
        let wanted = self.first_wanted(id).unwrap_or(0)..last.map_or(len, |last| last + 1);
        // Parents of which nothing is asked are not silent.
        let mut nowhere = (0..len).filter(|piece| self.planner.is_nowhere(id, *piece));
        let first = nowhere.next().filter(|_| do_parents_send || (!is_asked && !self.planner.is_asking(id)));
        let needed = first.map_or(0..len, |first| first..nowhere.next_back().unwrap_or(first) + 1);
        self.actions.push(Action::ReadOrigin(id, Reread { wanted, needed }));
        let is_part = last.is_some() && do_parents_send;
        enter(&mut self.runs, id, Stage::Reading { is_part, has_resigned: false });
    }

    pub(super) fn origin_read(&mut self, id: TaskId, outcome: Result<(), OpenFailure>, stock: Stock) {
        let Some(Run { stage: Stage::Reading { is_part, has_resigned }, .. }) = self.runs.get(&id) else {
            return;
        };
        let unfinished = if *is_part && !has_resigned { End::Helped } else { End::Partly };
        self.actions.extend(outcome.is_err().then_some(Action::Resign(id)));
        self.end_run(id, outcome.map(|()| if stock.is_whole { End::Whole } else { unfinished }));
    }

    pub(super) fn origin_unreachable(&mut self, id: TaskId, failure: OpenFailure) {
        if matches!(self.runs.get(&id), Some(Run { stage: Stage::Reading { .. }, .. })) {
            self.actions.push(Action::Resign(id));
            self.runs.remove(&id);
            self.cases.end_unreachable(id, failure, self.directory.assigned(id).is_some(), self.now);
        }
    }

    /// The disk has refused a piece. Other peers gain nothing by a read of which nothing is kept.
    pub(super) fn lacks_room(&mut self, id: TaskId) {
        if let Some(Run { reason: Reason::Asked, stage: Stage::Reading { has_resigned, .. }, .. }) =
            self.runs.get_mut(&id)
            && !std::mem::replace(has_resigned, true)
        {
            self.actions.push(Action::Resign(id));
        }
    }

    fn begin_run(&mut self, id: TaskId, reason: Reason) {
        if self.tasks.get(&id).is_none_or(|task| task.stock.is_whole) {
            return self.end_run(id, Ok(End::Whole));
        }
        let stage = Stage::Inquiring(self.agenda().ask_scheduler(id));
        self.runs.insert(id, Run { reason, stage, others: End::Unanswered });
        match reason {
            Reason::Alone => self.read_again(id),
            _ => self.go_on_running(id),
        }
    }

    fn act(&mut self, id: TaskId, act: Act) {
        match act {
            Act::Wait => self.leave_to_others(id),
            Act::AwaitTurn => self.end_run(id, Ok(End::NotYet)),
            // Gathering would have the seed fetch the chunks from that node, into the memory that it lacks.
            Act::Fill if self.is_to_pass_lease(id) => self.pass_lease(id),
            Act::Fill => self.send(id, Errand::Gather, Stage::Gathering),
            Act::Read => self.read_again(id),
            Act::Ask(peers, then) => {
                enter(&mut self.runs, id, Stage::Asking { peers: peers.into(), silent: Vec::new(), then });
                self.ask_next(id);
            }
        }
    }

    fn ask_next(&mut self, id: TaskId) {
        let Some(Run { stage: Stage::Asking { peers, silent, then }, .. }) = self.runs.get(&id) else {
            return;
        };
        if let Some(peer) = peers.front().cloned() {
            return self.actions.push(Action::Errand(id, Errand::Ask { peer, first: self.first_wanted(id) }));
        }
        match then {
            Then::Read => self.read_again(id),
            // An origin that was read and did not help is not read again before its time.
            Then::ReadIfSilent if !silent.is_empty() && self.cases.refusal(id, self.now).is_none() => {
                let silent = silent.clone();
                self.actions.extend(silent.iter().map(|parent| Action::Complain(id, parent.clone())));
                let until = self.agenda().after(id, SCHEDULERS_WORD);
                enter(&mut self.runs, id, Stage::Complained { silent, until });
            }
            Then::ReadIfSilent | Then::End => self.leave_to_others(id),
        }
    }

    /// Another peer wants what this one lacks: the origin is read once nothing more comes of it in another way.
    fn fill(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(&id) else { return };
        let (now, stock) = (self.now, task.stock);
        let holders = match stock.has_unchecked {
            true => Holders::Here,
            false if task.parents.is_empty() => Holders::Unknown,
            false if self.lacks_holders(id, Lane::Preheat) => Holders::Nobody,
            false => Holders::Connected,
        };
        // A reader of a piece that nobody has does not wait for all that others have.
        let is_unheld = self.cases.asked_for(id).is_some_and(|piece| self.planner.is_nowhere(id, piece));
        let Some(Run { stage: Stage::Filling { stands, unheld_since }, .. }) = self.runs.get_mut(&id) else {
            return;
        };
        *unheld_since = is_unheld.then(|| unheld_since.unwrap_or(now));
        let is_over = |lasts: Duration, holders| lasts >= self.policy.fill_for(self.role, holders);
        let is_in_vain = unheld_since.is_some_and(|since| is_over(now.since(since), Holders::Nobody));
        if stock.is_whole {
            self.end_run(id, Ok(End::Whole));
        } else if is_over(stands.note(stock.count.into(), now), holders) || is_in_vain {
            self.read_again(id);
        }
    }

    fn read_again(&mut self, id: TaskId) {
        if self.is_to_pass_lease(id) {
            return self.pass_lease(id);
        }
        if self.tasks[&id].layout == Layout::Stream {
            return self.send(id, Errand::TakeSlot, Stage::AwaitingSlot);
        }
        self.read_alone(id);
        let timeout = self.policy.timeout;
        let until = self.agenda().after(id, timeout);
        enter(&mut self.runs, id, Stage::ReadingSpans(until));
    }

    /// A seed without memory takes lost chunks only at its disk's rate, so a node would not wait and would read them too. The scheduler
    /// names one node instead. If that node cannot read, the lease returns and the seed does.
    fn is_to_pass_lease(&self, id: TaskId) -> bool {
        self.directory.assigned(id).is_some_and(|plan| plan.lease == Lease::Myself)
            && self.tasks.get(&id).is_some_and(|task| task.stock.has_discarded && !task.has_passed_lease)
    }

    fn pass_lease(&mut self, id: TaskId) {
        self.tasks.entry(id).and_modify(|task| task.has_passed_lease = true);
        self.actions.push(Action::Resign(id));
        self.end_run(id, Ok(End::Refused));
    }

    fn send(&mut self, id: TaskId, errand: Errand, stage: Stage) {
        self.actions.push(Action::Errand(id, errand));
        enter(&mut self.runs, id, stage);
    }

    fn leave_to_others(&mut self, id: TaskId) {
        self.end_run(id, Ok(self.runs.get(&id).map_or(End::Unanswered, |run| run.others)));
    }

    fn end_run(&mut self, id: TaskId, end: Result<End, OpenFailure>) {
        self.runs.remove(&id);
        self.cases.end(id, end, self.now);
    }

    /// True when a reader waits for a piece that is not taken from this peer any more, whatever it mends; or has waited for all of the patience
    /// behind one that has failed it and still says that it has all: that one has found nothing to mend.
    fn is_asked_in_vain(&self, id: TaskId, peer: &Parent) -> bool {
        let Some(link) = self.link_to(peer) else {
            // A parent that was dropped for a long time can agree, but no piece is requested from it.
            return self.links.is_left_beyond(&peer.address, self.now + self.policy.timeout);
        };
        let has_waited = self.runs.get(&id).is_some_and(|run| run.reason == Reason::Readers);
        if has_waited && self.directory.is_held_by_somebody(id) && self.planner.has_broken_promise(id, link) {
            return true;
        }
        let mut unheld = self.readers.pieces(id).filter(|piece| self.planner.is_unheld(id, *piece));
        unheld.any(|piece| self.planner.is_disbelieved(id, piece, link))
    }

    /// The first piece that readers wait for and nobody holds, here or at peers that have asked.
    fn first_wanted(&self, id: TaskId) -> Option<u32> {
        let here = self.readers.pieces(id).filter(|piece| self.planner.is_unheld(id, *piece));
        here.chain(self.cases.asked_for(id)).min()
    }

    /// The peers that read an origin before this one when no scheduler says so: seeds, then the nodes among its parents that beat it in the
    /// rendezvous. Otherwise each node of a network that has come apart would read for itself.
    fn readers_without_scheduler(&self, id: TaskId) -> Vec<Parent> {
        let is_named =
            |parent: &Parent| self.tasks.get(&id).is_some_and(|task| task.parents.contains(parent));
        let nodes = self
            .connected
            .iter()
            .filter(|(_, parent)| self.role == Role::Node && !parent.seed && is_named(parent));
        let nodes = nodes.filter_map(|(link, parent)| Some((self.links.peer_of(*link)?, parent)));
        let mut before: Vec<_> = nodes.filter(|(peer, _)| self.directory.yields_to(peer, id)).collect();
        before.sort_by_key(|(peer, _)| Reverse(NameHash::of(peer).score(&id)));
        let before = before.into_iter().take(NODES_ASKED).map(|(_, parent)| parent.clone());
        self.directory.seeds.of(id, self.now).into_iter().chain(before).collect()
    }

    pub(super) fn lacks_holders(&self, id: TaskId, lane: Lane) -> bool {
        self.planner.has_unheld(id, lane) && !self.planner.is_supplied(id, self.now)
    }
}

fn note_stock(tasks: &mut BTreeMap<TaskId, Task>, id: TaskId, stock: Stock) {
    tasks.entry(id).and_modify(|task| task.stock = stock);
}

fn enter(runs: &mut BTreeMap<TaskId, Run>, id: TaskId, stage: Stage) {
    runs.entry(id).and_modify(|run| run.stage = stage);
}
