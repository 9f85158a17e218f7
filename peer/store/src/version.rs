//! Tells a process that copies pieces out of an unfinished file whether they have changed since.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

/// The version of a device's valid pieces. Adding a piece keeps it. Removing or rewriting one gives it a number that no device has had.
#[derive(Debug)]
pub(crate) struct Version(AtomicU64);

/// Begins at the time in nanoseconds, so that a restarted peer repeats no number.
static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| {
    AtomicU64::new((SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64).max(1))
});

impl Default for Version {
    fn default() -> Self {
        Self(AtomicU64::new(next()))
    }
}

impl Version {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Continues the version of the same device under its earlier owner.
    pub fn inherit(&self, earlier: &Self) {
        self.0.store(earlier.get(), Ordering::SeqCst);
    }

    /// Runs work that removes or rewrites pieces. A version that was read before it or during it is not returned after it.
    pub fn change<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.store(next(), Ordering::SeqCst);
        let result = work();
        self.0.store(next(), Ordering::SeqCst);
        result
    }
}

fn next() -> u64 {
    NEXT.fetch_add(1, Ordering::Relaxed)
}
