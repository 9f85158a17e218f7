//! Lets a layer's build reserve more as it grows. The largest build never waits, so one always proceeds, and only that one exceeds
//! the budget. Any other takes at most half of the room that the rest leave, so small layers still fit beside large ones that wait.

use std::io::{self, ErrorKind};
use std::sync::{Arc, PoisonError, Weak, atomic::Ordering::Relaxed};
use std::time::Duration;

use crate::Reserved;

/// A waiting build looks this often, because the budget's size and its own cancellation change without a notification.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Five minutes. A waiting build holds a download, which the largest may in turn be waiting for at another peer.
const MOST_CHECKS: u32 = 6000;

impl Reserved {
    /// Blocks while other builds have the memory. Dropping all other clones of the `Arc` cancels the wait.
    /// Fails with [`ErrorKind::OutOfMemory`] if the build would not fit even alone.
    pub fn grow(self: &Arc<Self>, more: u64) -> io::Result<()> {
        let (account, most) = (&*self.budget.0, self.budget.0.most_build_bytes.load(Relaxed));
        if self.grown_bytes.load(Relaxed) + more > most {
            let why = format!("indexing it needs over {} MiB; raise the peer's memory limit", most >> 20);
            return Err(io::Error::new(ErrorKind::OutOfMemory, why));
        }
        for _ in (0..MOST_CHECKS).take_while(|check| *check == 0 || Arc::strong_count(self) > 1) {
            let mut builds = account.builds.lock().unwrap_or_else(PoisonError::into_inner);
            let sizes = builds.iter().filter_map(Weak::upgrade).map(|it| it.grown_bytes.load(Relaxed));
            let (sum, largest) = sizes.fold((0, 0), |(sum, largest), it| (sum + it, it.max(largest)));
            let own = self.grown_bytes.load(Relaxed);
            if own == largest || sum - largest + own + 2 * more <= self.budget.reservable_bytes() {
                if self.grown_bytes.fetch_add(more, Relaxed) == 0 {
                    builds.retain(|build| build.strong_count() > 0);
                    builds.push(Arc::downgrade(self));
                }
                account.reserved_bytes.fetch_add(more, Relaxed);
                return Ok(());
            }
            drop(builds);
            std::thread::sleep(CHECK_EVERY);
        }
        Err(io::Error::other("stopped waiting for the memory that other layers hold"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryBudget;
    use crate::system::Memory;

    /// It has room for 15 MiB, and one build may take 80.
    fn budget_of_120_mib() -> MemoryBudget {
        let budget = MemoryBudget::default();
        budget.resize(&[Memory { total_bytes: 120 << 20, spare_bytes: 100 << 20 }], 0);
        budget
    }

    #[test]
    fn large_builds_wait_and_small_ones_pass_them() {
        let budget = budget_of_120_mib();
        // Without a second clone, a build gives up after one wait.
        let [first, second, small] = [(); 3].map(|()| Arc::new(budget.reserve(0)));
        let grow = |build: &Arc<Reserved>, mib: u64| build.grow(mib << 20).map_err(|error| error.kind());
        assert_eq!(grow(&first, 60), Ok(()));
        assert_eq!(grow(&second, 7), Ok(()));
        assert_eq!(grow(&second, 1), Err(ErrorKind::Other));
        assert_eq!(grow(&small, 4), Ok(()));
        assert_eq!(grow(&first, 20), Ok(()));
        assert_eq!(grow(&first, 1), Err(ErrorKind::OutOfMemory));
        assert_eq!(budget.free_bytes(), 0);
        drop(first);
        assert_eq!(grow(&second, 60), Ok(()));
        drop((second, small));
        assert_eq!(budget.free_bytes(), 15 << 20);
    }

    #[test]
    fn all_builds_end_and_only_one_exceeds_the_budget() {
        let budget = budget_of_120_mib();
        std::thread::scope(|scope| {
            for steps in (100..800).step_by(100) {
                let read = Arc::new(budget.reserve(0));
                scope.spawn(move || {
                    let build = read.clone();
                    for _ in 0..steps {
                        build.grow(100 << 10).unwrap();
                        let builds = read.budget.0.builds.lock().unwrap();
                        let sizes =
                            builds.iter().filter_map(Weak::upgrade).map(|it| it.grown_bytes.load(Relaxed));
                        assert!(sizes.filter(|bytes| *bytes > 15 << 20).count() <= 1);
                    }
                });
            }
        });
        assert_eq!(budget.free_bytes(), 15 << 20);
    }
}
