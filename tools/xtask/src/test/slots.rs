//! A counting semaphore for threads, which the standard library lacks.

use std::sync::{Condvar, Mutex, PoisonError};

pub struct Slots {
    free: Mutex<usize>,
    freed: Condvar,
}

/// Frees its slot when it is dropped.
pub struct Slot<'a>(&'a Slots);

impl Slots {
    pub fn new(count: usize) -> Self {
        Self { free: Mutex::new(count), freed: Condvar::new() }
    }

    /// Waits for a free slot.
    pub fn take(&self) -> Slot<'_> {
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        *self.freed.wait_while(free, |free| *free == 0).unwrap_or_else(PoisonError::into_inner) -= 1;
        Slot(self)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        *self.0.free.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;

    #[test]
    fn slots_admit_their_count_and_no_more() {
        let (slots, pair) = (Slots::new(2), Barrier::new(2));
        let (inside, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let enter = || {
            let _slot = slots.take();
            most.fetch_max(inside.fetch_add(1, SeqCst) + 1, SeqCst);
            pair.wait();
            inside.fetch_sub(1, SeqCst);
        };
        std::thread::scope(|scope| (0..64).for_each(|_| drop(scope.spawn(enter))));
        assert_eq!(most.load(SeqCst), 2);
    }
}
