//! Steps that are prepared in parallel and committed in the order of their submission.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::workers::{Charge, Workers};

/// The second half of a step. It runs after all earlier steps have been committed without an error.
type Commit<T, E> = Box<dyn FnOnce() -> Result<T, E> + Send>;

/// One sequence of steps. After an error, or once this is dropped, no further commit begins.
pub struct Ordered<T, E> {
    workers: Workers,
    sequence: Arc<Sequence<T, E>>,
    results: mpsc::UnboundedReceiver<Result<T, E>>,
    submitted: u64,
    finished: u64,
}

struct Sequence<T, E> {
    state: Mutex<State<T, E>>,
    /// Bounded by [`MAX_STEPS`].
    results: mpsc::UnboundedSender<Result<T, E>>,
    /// The result of a step that panicked.
    panicked: fn() -> E,
}

struct State<T, E> {
    prepared: BTreeMap<u64, (Commit<T, E>, Charge)>,
    /// The step to commit next. It changes only after that commit, so one worker commits at a time.
    next: u64,
    is_closed: bool,
}

/// Unfinished steps of one sequence, however few bytes they hold.
const MAX_STEPS: u64 = 256;

impl<T: Send + 'static, E: Send + 'static> Ordered<T, E> {
    pub fn new(workers: &Workers, panicked: fn() -> E) -> Self {
        let (sender, results) = mpsc::unbounded_channel();
        let state = Mutex::new(State { prepared: BTreeMap::new(), next: 0, is_closed: false });
        let sequence = Arc::new(Sequence { state, results: sender, panicked });
        Self { workers: workers.clone(), sequence, results, submitted: 0, finished: 0 }
    }

    /// Whether to receive another piece now. One step is always allowed, so that no sequence waits for another one.
    pub fn has_room(&self) -> bool {
        let unfinished = self.submitted - self.finished;
        unfinished == 0 || (unfinished < MAX_STEPS && self.workers.has_room())
    }

    /// True when the results of all steps were taken.
    pub fn is_empty(&self) -> bool {
        self.submitted == self.finished
    }

    /// Runs `prepare` on a worker, and then the function that it returns. `bytes` count against the budget until then.
    pub fn submit<C>(&mut self, bytes: usize, prepare: impl FnOnce() -> C + Send + 'static)
    where
        C: FnOnce() -> Result<T, E> + Send + 'static,
    {
        let (sequence, number, charge) = (self.sequence.clone(), self.submitted, self.workers.charge(bytes));
        self.submitted += 1;
        self.workers.take(false, move || {
            let panicked = sequence.panicked;
            let commit: Commit<T, E> = match catch_unwind(AssertUnwindSafe(prepare)) {
                Ok(commit) => Box::new(commit),
                Err(_) => Box::new(move || Err(panicked())),
            };
            sequence.commit(number, commit, charge);
        });
    }

    /// The result of the oldest unfinished step, or `None` if there is none. Cancelling this loses nothing.
    pub async fn next(&mut self) -> Option<Result<T, E>> {
        if self.finished == self.submitted {
            return None;
        }
        self.results.recv().await.map(|result| self.count(result))
    }

    /// Takes the results that are there, and blocks for more until `is_enough` or all steps are finished. Returns the first error.
    pub fn block_until(&mut self, is_enough: impl Fn(&Self) -> bool) -> Result<(), E> {
        while self.finished < self.submitted {
            let result =
                if is_enough(self) { self.results.try_recv().ok() } else { self.results.blocking_recv() };
            let Some(result) = result else { break };
            self.count(result)?;
        }
        Ok(())
    }

    fn count(&mut self, result: Result<T, E>) -> Result<T, E> {
        self.finished = if result.is_ok() { self.finished + 1 } else { self.submitted };
        result
    }
}

impl<T, E> Drop for Ordered<T, E> {
    fn drop(&mut self) {
        self.sequence.state.lock().is_closed = true;
    }
}

impl<T, E> Sequence<T, E> {
    /// Adds a prepared step, and commits all steps whose turn has come.
    fn commit(&self, number: u64, commit: Commit<T, E>, charge: Charge) {
        let mut state = self.state.lock();
        state.prepared.insert(number, (commit, charge));
        while !state.is_closed {
            let next = state.next;
            let Some((commit, charge)) = state.prepared.remove(&next) else { return };
            drop(state);
            let result = catch_unwind(AssertUnwindSafe(commit)).unwrap_or_else(|_| Err((self.panicked)()));
            drop(charge);
            state = self.state.lock();
            state.next += 1;
            state.is_closed |= result.is_err();
            // The receiver is gone only if the sequence is closed.
            let _ = self.results.send(result);
        }
        state.prepared.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use d7y_memory::MemoryBudget;

    use super::*;

    fn ordered() -> Ordered<u32, &'static str> {
        Ordered::new(&Workers::of(4, 1000, MemoryBudget::default()), || "panicked")
    }

    #[tokio::test]
    async fn steps_commit_in_order_when_a_later_one_is_prepared_first() {
        let (mut ordered, (open, gate), log) = (ordered(), channel(), Arc::new(Mutex::new(Vec::new())));
        let commit = |number| {
            let log = log.clone();
            move || {
                log.lock().push(number);
                Ok(number)
            }
        };
        let (first, second) = (commit(0), commit(1));
        ordered.submit(600, move || gate.recv().map(|()| first).unwrap());
        assert!(ordered.has_room());
        ordered.submit(600, move || open.send(()).map(|()| second).unwrap());
        for expected in [Some(Ok(0)), Some(Ok(1)), None] {
            assert_eq!(ordered.next().await, expected);
        }
        assert_eq!(*log.lock(), [0, 1]);
    }

    #[tokio::test]
    async fn budget_stops_a_sequence_but_not_the_first_step_of_another() {
        let (mut full, (open, gate)) = (ordered(), channel());
        full.submit(1000, move || gate.recv().map(|()| || Ok(0)).unwrap());
        let other = Ordered::<u32, &str>::new(&full.workers, || "panicked");
        assert!(!full.has_room() && other.has_room());
        open.send(()).unwrap();
        assert_eq!(full.next().await, Some(Ok(0)));
        assert!(full.workers.has_room());
    }

    #[tokio::test]
    async fn full_memory_budget_leaves_one_step_at_a_time() {
        let (memory, (open, gate)) = (MemoryBudget::reservable(2000), channel());
        let mut ordered = Ordered::<u32, &str>::new(&Workers::of(4, 1000, memory.clone()), || "panicked");
        let others = memory.reserve(memory.free_bytes() - 1);
        ordered.submit(1, move || gate.recv().map(|()| || Ok(0)).unwrap());
        assert!(!ordered.has_room());
        drop(others);
        assert!(ordered.has_room());
        open.send(()).unwrap();
        assert_eq!(ordered.next().await, Some(Ok(0)));
    }

    #[tokio::test]
    async fn nothing_commits_after_an_error_or_a_panic() {
        for error in ["failed", "panicked"] {
            let (mut ordered, (committed, commits)) = (ordered(), channel());
            ordered.submit(1, move || {
                assert_ne!(error, "panicked");
                move || Err(error)
            });
            ordered.submit(1, move || move || committed.send(()).map(|()| 1).map_err(|_| "unheard"));
            assert_eq!((ordered.next().await, ordered.next().await), (Some(Err(error)), None));
            assert!(tokio::task::spawn_blocking(move || commits.recv()).await.unwrap().is_err());
        }
    }
}
