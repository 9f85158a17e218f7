use std::collections::{BTreeMap, HashMap, VecDeque};

use d7y_types::TaskId;

use crate::pieces::state::Pieces;

/// A task's number within a planner: a queue of a million pieces holds this instead of a digest. Not used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TaskNumber(u32);

/// The tasks that a planner knows.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    ids: BTreeMap<TaskId, TaskNumber>,
    states: BTreeMap<TaskNumber, (TaskId, Pieces)>,
    next: u32,
}

impl Tasks {
    /// Adds a task unless it is known.
    pub fn add(&mut self, key: TaskId, make: impl FnOnce() -> Pieces) {
        self.ids.entry(key).or_insert_with(|| {
            let id = TaskNumber(self.next);
            self.next += 1;
            self.states.insert(id, (key, make()));
            id
        });
    }

    pub fn remove(&mut self, key: TaskId) {
        if let Some(id) = self.ids.remove(&key) {
            self.states.remove(&id);
        }
    }

    pub fn id(&self, key: TaskId) -> Option<TaskNumber> {
        self.ids.get(&key).copied()
    }

    pub fn get(&self, key: TaskId) -> Option<&Pieces> {
        self.states.get(&self.id(key)?).map(|(_, state)| state)
    }

    pub fn get_mut(&mut self, key: TaskId) -> Option<(TaskNumber, &mut Pieces)> {
        let id = self.id(key)?;
        self.by_id(id).map(|(_, state)| (id, state))
    }

    pub fn by_id(&mut self, id: TaskNumber) -> Option<(TaskId, &mut Pieces)> {
        self.states.get_mut(&id).map(|(key, state)| (*key, state))
    }

    /// Tasks of which something is wanted in the lower lanes, the oldest first. But a download waits for the end of no other task, and
    /// none for its end: then they take turns.
    pub fn ids_with_bulk(&mut self) -> Vec<TaskNumber> {
        let (mut turns, mut is_streamed) = (Vec::new(), false);
        for (id, (_, state)) in self.states.iter_mut().filter(|(_, (_, state))| state.has_bulk()) {
            state.advance_streams();
            is_streamed |= !state.streams.is_empty();
            turns.push((state.last_request, *id));
        }
        if is_streamed {
            turns.sort_unstable();
        }
        turns.into_iter().map(|(_, id)| id).collect()
    }

    pub fn is_streamed(&self, id: TaskNumber) -> bool {
        self.states.get(&id).is_some_and(|(_, state)| !state.streams.is_empty())
    }

    pub fn ids_with_spans(&self) -> Vec<TaskNumber> {
        self.states.iter().filter(|(_, (_, state))| state.spans.is_some()).map(|(id, _)| *id).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Pieces> {
        self.states.values().map(|(_, state)| state)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Pieces> {
        self.states.values_mut().map(|(_, state)| state)
    }
}

/// Orders the queued demands so that the tasks take turns, after this task has added some. Each task's demands keep their order.
pub(crate) fn interleave_demands(queue: &mut VecDeque<(TaskNumber, u32)>, added: TaskNumber) {
    if queue.iter().all(|(task, _)| *task == added) {
        return;
    }
    let mut counts = HashMap::<TaskNumber, u32>::new();
    let place =
        |(task, piece)| (*counts.entry(task).and_modify(|count| *count += 1).or_default(), (task, piece));
    let mut placed: Vec<_> = queue.drain(..).map(place).collect();
    placed.sort_by_key(|(round, _)| *round);
    queue.extend(placed.into_iter().map(|(_, demand)| demand));
}
