//! The threads that decode, verify and write pieces, and the budget for the bytes that wait for them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;

use parking_lot::Mutex;

/// The budget for each thread: two of the longest pieces of a file.
const BYTES_PER_THREAD: usize = 2 << 20;

/// A queue of work for the blocking pool. A thread takes one job after the other, because each thread that decodes has its own
/// tables, and waking one costs as much as a small chunk.
#[derive(Clone)]
pub struct Workers {
    queue: Arc<Mutex<Queue>>,
    charged_bytes: Arc<AtomicUsize>,
    budget_bytes: usize,
}

/// Bytes that count against the budget until this is dropped.
pub struct Charge(Arc<AtomicUsize>, usize);

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

type Work = Box<dyn FnOnce() + Send>;

struct Queue {
    /// For readers.
    awaited: VecDeque<Work>,
    others: VecDeque<Work>,
    threads: usize,
    most: usize,
}

impl Default for Workers {
    fn default() -> Self {
        // The count respects the cgroup's limit. Two more threads keep the cores busy while others wait for the disk.
        let threads = available_parallelism().map_or(1, usize::from) + 2;
        Self::of(threads, threads * BYTES_PER_THREAD)
    }
}

impl Workers {
    pub(super) fn of(most: usize, budget_bytes: usize) -> Self {
        let (awaited, others, charged_bytes) = Default::default();
        let queue = Arc::new(Mutex::new(Queue { awaited, others, threads: 0, most }));
        Self { queue, charged_bytes, budget_bytes }
    }

    pub(super) fn has_room(&self) -> bool {
        self.charged_bytes.load(Ordering::Relaxed) < self.budget_bytes
    }

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.charged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge(self.charged_bytes.clone(), bytes)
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
            (Workers::of(1, 0), mpsc::channel(), mpsc::channel::<()>());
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
