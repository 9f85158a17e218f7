//! The verification of a frame before anybody sees it. Runs on the blocking pool.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::available_parallelism;

use d7y_image::Chunk;
use d7y_store::{Layer, Store, StoreError};
use parking_lot::Mutex;

use super::handle::Settled;
use crate::failure::chain;

/// Frames that wait for their turn. One thread looks at one after the other: each that decodes has tables and free memory of its own,
/// and waking it costs as much as a small chunk.
#[derive(Clone)]
pub(super) struct Turns(Arc<Mutex<Queue>>);

type Work = Box<dyn FnOnce() + Send>;

struct Queue {
    /// For readers.
    awaited: VecDeque<Work>,
    others: VecDeque<Work>,
    threads: usize,
    most: usize,
}

impl Turns {
    pub fn new() -> Self {
        // Two more than there are cores: the disk holds some up.
        Self::of(available_parallelism().map_or(1, usize::from) + 2)
    }

    fn of(most: usize) -> Self {
        let (awaited, others) = Default::default();
        Self(Arc::new(Mutex::new(Queue { awaited, others, threads: 0, most })))
    }

    /// Runs it on the blocking pool; what a reader waits for comes first.
    pub fn take(&self, is_awaited: bool, work: impl FnOnce() + Send + 'static) {
        let mut queue = self.0.lock();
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
        let mut queue = self.0.lock();
        let next = queue.awaited.pop_front().or_else(|| queue.others.pop_front());
        if next.is_none() {
            queue.threads -= 1;
        }
        next
    }
}

/// Decodes, hashes and keeps a frame.
pub(super) fn settle(store: &Store, layer: &Layer, number: u32, chunk: &Chunk, frame: &[u8]) -> Settled {
    let Ok(data) = d7y_store::verified(chunk, frame) else { return Settled::Rejected };
    match store.keep(layer, number, frame, &data) {
        Ok(()) => Settled::Kept,
        Err(StoreError::Full(_)) => Settled::Uncached(data.into_owned().into()),
        Err(error) => {
            tracing::error!(error = chain(&error), "a chunk could not be written and is served uncached");
            Settled::Uncached(data.into_owned().into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn what_readers_wait_for_comes_first_and_a_panic_holds_nobody_up() {
        let (turns, (done, order), (open, gate)) = (Turns::of(1), mpsc::channel(), mpsc::channel::<()>());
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
