//! The readers that wait for pieces.

use std::collections::HashMap;

use d7y_types::{Lane, Moment, TaskId};

/// One wait for pieces, as numbered by the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReaderId(pub u64);

#[derive(Debug, Default)]
pub(crate) struct Readers {
    by_id: HashMap<ReaderId, Wait>,
    /// By task and piece. Readers that are not in `by_id` any more may stand here until their task is pruned.
    waiting: HashMap<TaskId, HashMap<u32, Vec<ReaderId>>>,
}

#[derive(Debug)]
struct Wait {
    task: TaskId,
    missing: usize,
    since: Since,
}

/// The beginning of a wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Since {
    pub began: Moment,
    pub lane: Lane,
}

impl Since {
    /// A wait for all of a task counts from its last piece: hours of progress are not hours in vain.
    pub fn counts_from(self, last_piece: Moment) -> Moment {
        if self.lane == Lane::Demand { self.began } else { self.began.max(last_piece) }
    }
}

impl Readers {
    pub fn add(&mut self, id: ReaderId, task: TaskId, pieces: &[u32], since: Since) {
        self.by_id.insert(id, Wait { task, missing: pieces.len(), since });
        let waiting = self.waiting.entry(task).or_default();
        pieces.iter().for_each(|piece| waiting.entry(*piece).or_default().push(id));
    }

    pub fn is_waiting(&self, id: ReaderId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// The readers of a piece, the oldest first.
    pub fn of(&self, task: TaskId, piece: u32) -> &[ReaderId] {
        self.waiting.get(&task).and_then(|waiting| waiting.get(&piece)).map_or(&[], Vec::as_slice)
    }

    /// The pieces of a task that are waited for, in no order.
    pub fn pieces(&self, task: TaskId) -> impl Iterator<Item = u32> {
        self.waiting.get(&task).into_iter().flat_map(|waiting| waiting.keys().copied())
    }

    /// The moment since which the oldest reader of each task has waited.
    pub fn oldest(&self, last_piece: impl Fn(TaskId) -> Moment) -> HashMap<TaskId, Moment> {
        let mut oldest = HashMap::<TaskId, Moment>::new();
        for reader in self.by_id.values() {
            let since = reader.since.counts_from(last_piece(reader.task));
            oldest.entry(reader.task).and_modify(|known| *known = since.min(*known)).or_insert(since);
        }
        oldest
    }

    /// A piece has come; gives the readers for which it was the last.
    pub fn serve(&mut self, task: TaskId, piece: u32) -> Vec<ReaderId> {
        let mut served = self.take(task, piece);
        served.retain(|id| {
            let Some(reader) = self.by_id.get_mut(id) else { return false };
            reader.missing -= 1;
            reader.missing == 0 && self.by_id.remove(id).is_some()
        });
        served
    }

    /// Ends the waits of all readers of a piece, and gives them.
    pub fn end(&mut self, task: TaskId, piece: u32) -> Vec<ReaderId> {
        let mut ended = self.take(task, piece);
        ended.retain(|id| self.by_id.remove(id).is_some());
        ended
    }

    /// The same for all readers of a task.
    pub fn end_all(&mut self, task: TaskId) -> Vec<ReaderId> {
        let waiting = self.waiting.remove(&task).into_iter().flat_map(HashMap::into_values).flatten();
        let mut ended: Vec<_> = waiting.filter(|id| self.by_id.remove(id).is_some()).collect();
        ended.sort_unstable();
        ended
    }

    /// Forgets a reader; gives its task.
    pub fn remove(&mut self, id: ReaderId) -> Option<TaskId> {
        self.by_id.remove(&id).map(|reader| reader.task)
    }

    /// Takes out the pieces of a task for which nobody waits any more, and gives them in order.
    pub fn prune(&mut self, task: TaskId) -> Vec<u32> {
        let Some(waiting) = self.waiting.get_mut(&task) else { return Vec::new() };
        waiting.values_mut().for_each(|ids| ids.retain(|id| self.by_id.contains_key(id)));
        let mut given_up: Vec<_> =
            waiting.extract_if(|_, ids| ids.is_empty()).map(|(piece, _)| piece).collect();
        given_up.sort_unstable();
        given_up
    }

    fn take(&mut self, task: TaskId, piece: u32) -> Vec<ReaderId> {
        self.waiting.get_mut(&task).and_then(|waiting| waiting.remove(&piece)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use d7y_types::Sha256Digest;

    use super::*;

    const TASK: TaskId = Sha256Digest([7; 32]);
    const ONE: ReaderId = ReaderId(1);
    const TWO: ReaderId = ReaderId(2);

    fn at(seconds: u64) -> Moment {
        Moment::after_start(Duration::from_secs(seconds))
    }

    /// The first has waited for the whole of pieces 1 and 2 since second 1, the second has read 2 and 3 since second 5.
    fn readers() -> Readers {
        let mut readers = Readers::default();
        readers.add(ONE, TASK, &[1, 2], Since { began: at(1), lane: Lane::Preheat });
        readers.add(TWO, TASK, &[2, 3], Since { began: at(5), lane: Lane::Demand });
        readers
    }

    #[test]
    fn a_reader_is_served_by_its_last_piece_and_once() {
        let mut readers = readers();
        let served = [2, 2, 3, 1, 1].map(|piece| readers.serve(TASK, piece));
        assert_eq!(served, [vec![], vec![], vec![TWO], vec![ONE], vec![]]);
        assert!(readers.oldest(|_| at(0)).is_empty());
    }

    #[test]
    fn only_pieces_that_nobody_else_waits_for_are_given_up() {
        let mut readers = readers();
        assert_eq!([readers.remove(ONE), readers.remove(ONE)], [Some(TASK), None]);
        assert_eq!((readers.prune(TASK), readers.of(TASK, 2)), (vec![1], &[TWO][..]));
        assert_eq!((readers.end(TASK, 3), readers.serve(TASK, 2)), (vec![TWO], vec![]));
        assert_eq!(self::readers().end_all(TASK), [ONE, TWO]);
    }

    #[test]
    fn a_wait_for_all_counts_from_the_last_piece_and_a_read_from_its_beginning() {
        let oldest = |last_piece| readers().oldest(|_| at(last_piece))[&TASK];
        assert_eq!([0, 3, 9].map(oldest), [at(1), at(3), at(5)]);
    }
}
