//! The [`Planner`] decides which piece a peer requests from which parent, and when.
//!
//! A wanted piece waits in the queue of its [`Lane`]. [`Planner::next_requests`] serves the lanes in the order of their urgency, and returns
//! a [`Request`] for each parent, task and lane. A window limits the bytes that are in flight from each parent in each lane.
//!
//! 1. Demands and prefetches are requested in their order, each from the holder with the shortest estimated queue.
//! 2. Preheats and background pieces are traded. Each parent with a free window is asked for a rare piece, and seeds send each piece about once.
//! 3. A piece that arrives late is requested from another holder. The first copy that arrives counts.
//! 4. A piece that no parent holds is set aside until a holder appears. A seekable layer's supplier reads such pieces from the origin.
//!
//! The planner keeps a [`Pieces`] for each task, a [`Parent`] for each link, and an [`InFlight`] for each requested piece.
//!
//! | File | Decides |
//! |---|---|
//! | `choice` | The holder that is asked for a piece, as a [`Choice`] under the lane's [`Terms`]. |
//! | `fairness` | The window of each lane, so that one task's readers do not delay those of another. |
//! | `crowd` | Whether a read waits for relays before it asks a seed. |
//! | `stalled` | When a piece is requested again, and when a parent counts as hanging. |
//! | `trade` | The pieces that each parent sends while no reader waits, and the order of a download's pieces. |
//! | `zones` | The pieces that this peer imports from other zones. |
//! | `disk` | The pieces that are held back while the disk is behind. |
//! | `supplied` | The [`SpanRead`](supplied::SpanRead)s of a seekable layer, and the pieces that its supplier is told of. |

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role, TaskId};

use self::choice::{Choice, Terms, choose};
use crate::disk::disk_waits::DiskBacklog;
use crate::pieces::hedge::Hedge;
use crate::pieces::hedged::Hedged;
use crate::pieces::link_speed::LinkSpeed;
use crate::pieces::parent::{Parent, guess};
use crate::pieces::state::{PieceState, Pieces};
use crate::pieces::tasks::{TaskNumber, Tasks, interleave_demands};
use crate::pieces::turn::Turn;
use crate::plan::ParentId;
use crate::policy::{
    BEHIND_RELAYS, GROUP_BACKLOG, LOOK_PAST, Limits, OVERDUE, PREHEAT_TIMEOUT, QUIET, STALL_LOOKS, WAKE,
};
use crate::{Bits, plan};

/// Pieces to ask of one parent in one message.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub parent: ParentId,
    pub task: TaskId,
    pub lane: Lane,
    pub pieces: Vec<u32>,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    /// The lane in which it was requested.
    lane: Lane,
    /// The lane in which it is wanted by now.
    wanted: Lane,
    parent: ParentId,
    since: Moment,
}

/// Owns what is wanted, what is under way and who holds what.
#[derive(Debug, Default)]
pub struct Planner {
    limits: Limits,
    tasks: Tasks,
    /// Pieces in the order asked for, by lane. An entry whose piece has moved on is stale and skipped.
    queues: [VecDeque<(TaskNumber, u32)>; Lane::COUNT],
    parents: BTreeMap<ParentId, Parent>,
    /// Bounded by the parents' windows.
    in_flight: HashMap<(TaskNumber, u32), InFlight>,
    /// Requested pieces, oldest first. An entry that does not match `in_flight` is stale and skipped.
    asked: VecDeque<((TaskNumber, u32), Moment)>,
    /// The number of pieces that were requested so far.
    requests: u64,
    last_urgent: Option<Moment>,
    /// The background lane waits until then, because containers are starting (`docs/adr/0058`).
    starts_end: Moment,
    last_preheat: Option<Moment>,
    hanging: BTreeSet<ParentId>,
    /// Parents that were late since any of them said a word, and since when.
    unanswered: Option<(BTreeSet<ParentId>, Moment)>,
    /// Until when nodes have kept this peer busy, as far as that is not long ago: each piece counts for the time it took.
    busy_until: Moment,
    /// The recent average flight time of pieces that no reader waited for.
    flight_time: Duration,
    /// Until when it waits to hear who else fetches.
    alone_until: Option<Moment>,
    /// The end of the next wait for relays.
    crowd_until: Option<Moment>,
    speed: LinkSpeed,
    hedge: Hedge,
    hedged: Hedged,
    disk: Option<DiskBacklog>,
    /// While the disk is behind: the next moment at which each lane may request one window.
    trickle_at: [Moment; Lane::COUNT],
    /// This peer's name: peers fetch different pieces first, so that they have something to trade.
    me: NameHash,
}

impl Planner {
    pub fn new(limits: Limits, me: NameHash) -> Self {
        Self { limits, me, ..Self::default() }
    }

    /// `frame_bytes` holds the transfer size of each piece, 0 for pieces of zeros (which are never fetched).
    pub fn add_task(&mut self, task: TaskId, frame_bytes: Vec<u32>, present: &Bits) {
        self.tasks.add(task, || Pieces::new(frame_bytes, present, self.me.raw()));
    }

    pub fn remove_task(&mut self, task: TaskId) {
        let Some(id) = self.tasks.id(task) else { return };
        self.requeue(|(of, _), _| *of == id);
        self.hedged.forget_task(id, task);
        self.tasks.remove(task);
    }

    pub fn add_parent(&mut self, parent: ParentId, role: Role, name: NameHash) {
        self.parents.entry(parent).or_insert_with(|| Parent::new(role, name));
    }

    /// Sets or clears the doubt on a parent: a doubted one is asked only for pieces that no other has.
    pub fn doubt(&mut self, parent: ParentId, doubted: bool) {
        self.parents.entry(parent).and_modify(|parent| parent.doubted = doubted);
    }

    /// Forgets a parent; the pieces in flight from it are wanted again.
    pub fn remove_parent(&mut self, parent: ParentId) {
        self.parents.remove(&parent);
        self.hanging.remove(&parent);
        self.unanswered.take_if(|(parents, _)| parents.remove(&parent) && parents.is_empty());
        self.tasks.iter_mut().for_each(|task| task.remove_holder(parent));
        self.hedged.forget_parent(parent);
        self.requeue(|_, flight| flight.parent == parent);
    }

    /// Sets the pieces of a task that the parent holds, replacing its earlier report.
    pub fn set_holding(&mut self, task: TaskId, parent: ParentId, bits: Bits) {
        let Some(role) = self.parents.get(&parent).map(|parent| parent.role) else { return };
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        if state.len() == bits.len() {
            state.set_holder(parent, role, bits);
            let found = state.unheld_of(parent);
            self.queue_unheld(id, found);
        }
    }

    /// Adds the parent's haves: pieces that it has received since it reported its holding.
    pub fn add_holding(&mut self, task: TaskId, parent: ParentId, pieces: impl IntoIterator<Item = u32>) {
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        let pieces = state.add_held(parent, pieces);
        self.queue_unheld(id, pieces);
    }

    /// The parents of a task as the scheduler names them, in its order, and the numbers of those that are connected.
    pub fn set_parents(&mut self, task: TaskId, named: &[plan::Parent], connected: BTreeSet<ParentId>) {
        if let Some((_, state)) = self.tasks.get_mut(task) {
            (state.turn, state.named) = (Turn::of(named), Some(Vec::from_iter(connected)));
            state.named_nodes = named.iter().filter(|parent| !parent.seed).count();
        }
    }

    pub fn is_present(&self, task: TaskId, piece: u32) -> bool {
        self.tasks.get(task).is_some_and(|s| s.pieces.get(piece as usize) == Some(&PieceState::Present))
    }

    /// True when the task is known and all its pieces are on this node.
    pub fn is_complete(&self, task: TaskId) -> bool {
        self.tasks.get(task).is_some_and(Pieces::is_complete)
    }

    /// Queues what is missing of these pieces; demands of one call are one read, in order.
    pub fn want(&mut self, task: TaskId, pieces: impl IntoIterator<Item = u32>, lane: Lane, now: Moment) {
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        let len = state.len();
        let mut read: Option<Range<u32>> = None;
        for piece in pieces.into_iter().filter(|piece| *piece < len) {
            if state.want(piece, lane) {
                self.queues[lane as usize].push_back((id, piece));
            } else if let Some(flight) = self.in_flight.get_mut(&(id, piece)) {
                flight.wanted = flight.wanted.min(lane);
            }
            read = Some(read.map_or(piece, |read| read.start)..piece + 1);
        }
        // A download has its own window, which is traded.
        if let Some(read) = read.filter(|_| lane == Lane::Demand && state.streams.is_empty()) {
            let has_capacity =
                self.speed.is_fast(now) && self.queues[Lane::Prefetch as usize].len() < GROUP_BACKLOG;
            let group = if has_capacity { state.group_of(&read) } else { read.clone() };
            for piece in state.read_ahead(&read, group.end).chain((group.start..read.start).rev()) {
                if state.want(piece, Lane::Prefetch) {
                    self.queues[Lane::Prefetch as usize].push_back((id, piece));
                }
            }
        }
        if lane == Lane::Demand {
            interleave_demands(&mut self.queues[Lane::Demand as usize], id);
        }
        if lane < Lane::Preheat {
            self.last_urgent = Some(now);
        }
    }

    /// Moves a piece whose readers have given up to the background lane: it is no longer needed, but does no harm.
    pub fn demote(&mut self, task: TaskId, piece: u32) {
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        if state.demote(piece) {
            self.queues[Lane::Background as usize].push_back((id, piece));
        } else if let Some(flight) = self.in_flight.get_mut(&(id, piece)) {
            flight.wanted = Lane::Background;
        }
    }

    /// The parent has said what it holds, which answers no request.
    pub fn announced(&mut self, parent: ParentId) {
        self.unanswered = None;
        self.parents.entry(parent).and_modify(Parent::announced);
    }

    /// The parent has answered a request, whatever becomes of it.
    pub fn heard(&mut self, parent: ParentId) {
        self.unanswered = None;
        self.parents.entry(parent).and_modify(Parent::answered);
    }

    /// The parent has answered with a frame of this length on the wire.
    pub fn received(&mut self, parent: ParentId, wire_bytes: u32, now: Moment) {
        self.heard(parent);
        self.speed.received(wire_bytes, now);
    }

    /// Parents that are connected and do not answer: the caller lets go of them.
    pub fn take_hanging(&mut self) -> BTreeSet<ParentId> {
        std::mem::take(&mut self.hanging)
    }

    /// Holds the background lane back until this moment, which replaces its waits behind traces.
    pub fn note_starts(&mut self, end: Moment) {
        self.starts_end = end;
        self.tasks.iter_mut().filter_map(|task| task.spans.as_mut()).for_each(|spans| spans.release_rest());
    }

    /// A verified piece is on this node, from whomever.
    pub fn arrived(&mut self, task: TaskId, piece: u32, now: Moment) {
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        if !state.arrived(piece) {
            return;
        }
        self.hedge.arrived(state.weight(piece));
        let flight = self.in_flight.remove(&(id, piece));
        self.hedged.arrived(id, task, piece, flight.map(|flight| flight.parent));
        if let Some(flight) = flight
            && let Some(parent) = self.parents.get_mut(&flight.parent)
        {
            parent.delivered(flight.lane, state.weight(piece), flight.since, now);
            if flight.lane >= Lane::Preheat {
                self.flight_time = (self.flight_time * 7 + now.since(flight.since)) / 8;
            }
            if parent.role == Role::Node && !state.is_far(flight.parent) {
                let counts = now.since(flight.since).max(BEHIND_RELAYS / 10);
                let busy_until = self.busy_until.max(now - BEHIND_RELAYS * 2) + counts;
                self.busy_until = busy_until.min(now);
            } else if flight.lane < Lane::Preheat {
                state.note_direct_read(piece, now.since(flight.since));
            }
        }
    }

    /// The parent said that it has no such piece, or sent a bad one: ask another. True once it has shown that it is no holder of the
    /// task.
    pub fn refused(&mut self, task: TaskId, piece: u32, by: ParentId) -> bool {
        let Some((id, state)) = self.tasks.get_mut(task) else { return false };
        let is_none = state.broke_promise(by, piece);
        self.parents.entry(by).and_modify(Parent::answered);
        if self.in_flight.get(&(id, piece)).is_some_and(|flight| flight.parent == by) {
            self.put_back(id, piece);
        }
        is_none
    }

    /// True when a parent has promised a piece again and again, and not given it.
    pub fn is_disbelieved(&self, task: TaskId, piece: u32, parent: ParentId) -> bool {
        self.tasks.get(task).is_some_and(|task| task.is_disbelieved(parent, piece))
    }

    pub fn has_broken_promise(&self, task: TaskId, parent: ParentId) -> bool {
        self.tasks.get(task).is_some_and(|task| task.denied.contains_key(&parent))
    }

    /// A piece could not be kept (disk full): it was delivered, but is absent again.
    pub fn dropped(&mut self, task: TaskId, piece: u32, now: Moment) {
        self.arrived(task, piece, now);
        if let Some((_, state)) = self.tasks.get_mut(task) {
            state.gone(piece);
        }
    }

    /// True when a piece that no parent holds is wanted in this lane or a more urgent one.
    pub fn has_unheld(&self, task: TaskId, lane: Lane) -> bool {
        self.tasks.get(task).is_some_and(|task| task.unheld.has_any(lane))
    }

    /// True when a piece is neither here nor with any parent, wanted or not, and also while it is queued behind others.
    pub fn is_nowhere(&self, task: TaskId, piece: u32) -> bool {
        self.tasks.get(task).is_some_and(|task| task.is_nowhere(piece))
    }

    /// True while a parent owes a piece of the task.
    pub fn is_asking(&self, task: TaskId) -> bool {
        self.tasks.get(task).is_some_and(|task| task.pieces.contains(&PieceState::InFlight))
    }

    /// True when a piece is wanted and no parent holds it.
    pub fn is_unheld(&self, task: TaskId, piece: u32) -> bool {
        self.tasks.get(task).is_some_and(|task| task.is_unheld(piece))
    }

    /// Requests to send now, highest lane first.
    pub fn next_requests(&mut self, now: Moment) -> Vec<Request> {
        let silent = |(id, parent): (&ParentId, &mut Parent)| parent.is_silent(now).then_some(*id);
        self.hanging.extend(self.parents.iter_mut().filter_map(silent));
        self.requeue_overdue(now);
        self.leave_stalled(now);
        self.pass_over_slow(now);
        self.crowd_until = None;
        let mut requests = Vec::new();
        let plan = |lane| self.plan_lane(lane, now, &mut requests);
        let readers_served = [Lane::Demand, Lane::Prefetch].into_iter().all(plan);
        let undisturbed = readers_served && !self.parents.values().any(Parent::is_urgent);
        let starved = self.last_preheat.is_none_or(|at| now.since(at) >= PREHEAT_TIMEOUT);
        if undisturbed || starved {
            let before = requests.len();
            let preheats_served = self.plan_lane(Lane::Preheat, now, &mut requests);
            if requests.len() > before {
                self.last_preheat = Some(now);
            }
            if readers_served && preheats_served && self.is_quiet(now) {
                self.plan_lane(Lane::Background, now, &mut requests);
            }
        } else if !self.queues[Lane::Preheat as usize].is_empty() {
            self.plan_downloads(now, &mut requests);
        }
        requests
    }

    /// The time after which `next_requests` is to be called again even if nothing happens.
    pub fn next_wake(&self, now: Moment) -> Duration {
        let soon = match self.last_urgent {
            Some(at) if now.since(at) < QUIET => (at + QUIET).since(now),
            _ => OVERDUE,
        };
        let preheat = match self.queues[Lane::Preheat as usize].is_empty() {
            true => Duration::MAX,
            false => PREHEAT_TIMEOUT,
        };
        let alone =
            self.alone_until.filter(|until| *until > now).map_or(Duration::MAX, |until| until.since(now));
        let stall = if self.parents.values().any(Parent::is_urgent) { STALL_LOOKS } else { Duration::MAX };
        let crowd = self.crowd_until.map_or(Duration::MAX, |until| until.since(now));
        let soon = if now < self.starts_end { soon.min(self.starts_end.since(now)) } else { soon };
        soon.min(preheat).min(alone).min(stall).min(crowd).clamp(WAKE.start, WAKE.end)
    }

    fn ask(&mut self, chosen: ChosenPiece, terms: Terms, out: &mut Vec<Request>) {
        let (ChosenPiece { task, piece, parent }, Terms { lane, now, .. }) = (chosen, terms);
        let Some((key, state)) = self.tasks.by_id(task) else { return };
        state.replace(piece, PieceState::InFlight);
        state.streams.asked(piece);
        self.requests += 1;
        state.last_request = self.requests;
        self.in_flight.insert((task, piece), InFlight { lane, wanted: lane, parent, since: now });
        self.asked.push_back(((task, piece), now));
        let chosen = self.parents.get_mut(&parent).expect("chosen from this map");
        chosen.asked(lane, state.weight(piece), now);
        match out.iter_mut().find(|open| open.parent == parent && open.task == key && open.lane == lane) {
            Some(request) => request.pieces.push(piece),
            None => out.push(Request { parent, task: key, lane, pieces: vec![piece] }),
        }
    }

    /// Whether background pieces may be requested, as far as containers are concerned.
    fn is_quiet(&self, now: Moment) -> bool {
        now >= self.starts_end && self.last_urgent.is_none_or(|at| now.since(at) >= QUIET)
    }

    fn terms(&self, lane: Lane, now: Moment) -> Terms {
        Terms { lane, window: self.window(lane), guess: guess(self.parents.values()), now }
    }

    /// Assigns what waits in a lane; false when something that has holders is left for want of window.
    fn plan_lane(&mut self, lane: Lane, now: Moment, out: &mut Vec<Request>) -> bool {
        if self.queues[lane as usize].is_empty() || self.waits_for_buffer(lane) {
            return true;
        }
        if lane >= Lane::Preheat {
            let tasks = self.tasks.ids_with_bulk();
            self.plan_bulk(&tasks, lane, now, out);
            return self.set_unheld_aside(lane);
        }
        let terms = self.terms(lane, now);
        // What waits for the window of one parent does not keep what others hold.
        let (mut blocked, mut full) = (Vec::new(), Vec::new());
        while blocked.len() < LOOK_PAST
            && let Some((id, piece)) = self.queues[lane as usize].pop_front()
        {
            let task = self.tasks.by_id(id).filter(|(_, state)| state.waits_in(piece, lane));
            let Some((_, state)) = task else { continue };
            match choose(&self.parents, state, piece, terms) {
                // Shorter pieces must not pass, or they would keep the window too full for a long one.
                Choice::Parent(parent) if full.contains(&parent) => blocked.push((id, piece)),
                Choice::NoWindow(parent) => {
                    blocked.push((id, piece));
                    full.push(parent);
                }
                Choice::NoHolder => state.set_aside(piece, lane),
                Choice::Parent(parent) => match state.waits_for_relays(piece, lane, now) {
                    None => self.ask(ChosenPiece { task: id, piece, parent }, terms, out),
                    Some(until) => {
                        self.crowd_until = Some(self.crowd_until.map_or(until, |other| other.min(until)));
                        blocked.push((id, piece));
                    }
                },
            }
        }
        blocked.into_iter().rev().for_each(|entry| self.queues[lane as usize].push_front(entry));
        full.is_empty()
    }

    fn queue_unheld(&mut self, id: TaskNumber, pieces: Vec<u32>) {
        let Some((_, state)) = self.tasks.by_id(id) else { return };
        for piece in pieces {
            if let Some(lane) = state.take_back(piece) {
                self.queues[lane as usize].push_back((id, piece));
            }
        }
    }

    fn requeue(&mut self, which: impl Fn(&(TaskNumber, u32), &InFlight) -> bool) {
        let hit = self.in_flight.iter().filter(|(key, flight)| which(key, flight));
        let mut hit: Vec<_> = hit.map(|(key, _)| *key).collect();
        hit.sort_unstable();
        hit.into_iter().rev().for_each(|(id, piece)| self.put_back(id, piece));
    }

    fn put_back(&mut self, id: TaskNumber, piece: u32) {
        let Some(flight) = self.in_flight.remove(&(id, piece)) else { return };
        let Some((_, state)) = self.tasks.by_id(id) else { return };
        state.replace(piece, PieceState::Wanted(flight.wanted));
        self.queues[flight.wanted as usize].push_front((id, piece));
        if let Some(parent) = self.parents.get_mut(&flight.parent) {
            parent.forget(flight.lane, state.weight(piece));
        }
    }
}

/// A piece and the parent from which it is requested.
#[derive(Clone, Copy)]
struct ChosenPiece {
    task: TaskNumber,
    piece: u32,
    parent: ParentId,
}

mod choice;
mod disk;
mod fairness;
mod relay_waits;
mod stalled;
pub(crate) mod supplied;
mod trade;
mod zones;

#[cfg(test)]
mod tests;
