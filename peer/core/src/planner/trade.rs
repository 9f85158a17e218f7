//! Trading of pieces that no reader waits for: every parent is kept busy, and seeds send each piece about once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d7y_types::rendezvous::{self, NameHash};
use d7y_types::{Lane, Moment, Role, TaskId};

use super::{Choice, ChosenPiece, InFlight, ParentId, Planner, Request, choose};
use crate::pieces::parent::Parent;
use crate::pieces::state::{PieceState, Pieces};
use crate::pieces::streams::{Seat, Streams};
use crate::pieces::tasks::TaskNumber;
use crate::pieces::turn::Turn;
use crate::policy::{ALONE, BEHIND_RELAYS, DOWNLOAD_WAITS, GATHERING, GIVEN_UP, RELAYS, SLOW};

impl Planner {
    /// Has the pieces from this one on fetched in their order, as far as they are wanted in this lane or in that of preheats.
    pub fn stream(&mut self, task: TaskId, first: u32, lane: Lane) {
        if let Some((_, state)) = self.tasks.get_mut(task) {
            state.streams.note(first..state.len(), lane.max(Lane::Preheat));
        }
    }

    /// Has a task fetched in order before its reader has come.
    pub fn expect_stream(&mut self, task: TaskId) {
        if let Some((_, state)) = self.tasks.get_mut(task) {
            state.streams.expect(0..state.len());
        }
    }

    pub fn end_streams(&mut self, task: TaskId) {
        self.tasks.get_mut(task).into_iter().for_each(|(_, state)| state.streams = Streams::default());
    }

    pub fn download_timeout(&self) -> Duration {
        slow_after(self.flight_time).max(DOWNLOAD_WAITS)
    }

    /// Makes demands of pieces. Those at a parent that has long brought nothing are asked for anew: only so does its silence count.
    pub fn hurry(&mut self, task: TaskId, pieces: Vec<u32>, now: Moment) {
        let Some(id) = self.tasks.id(task) else { return };
        self.want(task, pieces.iter().copied(), Lane::Demand, now);
        for piece in pieces {
            let parent = self.in_flight.get(&(id, piece)).and_then(|flight| self.parents.get(&flight.parent));
            if parent.is_some_and(|parent| parent.stalls_for(GIVEN_UP, now)) {
                self.ask_another(id, piece);
            }
        }
    }

    /// Downloads go on while containers read: their windows are small, and a parent sends demands first.
    pub(super) fn plan_downloads(&mut self, now: Moment, out: &mut Vec<Request>) {
        let mut tasks = self.tasks.ids_with_bulk();
        tasks.retain(|task| self.tasks.is_streamed(*task));
        self.plan_bulk(&tasks, Lane::Preheat, now, out);
    }

    /// Gives every parent with room something of what it holds. The queue alone would not: while its first pieces wait for the one
    /// parent that has them, the others would have nothing to do.
    pub(super) fn plan_bulk(
        &mut self,
        tasks: &[TaskNumber],
        lane: Lane,
        now: Moment,
        out: &mut Vec<Request>,
    ) {
        if tasks.is_empty() {
            return;
        }
        tasks.iter().for_each(|task| self.check_import(*task, now));
        let tasks = self.allowed_by_disk(tasks, lane, now);
        let takes_turns = tasks.iter().any(|task| self.tasks.is_streamed(*task));
        let terms = self.terms(lane, now);
        let free = self.parents.iter().filter(|(_, parent)| parent.has_room(lane, 1, terms.window));
        // What one did not bring in time is asked of another.
        let mut free: Vec<_> = free.map(|(id, parent)| (parent.doubted, parent.is_overdue, *id)).collect();
        free.sort_unstable();
        let mut turns = VecDeque::new();
        for (_, _, id) in free {
            turns.clear();
            turns.extend(tasks.iter().copied());
            while self.parents[&id].has_room(lane, 1, terms.window)
                && let Some(task) = turns.pop_front()
            {
                let Some(piece) = self.next_bulk(task, id, lane, now) else { continue };
                self.ask(ChosenPiece { task, piece, parent: id }, terms, out);
                turns.insert(if takes_turns { turns.len() } else { 0 }, task);
            }
        }
    }

    /// Takes pieces that no parent holds out of a queue, up to the first that is held; true when there is none.
    pub(super) fn set_unheld_aside(&mut self, lane: Lane) -> bool {
        while let Some((id, piece)) = self.queues[lane as usize].front().copied() {
            if let Some((_, state)) = self.tasks.by_id(id).filter(|(_, state)| state.waits_in(piece, lane)) {
                if state.is_held(piece) {
                    return false;
                }
                state.set_aside(piece, lane);
            }
            self.queues[lane as usize].pop_front();
        }
        true
    }

    /// A parent that takes much longer than others did for what nobody waits for is asked for it only where there is no other. In
    /// the endgame, when nothing else is left to ask for, another is asked for what it owes; for a download at any time.
    pub(super) fn pass_over_slow(&mut self, now: Moment) {
        let limit = slow_after(self.flight_time);
        let is_slow = |flight: &InFlight| flight.lane >= Lane::Preheat && now.since(flight.since) >= limit;
        let oldest = self.asked.front().and_then(|(key, _)| self.in_flight.get(key));
        let Some(oldest) = oldest.filter(|flight| is_slow(flight)) else { return };
        self.parents.entry(oldest.parent).and_modify(|parent| parent.is_overdue = true);
        let is_endgame = self.queues.iter().all(VecDeque::is_empty);
        // A piece that cannot be requested now would wait in the queue, and might go to the same parent again.
        let may_move = |lane| lane == Lane::Preheat || (lane == Lane::Background && self.is_quiet(now));
        let slow = self.in_flight.iter().filter(|((task, _), flight)| {
            is_slow(flight) && may_move(flight.wanted) && (is_endgame || self.tasks.is_streamed(*task))
        });
        let mut slow: Vec<_> = slow.map(|(key, flight)| (*key, *flight)).collect();
        slow.sort_unstable_by_key(|(key, _)| *key);
        // One at a time: then it is sure to go to another.
        if let Some(((task, piece), flight)) =
            slow.into_iter().find(|((task, piece), flight)| self.has_another(*task, *piece, *flight))
        {
            self.note_late(flight.parent, now);
            self.ask_another(task, piece);
        }
    }

    /// True when the piece can be requested now from another parent, one that has not been late.
    fn has_another(&mut self, task: TaskNumber, piece: u32, flight: InFlight) -> bool {
        let window = self.window(flight.wanted);
        let Some((_, state)) = self.tasks.by_id(task) else { return false };
        let bytes = state.weight(piece);
        let may_ask = |id: &ParentId| {
            let named = state.named.as_ref().is_none_or(|named| named.contains(id));
            let other =
                self.parents.get(id).filter(|parent| *id != flight.parent && named && !parent.is_overdue);
            other.is_some_and(|parent| {
                let may_ask = match &state.zone {
                    Some(zone) if !zone.is_near(*id) => zone.imports_from(*id),
                    _ => parent.role == Role::Node || state.turn != Turn::Last,
                };
                may_ask && parent.has_room(flight.wanted, bytes, window)
            })
        };
        state.holders.iter().any(|(id, bits)| bits.get(piece) && may_ask(id))
    }

    /// A piece to ask this parent for.
    fn next_bulk(&mut self, task: TaskNumber, parent: ParentId, lane: Lane, now: Moment) -> Option<u32> {
        let (_, state) = self.tasks.by_id(task)?;
        if state.planned_since.is_none() {
            (state.planned_since, self.busy_until) = (Some(now), now);
        }
        let is_named = state.named.as_ref().is_none_or(|named| named.contains(&parent));
        if !is_named && now.since(self.busy_until) < BEHIND_RELAYS {
            return None;
        }
        let (Parent { role, doubted, .. }, is_far) = (&self.parents[&parent], state.is_far(parent));
        let (role, doubted) = (*role, *doubted);
        if doubted {
            return self.next_of_doubted(task, parent, lane, now);
        }
        let piece = match role {
            _ if is_far => self.next_of_far(task, parent, lane, now)?,
            Role::Node => state.next_of(parent, lane, |_, _| true)?,
            Role::Seed if self.has_turn(task, now) => self.next_of_seed(task, parent, lane, now)?,
            Role::Seed => return None,
        };
        let (_, state) = self.tasks.by_id(task)?;
        let bytes = state.weight(piece);
        self.parents[&parent].has_room(lane, bytes, self.window(lane)).then_some(piece)
    }

    /// A piece that nobody has who is not doubted.
    fn next_of_doubted(
        &mut self,
        task: TaskNumber,
        parent: ParentId,
        lane: Lane,
        now: Moment,
    ) -> Option<u32> {
        if self.parents[&parent].role == Role::Seed && !self.has_turn(task, now) {
            return None;
        }
        let (_, state) = self.tasks.by_id(task)?;
        let is_doubted = |id: &ParentId| self.parents.get(id).is_none_or(|parent| parent.doubted);
        state.next_of(parent, lane, |state, piece| state.holders_of(piece).iter().all(is_doubted))
    }

    /// A seed is asked for what no node has, first for the share of this peer: so it sends each piece about once. For what nodes
    /// have it is asked when they would take much longer.
    fn next_of_seed(&mut self, task: TaskNumber, seed: ParentId, lane: Lane, now: Moment) -> Option<u32> {
        let (_, state) = self.tasks.by_id(task)?;
        let new = match state.streams.orders(lane) {
            true => self.new_in_order(task, seed, lane, now),
            false => new_by_lot(state, seed, lane, self.me, &nodes_with(state, &self.parents)),
        };
        if new.is_some() {
            return new;
        }
        let terms = self.terms(lane, now);
        let (_, state) = self.tasks.by_id(task)?;
        let piece = state.next_of(seed, lane, |state, piece| !state.is_new(piece))?;
        let chosen = choose(&self.parents, state, piece, terms);
        matches!(chosen, Choice::Parent(chosen) if chosen == seed).then_some(piece)
    }

    /// The next of a download's pieces that no node has. Those of other peers are mostly on their way, and are taken only when they are slow.
    fn new_in_order(&mut self, task: TaskNumber, seed: ParentId, lane: Lane, now: Moment) -> Option<u32> {
        let (slow, lead) = (slow_after(self.flight_time), self.parents[&seed].pieces_on_joined(lane));
        let (_, state) = self.tasks.by_id(task)?;
        let (began, others) = (state.planned_since.unwrap_or(now), nodes_with(state, &self.parents));
        let seat = match state.turn {
            Turn::Relay(place) => Seat { place, peers: RELAYS as u32, lead },
            Turn::WithAll if others.len() < state.named_nodes && now < began + GATHERING => {
                self.alone_until = Some(began + GATHERING);
                return None;
            }
            _ => {
                let before = others.iter().filter(|other| other.raw() < self.me.raw());
                Seat { place: before.count() as u32, peers: others.len() as u32 + 1, lead }
            }
        };
        let bits = state.holders.get(&seed)?;
        let is_new = |piece| bits.get(piece) && state.waits_in(piece, lane) && state.is_new(piece);
        let is_wanted = |piece: u32| match state.pieces[piece as usize] {
            PieceState::Absent => false,
            PieceState::Wanted(own) | PieceState::Unheld(own) => own <= lane,
            PieceState::InFlight | PieceState::Present => true,
        };
        if let Some(dealt) = state.streams.dealt(seat, is_wanted, is_new) {
            state.dealt_at = Some(now);
            return Some(dealt);
        }
        let is_slow = now.since(state.dealt_at.unwrap_or(began)) >= slow;
        is_slow.then(|| state.next_of(seed, lane, Pieces::is_new))?
    }

    /// True when it is this peer's turn to fetch from seeds.
    fn has_turn(&mut self, task: TaskNumber, now: Moment) -> bool {
        let Some((_, state)) = self.tasks.by_id(task) else { return false };
        let since = state.planned_since.unwrap_or(now);
        match state.turn {
            Turn::WithAll | Turn::Relay(_) => true,
            Turn::Last => now.since(self.busy_until) >= BEHIND_RELAYS,
            Turn::Alone => {
                self.alone_until = Some(since + ALONE);
                now >= since + ALONE
            }
        }
    }
}

pub(super) fn slow_after(flight_time: Duration) -> Duration {
    (flight_time * 8).max(SLOW)
}

fn nodes_with(task: &Pieces, parents: &BTreeMap<ParentId, Parent>) -> Vec<NameHash> {
    let holders = task.holders.keys().filter(|id| !task.is_far(**id)).filter_map(|id| parents.get(id));
    holders.filter(|parent| parent.role == Role::Node).map(|parent| parent.name).collect()
}

/// A piece that no node has: one of this peer's share if there is any.
fn new_by_lot(
    state: &mut Pieces,
    seed: ParentId,
    lane: Lane,
    me: NameHash,
    others: &[NameHash],
) -> Option<u32> {
    let is_mine = |state: &Pieces, piece: u32| {
        let score = |name: NameHash| rendezvous::mix(name.raw() ^ u64::from(piece));
        state.is_new(piece)
            && match state.turn {
                Turn::Relay(number) => piece % RELAYS as u32 == number,
                _ => others.iter().all(|other| score(*other) <= score(me)),
            }
    };
    state.next_of(seed, lane, is_mine).or_else(|| state.next_of(seed, lane, Pieces::is_new))
}
