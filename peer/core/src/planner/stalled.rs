//! Stalled parents: a piece that a reader waits for is requested from another holder when the first one delivers nothing.

use std::collections::BTreeSet;

use d7y_types::{Lane, Moment};

use super::{InFlight, ParentId, Planner};
use crate::pieces::hedged::Unwanted;
use crate::pieces::parent::Parent;
use crate::pieces::tasks::TaskNumber;
use crate::policy::{GIVEN_UP, HANGS_IF_LATE, OVERDUE, STALL_LOOKS};

impl Planner {
    /// Pieces that have come, and that these parents were asked for as well. The one that sent a piece is among them.
    pub fn take_unwanted(&mut self) -> Unwanted {
        self.hedged.take_unwanted()
    }

    /// Has a piece asked of somebody else, while its parent may still send it.
    pub(super) fn ask_another(&mut self, id: TaskNumber, piece: u32) {
        if let Some(flight) = self.in_flight.get(&(id, piece)) {
            self.hedged.note(id, piece, flight.parent);
        }
        self.put_back(id, piece);
    }

    /// The number of pieces that were requested twice since the last call.
    pub fn take_hedged(&mut self) -> u64 {
        std::mem::take(&mut self.hedge.pieces)
    }

    /// Asks others for what readers wait for at parents that stall. What the first one sends after all is not lost.
    pub(super) fn leave_stalled(&mut self, now: Moment) {
        let is_soon = self.hedge.looked.is_some_and(|looked| now.since(looked) < STALL_LOOKS);
        if is_soon || !self.parents.values().any(|parent| parent.stalls(now)) {
            return;
        }
        self.hedge.looked = Some(now);
        let waits = |flight: &InFlight| {
            let parent = self.parents.get(&flight.parent);
            flight.wanted == Lane::Demand
                && parent
                    .is_some_and(|parent| parent.stalls(now) && now.since(flight.since) >= parent.timeout())
        };
        let hedged = self.in_flight.iter().filter(|(_, flight)| waits(flight));
        let mut hedged: Vec<_> = hedged.map(|(key, flight)| (*key, flight.parent)).collect();
        hedged.sort_unstable();
        hedged.retain(|((task, piece), from)| self.may_ask_another(*task, *piece, *from, now));
        // Backwards, so that the first is the first again.
        for ((task, piece), from) in hedged.into_iter().rev() {
            self.parents.entry(from).and_modify(|parent| parent.is_left_by_readers(now));
            self.ask_another(task, piece);
        }
    }

    /// True when another parent that does not stall holds the piece, and the budget for double requests allows it; spends that budget.
    fn may_ask_another(&mut self, task: TaskNumber, piece: u32, from: ParentId, now: Moment) -> bool {
        let Some((_, state)) = self.tasks.by_id(task) else { return false };
        let serves = |parent: &Parent| !parent.stalls(now) && !parent.has_stalled(now);
        let mut others = state.holders.iter().filter(|(id, bits)| **id != from && bits.get(piece));
        let is_given_up = self.parents.get(&from).is_some_and(|parent| parent.stalls_for(GIVEN_UP, now));
        others.any(|(id, _)| self.parents.get(id).is_some_and(serves))
            && self.hedge.spend(if is_given_up { 0 } else { state.weight(piece) })
    }

    /// A piece has not come in time. A parent that has been silent since it was first late hangs, by whatever limit it is late.
    pub(super) fn note_late(&mut self, id: ParentId, now: Moment) {
        let Some(parent) = self.parents.get_mut(&id) else { return };
        parent.is_late(now);
        if parent.hangs(now) {
            self.hanging.insert(id);
        }
    }

    /// Parents that let pieces become overdue are thought slower from now on, so that others are asked.
    pub(super) fn requeue_overdue(&mut self, now: Moment) {
        let mut overdue = Vec::new();
        while let Some((key, since)) = self.asked.front() {
            let flight = self.in_flight.get(key).filter(|flight| flight.since == *since);
            if flight.is_some() && now.since(*since) < OVERDUE {
                break;
            }
            overdue.extend(flight.map(|flight| (*key, flight.parent)));
            self.asked.pop_front();
        }
        let late: BTreeSet<ParentId> = overdue.iter().map(|(_, parent)| *parent).collect();
        for parent in late {
            self.note_late(parent, now);
            self.unanswered.get_or_insert_with(|| (BTreeSet::new(), now)).0.insert(parent);
        }
        // It is this peer that nobody hears. To try all who have the same one after the other would take minutes.
        let is_deaf =
            |(parents, since): &(BTreeSet<_>, _)| parents.len() > 1 && now.since(*since) >= HANGS_IF_LATE;
        if self.unanswered.as_ref().is_some_and(is_deaf) {
            let holders = overdue
                .iter()
                .filter_map(|((id, piece), _)| Some(self.tasks.by_id(*id)?.1.holders_of(*piece)));
            self.hanging.extend(holders.flatten());
        }
        // Backwards, so that the first is the first again.
        overdue.into_iter().rev().for_each(|((id, piece), _)| self.ask_another(id, piece));
    }
}
