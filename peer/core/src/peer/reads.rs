//! Tasks whose tables are here: the pieces that are wanted, their readers, and the pieces that come.

use std::collections::BTreeSet;

use d7y_types::{Lane, OpenFailure, Span, TaskId};

use super::{Core, SpanTable, Task};
use crate::bits::Bits;
use crate::peer::action::Action;
use crate::peer::event::{Arrival, Layout};
use crate::peer::readers::{ReaderId, Since};
use crate::plan::ParentId;
use crate::planner::supplied::SpanRead;

impl Core {
    pub(super) fn stored(&mut self, id: TaskId, frame_bytes: Vec<u32>, present: &Bits, layout: Layout) {
        let task = Task { len: frame_bytes.len() as u32, layout, last_piece: self.now, ..Task::default() };
        self.tasks.entry(id).or_insert(task);
        self.planner.add_task(id, frame_bytes, present);
    }

    pub(super) fn spans_known(&mut self, id: TaskId, places: Vec<Span>, prefetch: Option<Vec<u32>>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let before = std::mem::replace(&mut task.spans, SpanTable::Here);
        self.planner.add_spans(id, places, self.policy, self.now);
        if let Some(prefetch) = prefetch {
            self.planner.want_trace(id, &prefetch, self.now);
        }
        if before == SpanTable::Awaited {
            self.planner.read_alone(id, self.now);
        }
        self.is_to_rewire = true;
    }

    /// Readers ask again, for the task that is here then.
    pub(super) fn let_go(&mut self, id: TaskId) {
        if self.tasks.remove(&id).is_none() {
            return;
        }
        self.planner.remove_task(id);
        self.cases.remove(id);
        self.runs.remove(&id);
        self.actions.extend(self.readers.end_all(id).into_iter().map(Action::Dismiss));
        self.actions.push(Action::LetGo(id));
        self.forget_unless_needed(id);
    }

    /// Ends the download of a task's missing pieces, unless it is owed, read, or being read from its origin again. The next request resumes it.
    pub(super) fn stop(&mut self, id: TaskId) {
        let is_incomplete = self.tasks.get(&id).is_some_and(|task| task.incomplete.is_some());
        let is_read = self.readers.pieces(id).next().is_some();
        if !(is_incomplete || is_read || self.runs.contains_key(&id)) {
            self.let_go(id);
        }
    }

    pub(super) fn absent(&mut self, id: TaskId, pieces: &[u32]) {
        for piece in pieces {
            if self.planner.is_present(id, *piece) {
                self.planner.dropped(id, *piece, self.now);
            }
        }
    }

    /// Each want brings the task's parents with it, in one step: no reader depends on what another caller has begun.
    pub(super) fn want(&mut self, id: TaskId, lane: Lane, pieces: Vec<u32>) {
        self.seek(id);
        self.planner.want(id, pieces, lane, self.now);
    }

    pub(super) fn read(&mut self, id: TaskId, reader: ReaderId, lane: Lane, pieces: Vec<u32>) {
        if pieces.is_empty() {
            return self.actions.push(Action::Release(reader));
        }
        self.absent(id, &pieces);
        self.readers.add(reader, id, &pieces, Since { began: self.now, lane });
        self.want(id, lane, pieces);
    }

    /// Nothing is owed to them any more. Pieces that are under way still arrive.
    pub(super) fn readers_left(&mut self, readers: Vec<ReaderId>) {
        let tasks: BTreeSet<_> =
            readers.into_iter().filter_map(|reader| self.readers.remove(reader)).collect();
        tasks.into_iter().for_each(|id| self.demote_unread(id));
    }

    /// Fails the readers of pieces that no parent holds; the others go on waiting.
    pub(super) fn refuse(&mut self, id: TaskId, failure: &OpenFailure) {
        let unheld: BTreeSet<_> =
            self.readers.pieces(id).filter(|piece| self.planner.is_unheld(id, *piece)).collect();
        for piece in unheld {
            let refused = self.readers.end(id, piece).into_iter();
            self.actions.extend(refused.map(|reader| Action::Refuse(reader, failure.clone())));
            self.planner.demote(id, piece);
        }
        self.demote_unread(id);
    }

    pub(super) fn arrived(&mut self, id: TaskId, piece: u32, from: Option<ParentId>, arrival: Arrival) {
        let now = self.now;
        match arrival {
            Arrival::Rejected => return from.into_iter().for_each(|link| self.lied(link, id, piece)),
            Arrival::Kept | Arrival::Frame => {
                self.planner.arrived(id, piece, now);
                self.tasks.entry(id).and_modify(|task| task.last_piece = now);
            }
            Arrival::Uncached => {
                self.lacks_room(id);
                self.planner.lacks_room(id, now);
                self.planner.dropped(id, piece, now);
            }
        }
        from.into_iter().for_each(|link| self.kept_its_word(link));
        match arrival {
            Arrival::Frame => {
                self.actions.extend(self.readers.end(id, piece).into_iter().map(Action::Dismiss))
            }
            _ => self.actions.extend(self.readers.serve(id, piece).into_iter().map(Action::Release)),
        }
        // Others hear at once that it is whole.
        if self.planner.is_complete(id) {
            self.stock_at = now;
        }
    }

    pub(super) fn read_alone(&mut self, id: TaskId) {
        if let Some(task) = self.tasks.get_mut(&id).filter(|task| task.spans == SpanTable::Absent) {
            task.spans = SpanTable::Awaited;
        }
        self.planner.read_alone(id, self.now);
    }

    pub(super) fn span_read(&mut self, read: &SpanRead, failed: &[u32], outcome: Result<(), OpenFailure>) {
        let id = read.task;
        self.planner.span_read(read, failed, self.now);
        // Other peers say so again for as long as they wait.
        for piece in failed.iter().filter(|_| read.lane < Lane::Preheat) {
            if self.readers.of(id, *piece).is_empty() {
                self.planner.demote(id, *piece);
            }
        }
        self.spans_read(id, outcome);
    }

    fn demote_unread(&mut self, id: TaskId) {
        self.readers.prune(id).into_iter().for_each(|piece| self.planner.demote(id, piece));
    }
}
