//! [`Core`] makes one peer's decisions: it takes an [`Event`] and returns [`Action`]s.
//!
//! A task passes through the files in this order. `tables` gets its chunk table through an `Opening`. `reads` and `downloads` record the
//! wanted pieces, `parents` requests them over the `Links`, and `origin` handles those that no peer holds. All stages share the `Agenda`.

pub(crate) mod action;
mod agenda;
pub(crate) mod directory;
mod downloads;
pub(crate) mod event;
mod incomplete;
pub(crate) mod links;
pub(crate) mod opening;
mod origin;
mod parents;
pub(crate) mod readers;
mod reads;
pub(crate) mod seeds;
mod tables;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, OpenFailure, Role, TaskId};

use self::agenda::Agenda;
use self::opening::Opening;
use self::tables::{Search, Searching};
use crate::origin::back_to_source::BackToSource;
use crate::peer::action::Action;
use crate::peer::directory::{Directory, Inquiry};
use crate::peer::event::{Event, Headway, Layout, Stock, TaskEvent};
use crate::peer::links::Links;
use crate::peer::readers::{ReaderId, Readers, Since};
use crate::plan::{Parent, ParentId, Plan, Zoning};
use crate::planner::Planner;
use crate::policy::{Limits, Policy, STOCK_EVERY};

/// The state of all decisions of one peer. The same events at the same moments give the same actions.
#[derive(Debug, Default)]
pub struct Core {
    role: Role,
    policy: Policy,
    /// The moment of the event that is being applied.
    now: Moment,
    actions: Vec<Action>,
    directory: Directory,
    /// Tasks whose tables are not here yet.
    searches: BTreeMap<TaskId, Search>,
    /// Tasks whose holders somebody asks for.
    inquiries: BTreeMap<TaskId, Inquiry>,
    /// Tasks whose tables are here, until they are whole.
    tasks: BTreeMap<TaskId, Task>,
    readers: Readers,
    planner: Planner,
    links: Links,
    dialling: HashMap<ParentId, Parent>,
    connected: BTreeMap<ParentId, Parent>,
    last_link: u32,
    /// Parents or links have changed since the last tick.
    is_to_rewire: bool,
    cases: BackToSource,
    /// Only of tasks in `tasks`.
    runs: BTreeMap<TaskId, origin::Run>,
    /// Tasks that were hashed because somebody doubted them, and when.
    rechecked: HashMap<TaskId, Moment>,
    /// Moments at which a wait of a task may be over.
    timers: BTreeSet<(Moment, TaskId)>,
    stock_at: Moment,
}

#[derive(Debug, Default)]
struct Task {
    len: u32,
    layout: Layout,
    stock: Stock,
    last_piece: Moment,
    /// The scheduler's last choice, which outlasts its session. Nothing until something of the task is wanted.
    named: Option<Vec<Parent>>,
    /// It came with that choice.
    zoning: Option<Box<Zoning>>,
    /// Those, and the seeds.
    parents: Vec<Parent>,
    /// Links whose parents tell what they hold.
    bound: BTreeMap<ParentId, parents::Binding>,
    spans: SpanTable,
    downloads: downloads::Downloads,
    incomplete: Option<incomplete::IncompleteLayer>,
    /// This seed has left the origin to a node once.
    has_passed_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum SpanTable {
    #[default]
    Absent,
    /// And once it is here this peer reads alone.
    Awaited,
    Here,
}

impl Core {
    /// The core of the peer of this id, which knows nothing yet.
    pub fn new(id: Arc<str>, role: Role, policy: Policy) -> Self {
        Self {
            role,
            policy,
            planner: Planner::new(Limits::default(), NameHash::of(&id)),
            cases: BackToSource::new(policy).of(&id),
            directory: Directory::new(id, role),
            ..Self::default()
        }
    }

    /// Takes in one event. Moments do not go back.
    pub fn apply(&mut self, event: Event, now: Moment) -> Vec<Action> {
        self.now = now;
        match event {
            Event::Tick => self.tick(),
            Event::Session(state) => self.directory.set_session(state, now),
            Event::Seeds(seeds) => {
                self.directory.set_seeds(seeds);
                for id in Vec::from_iter(self.tasks.keys().copied()) {
                    self.name_parents(id);
                }
                let waiting = self.searches.keys().chain(self.runs.keys()).chain(self.inquiries.keys());
                waiting.copied().collect::<Vec<_>>().into_iter().for_each(|id| self.go_on(id));
            }
            Event::Stock(stocks) => self.take_stock(stocks),
            Event::StartsEnd(end) => self.planner.note_starts(end),
            Event::DiskBehind(backlog) => self.planner.set_disk_behind(backlog),
            Event::Left(readers) => self.readers_left(readers),
            Event::Link(link, event) => self.link_event(link, event),
            Event::Task(id, event) => self.task_event(id, event),
        }
        std::mem::take(&mut self.actions)
    }

    /// The time after which a tick is due although nothing has happened.
    pub fn wake(&self, now: Moment) -> Duration {
        let timer = self.timers.first().map(|(at, _)| *at);
        let stock = (!self.tasks.is_empty()).then_some(self.stock_at);
        timer
            .into_iter()
            .chain(stock)
            .map(|at| at.since(now))
            .fold(self.planner.next_wake(now), Duration::min)
    }

    /// The readers that wait for a piece, the oldest first.
    pub fn readers_of(&self, task: TaskId, piece: u32) -> &[ReaderId] {
        self.readers.of(task, piece)
    }

    pub fn is_present(&self, task: TaskId, piece: u32) -> bool {
        self.planner.is_present(task, piece)
    }

    /// This peer's zone, by the scheduler's last assignment of a task.
    pub fn zone(&self, task: TaskId) -> Option<Arc<str>> {
        Some(self.directory.assigned(task)?.zoning.as_ref()?.zone.clone())
    }

    /// True when pieces of a task that come over this link have crossed zones.
    pub fn is_far(&self, task: TaskId, link: ParentId) -> bool {
        self.planner.is_far(task, link)
    }

    /// The reason why the origin did not help, at that moment or later, or for as long as it is left alone for it.
    pub fn origin_failure(&self, task: TaskId, since: Moment) -> Option<OpenFailure> {
        self.cases.failure(task, since)
    }

    /// The number of pieces that were asked for twice since the last call.
    pub fn take_hedged(&mut self) -> u64 {
        self.planner.take_hedged()
    }

    fn task_event(&mut self, id: TaskId, event: TaskEvent) {
        let now = self.now;
        match event {
            TaskEvent::Assigned(plan) => self.assigned(id, plan),
            TaskEvent::Open { kind, has_room } => {
                self.let_go(id);
                let opening = Opening::new(self.policy, self.role, now);
                self.searches.insert(id, Search::new(opening, kind, has_room));
                self.search(id, |searching| searching.begin());
            }
            TaskEvent::Opening(Headway::Ended) => {
                if self.searches.remove(&id).is_some() {
                    self.forget_unless_needed(id);
                }
            }
            TaskEvent::Opening(headway) => self.search(id, |searching| searching.headway(headway)),
            TaskEvent::Inquire => {
                let inquiry = self.agenda().ask_scheduler(id);
                self.inquiries.entry(id).or_insert(inquiry);
                self.go_on(id);
            }
            TaskEvent::Stored { frame_bytes, present, layout } => {
                self.stored(id, frame_bytes, &present, layout)
            }
            TaskEvent::AskedToRead { asker, first, stock } => {
                let reply = self.asked_to_read(id, &asker, first, stock);
                self.actions.push(Action::Reply(reply));
            }
            _ if !self.tasks.contains_key(&id) => {}
            TaskEvent::Spans { places, prefetch } => self.spans_known(id, places, prefetch),
            TaskEvent::Evicted => self.let_go(id),
            TaskEvent::Absent(pieces) => self.absent(id, &pieces),
            TaskEvent::Engaged => self.seek(id),
            TaskEvent::Wanted(lane, pieces) => self.want(id, lane, pieces),
            TaskEvent::Incomplete => self.incomplete(id),
            TaskEvent::Stopped => self.stop(id),
            TaskEvent::Read { reader, lane, pieces } => self.read(id, reader, lane, pieces),
            TaskEvent::Download { reader, lane, pieces } => self.download(id, reader, lane, pieces),
            TaskEvent::InOrder => self.expect_download(id),
            TaskEvent::Renewed => self.cases.begin_anew(id, now),
            TaskEvent::Awaited(began) => {
                let since = Since { began, lane: Lane::Preheat }.counts_from(self.tasks[&id].last_piece);
                self.note_wait(id, Lane::Preheat, since);
            }
            TaskEvent::Arrived { piece, from, arrival } => self.arrived(id, piece, from, arrival),
            TaskEvent::WantedByAnother(lane, pieces) => {
                self.seek(id);
                self.planner.want_for_another(id, &pieces, lane, now);
            }
            TaskEvent::ReadAlone => self.read_alone(id),
            TaskEvent::SpanRead { read, failed, outcome } => self.span_read(&read, &failed, outcome),
            TaskEvent::Answered(peer, answer) => self.answered(id, &peer, answer),
            TaskEvent::Gathered(stock) => self.gathered(id, stock),
            TaskEvent::Slot { has_waited, stock } => self.slot_taken(id, has_waited, stock),
            TaskEvent::OriginRead(outcome, stock) => self.origin_read(id, outcome, stock),
            TaskEvent::OriginUnreachable(failure) => self.origin_unreachable(id, failure),
        }
    }

    fn tick(&mut self) {
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= self.now) {
            self.timers.remove(&(at, id));
            self.go_on(id);
        }
        if !self.tasks.is_empty() && self.now >= self.stock_at {
            self.stock_at = self.now + STOCK_EVERY;
            self.actions.push(Action::TakeStock);
            self.is_to_rewire = true;
        }
        if self.tasks.is_empty() && self.directory.missed_seeds().next().is_some() {
            self.is_to_rewire = true;
        }
        self.fetch();
    }

    fn assigned(&mut self, id: TaskId, plan: Plan) {
        let (named, zoning) = (plan.ask.clone(), plan.zoning.clone());
        let is_new = self.directory.assigned(id) != Some(&plan);
        if self.directory.assigned(id).is_some_and(|before| before.lease != plan.lease) {
            self.cases.lease_moved(id, &plan.lease, self.now);
        }
        let dropped = self.directory.assigned(id).into_iter().flat_map(|before| &before.ask);
        let dropped: Vec<_> = dropped.filter(|parent| !named.contains(parent)).cloned().collect();
        if !self.directory.assign(id, plan) {
            return;
        }
        if let Some(task) = self.tasks.get_mut(&id).filter(|task| task.named.is_some()) {
            (task.named, task.zoning) = (Some(named), zoning);
            self.name_parents(id);
        }
        if is_new {
            self.search(id, |searching| {
                searching.end_pause();
                searching.follow_handover();
                searching.leave_dropped(&dropped);
            });
        }
        self.reconsider(id);
        self.go_on(id);
    }

    /// Goes on with all that waits for a task's plan, or for a moment.
    fn go_on(&mut self, id: TaskId) {
        self.search(id, |searching| searching.go_on());
        self.go_on_running(id);
        if let Some(inquiry) = self.inquiries.get(&id).copied()
            && let Some(plan) = self.agenda().plan(id, inquiry)
        {
            self.inquiries.remove(&id);
            self.actions.push(Action::Holders(id, self.directory.with_seeds(id, &plan.ask, self.now)));
            self.forget_unless_needed(id);
        }
    }

    fn agenda(&mut self) -> Agenda<'_> {
        let Self { actions, directory, timers, .. } = self;
        Agenda { now: self.now, actions, directory, timers }
    }

    /// Applies a change to the task's opening, if it has one.
    fn search(&mut self, id: TaskId, change: impl FnOnce(&mut Searching<'_>)) {
        let Self { role, actions, directory, timers, searches, .. } = self;
        let Some(mut search) = searches.remove(&id) else { return };
        let agenda = Agenda { now: self.now, actions, directory, timers };
        let mut searching =
            Searching { id, role: *role, search: &mut search, others: searches, agenda, is_cut_off: false };
        change(&mut searching);
        let is_cut_off = searching.is_cut_off;
        searches.insert(id, search);
        if is_cut_off {
            self.drop_missed_seeds();
        }
    }

    fn forget_unless_needed(&mut self, id: TaskId) {
        let is_sought = self.tasks.get(&id).is_some_and(|task| task.named.is_some());
        let is_asked_for = self.searches.contains_key(&id)
            || self.runs.contains_key(&id)
            || self.inquiries.contains_key(&id);
        if !is_sought && !is_asked_for && self.directory.forget(id) {
            self.actions.push(Action::Forget(id));
        }
    }
}
