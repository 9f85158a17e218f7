//! The threads that decode, verify and write pieces, and the budget for the bytes that wait for them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::available_parallelism;

use d7y_memory::{MemoryBudget, Reserved};
use parking_lot::Mutex;

/// The budget for each thread: two of the longest pieces of a file.
const BYTES_PER_THREAD: usize = 2 << 20;

/// A queue of work for the blocking pool. A thread takes one job after the other, because each thread that decodes has its own
/// tables, and waking one costs as much as a small chunk.
#[derive(Clone)]
pub struct Workers {
    queue: Arc<Mutex<Queue>>,
    /// The workers' own limit, and the process's.
    budgets: [MemoryBudget; 2],
}

/// Bytes that count against both budgets until this is dropped.
pub type Charge = [Reserved; 2];

type Work = Box<dyn FnOnce() + Send>;

struct Queue {
    /// For readers.
    awaited: VecDeque<Work>,
    others: VecDeque<Work>,
    threads: usize,
    most: usize,
}

impl Workers {
    pub fn new(memory: MemoryBudget) -> Self {
        // The count respects the cgroup's limit. Two more threads keep the cores busy while others wait for the disk.
        let threads = available_parallelism().map_or(1, usize::from) + 2;
        Self::of(threads, threads * BYTES_PER_THREAD, memory)
    }

    pub(super) fn of(most: usize, budget_bytes: usize, memory: MemoryBudget) -> Self {
        let (awaited, others) = Default::default();
        let queue = Arc::new(Mutex::new(Queue { awaited, others, threads: 0, most }));
        Self { queue, budgets: [MemoryBudget::reservable(budget_bytes as u64), memory] }
    }

    pub(super) fn has_room(&self) -> bool {
        self.budgets.iter().all(|budget| budget.free_bytes() > 0)
    }

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.budgets.each_ref().map(|budget| budget.reserve(bytes as u64))
    }

    /// Runs it on the blocking pool; what a reader waits for comes first.
    pub fn take(&self, is_awaited: bool, work: impl FnOnce() + Send + 'static) {
        let mut queue = self.queue.lock();
        let line = if is_awaited { &mut queue.awaited } else { &mut queue.others };
        line.push_back(Box::new(work));
        if queue.threads < queue.most {
            queue.threads += 1;
            let turns = self.clone();
            tokio::task::spawn_blocking(move || turns.work());
        }
    }

    fn work(&self) {
        while let Some(work) = self.next() {
            // The panic is logged where it happens; the others' turns come all the same.
            let _ = catch_unwind(AssertUnwindSafe(work));
        }
    }

    fn next(&self) -> Option<Work> {
        let mut queue = self.queue.lock();
        let next = queue.awaited.pop_front().or_else(|| queue.others.pop_front());
        if next.is_none() {
            queue.threads -= 1;
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn what_readers_wait_for_comes_first_and_a_panic_holds_nobody_up() {
        let (turns, (done, order), (open, gate)) =
            (Workers::of(1, 0, MemoryBudget::default()), mpsc::channel(), mpsc::channel::<()>());
        turns.take(false, move || gate.recv().unwrap());
        for (name, is_awaited) in [("a", false), ("b", true), ("panics", true), ("c", true), ("d", false)] {
            let done = done.clone();
            turns.take(is_awaited, move || {
                assert_ne!(name, "panics");
                done.send(name).unwrap();
            });
        }
        drop(done);
        open.send(()).unwrap();
        let order = tokio::task::spawn_blocking(move || order.iter().collect::<Vec<_>>()).await.unwrap();
        assert_eq!(order, ["b", "c", "a", "d"]);
    }
}
