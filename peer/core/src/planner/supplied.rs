//! Plans the reads of layers whose index says where the registry has each piece (`docs/adr/0014`).
//!
//! The supplier reads each blob once, from the moment that the layer is opened: misses first, then the trace, then the rest in order.

use std::collections::VecDeque;

use d7y_types::{Lane, Moment, Span, TaskId};

use super::{ParentId, Planner, Request};
use crate::pieces::spans::{SpanState, Supplier};
use crate::pieces::tasks::TaskNumber;
use crate::policy::{DEMAND_READS, PLAIN_READS, Policy, STORAGE_READS};

/// One request to an origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpanRead {
    pub task: TaskId,
    pub lane: Lane,
    pub span: Span,
    /// The most urgent first; the span covers them all.
    pub pieces: Vec<u32>,
    /// Set by the caller if the response came from object storage or a CDN.
    pub is_from_storage: bool,
    id: TaskNumber,
    began: Moment,
}

#[derive(Debug, PartialEq, Eq)]
pub enum SpanAction {
    /// To be ended by [`Planner::span_read`].
    Read(SpanRead),
    /// Tell a parent that these pieces are wanted.
    Tell(Request),
    /// The parent does not supply the task.
    Complain(TaskId, ParentId),
}

impl Planner {
    /// Makes a layer seekable, or replaces its `places`. There is one for each piece.
    pub fn add_spans(&mut self, task: TaskId, places: Vec<Span>, policy: Policy, now: Moment) {
        if let Some((_, state)) =
            self.tasks.get_mut(task).filter(|(_, state)| state.pieces.len() == places.len())
        {
            match &mut state.spans {
                Some(spans) => spans.set_places(places),
                none => *none = Some(Box::new(SpanState::new(places, policy, self.me.score(&task), now))),
            }
        }
    }

    pub fn set_supplier(&mut self, task: TaskId, supplier: Supplier) {
        if let Some((_, state)) = self.tasks.get_mut(task)
            && let Some(spans) = &mut state.spans
        {
            spans.set_supplier(supplier, &state.unheld);
        }
    }

    /// The disk has not taken a piece that was read.
    pub fn lacks_room(&mut self, task: TaskId, now: Moment) {
        if let Some(spans) = self.tasks.get_mut(task).and_then(|(_, state)| state.spans.as_mut()) {
            spans.lacks_room(now);
        }
    }

    /// This peer reads all that it wants of a task, until its supplier brings something.
    pub fn read_alone(&mut self, task: TaskId, now: Moment) {
        if let Some(spans) = self.tasks.get_mut(task).and_then(|(_, state)| state.spans.as_mut()) {
            spans.read_alone(now);
        }
    }

    /// Another peer wants these pieces, and takes this one for the supplier.
    pub fn want_for_another(&mut self, task: TaskId, pieces: &[u32], lane: Lane, now: Moment) {
        let Some((id, state)) = self.tasks.get_mut(task) else { return };
        if let Some(spans) = &mut state.spans {
            if lane == Lane::Background {
                spans.release_rest();
            }
            if spans.is_full(now) {
                return;
            }
        }
        let new = pieces.iter().filter(|piece| state.want(**piece, lane));
        self.queues[lane as usize].extend(new.map(|piece| (id, *piece)));
    }

    /// Wants the pieces that a layer's index names for the start. A start needs nothing else, and decoding the rest would take the
    /// processors from it. So the rest waits until a node asks for it, which it does when its start has ended.
    pub fn want_trace(&mut self, task: TaskId, pieces: &[u32], now: Moment) {
        self.want_for_another(task, pieces, Lane::Prefetch, now);
        // A node's own start holds the rest back anyway.
        if now >= self.starts_end
            && let Some(spans) = self.tasks.get_mut(task).and_then(|(_, state)| state.spans.as_mut())
        {
            spans.hold_rest(now);
        }
    }

    /// True while the pieces of a task that no parent holds are on their way from its origin.
    pub fn is_supplied(&self, task: TaskId, now: Moment) -> bool {
        self.tasks
            .get(task)
            .and_then(|state| state.spans.as_ref())
            .is_some_and(|spans| spans.is_supplied(now))
    }

    /// To be asked after [`Self::next_requests`], which finds out what no parent holds.
    pub fn next_span_actions(&mut self, now: Moment) -> Vec<SpanAction> {
        let (ids, mut actions) = (self.tasks.ids_with_spans(), Vec::new());
        for id in &ids {
            let Some((task, state)) = self.tasks.by_id(*id) else { continue };
            let Some(spans) = &mut state.spans else { continue };
            let gives_up = spans.note_waits(state.unheld.of(Lane::Demand), now);
            let untold = Lane::ALL.into_iter().zip(spans.take_untold(&state.unheld, now));
            let Supplier::Parent(parent) = spans.supplier else { continue };
            actions.extend(gives_up.then_some(SpanAction::Complain(task, parent)));
            let untold = untold.filter(|(_, pieces)| !pieces.is_empty());
            actions.extend(
                untold.map(|(lane, pieces)| SpanAction::Tell(Request { parent, task, lane, pieces })),
            );
        }
        for lane in Lane::ALL {
            // Layers take turns, because a start reads all of them at once.
            let mut turns = VecDeque::from(ids.clone());
            while let Some(id) = turns.pop_front() {
                let Some(read) = self.begin_span(id, lane, now) else { continue };
                actions.push(SpanAction::Read(read));
                turns.push_back(id);
            }
        }
        actions
    }

    fn begin_span(&mut self, id: TaskNumber, lane: Lane, now: Moment) -> Option<SpanRead> {
        let (task, state) = self.tasks.by_id(id)?;
        let spans = state.spans.as_ref().filter(|_| !state.unheld.of(lane).is_empty())?;
        let (own, is_at_storage, is_overdue) = (spans.reads, spans.is_at_storage, spans.is_overdue(now));
        let has_room = match lane {
            Lane::Demand => own[lane as usize] < DEMAND_READS,
            Lane::Background if spans.is_rest_held(now) => false,
            // A supplier that takes over must not read what the nodes already have.
            Lane::Background if state.awaits_nodes() && spans.is_fresh(now) => false,
            _ if is_overdue => true,
            _ if is_at_storage => self.reads_ahead(true) < STORAGE_READS[lane as usize],
            _ => self.reads_ahead(false) < PLAIN_READS,
        };
        let (_, state) = self.tasks.by_id(id).filter(|_| has_room)?;
        let mut spans = state.spans.take()?;
        let begun = spans.begin(lane, &state.unheld, |piece| state.is_nowhere(piece), now);
        state.spans = Some(spans);
        let (span, pieces) = begun?;
        Some(SpanRead { task, lane, span, pieces, is_from_storage: false, id, began: now })
    }

    /// The running reads that are no misses, of all layers at storage or of all others.
    fn reads_ahead(&self, is_at_storage: bool) -> usize {
        let all = self.tasks.iter().filter_map(|state| state.spans.as_ref());
        let alike = all.filter(|spans| spans.is_at_storage == is_at_storage);
        alike.flat_map(|spans| &spans.reads[Lane::Prefetch as usize..]).sum()
    }

    /// A read has ended. Those of its pieces that have not `failed` have [`arrived`](Self::arrived) before.
    pub fn span_read(&mut self, read: &SpanRead, failed: &[u32], now: Moment) {
        let Some(spans) = self.tasks.by_id(read.id).and_then(|(_, state)| state.spans.as_mut()) else {
            return;
        };
        spans.end(read.lane, &read.pieces, failed, now);
        if failed.is_empty() {
            spans.is_at_storage = read.is_from_storage;
            spans.delivered(read.span.range.length, now.since(read.began));
        }
    }
}
