//! Disk space that is set aside for downloads in progress.
//!
//! Some downloads are checked against the free space only once, before they begin, because they cannot wait for space later. Each holds a
//! [`Reservation`], so that several at once do not all count on the same free bytes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use d7y_types::Sha256Digest;
use parking_lot::Mutex;

/// The bytes that a download has yet to write. They are released when this is dropped.
#[derive(Debug, Default)]
pub struct Reservation(Arc<AtomicU64>);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    held: Mutex<Vec<(Purpose, Weak<AtomicU64>)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Task(Sha256Digest),
    /// A copy outside the store, on the store's file system.
    Beside,
    /// A copy on the file system with this device number.
    Elsewhere(u64),
}

impl Reservation {
    /// Notes that these bytes were written, so that the file system counts them from now on. The store does this for its own tasks.
    pub fn spend(&self, bytes: u64) {
        let less = |left: u64| Some(left.saturating_sub(bytes));
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }
}

impl Reservations {
    pub fn of_task(&self, task: Sha256Digest) -> Option<Reservation> {
        let held = self.held.lock();
        let mut own = held.iter().filter(|(purpose, _)| *purpose == Purpose::Task(task));
        own.find_map(|(_, left)| left.upgrade()).map(Reservation)
    }

    pub fn add(&self, purpose: Purpose, bytes: u64) -> Reservation {
        let (mut held, left) = (self.held.lock(), Arc::new(AtomicU64::new(bytes)));
        held.retain(|(_, left)| left.strong_count() > 0);
        held.push((purpose, Arc::downgrade(&left)));
        Reservation(left)
    }

    pub fn on_own_disk(&self) -> u64 {
        self.bytes(|purpose| !matches!(purpose, Purpose::Elsewhere(_)))
    }

    pub fn bytes(&self, counts: impl Fn(Purpose) -> bool) -> u64 {
        let held = self.held.lock();
        let left = held.iter().filter(|(purpose, _)| counts(*purpose)).filter_map(|(_, left)| left.upgrade());
        left.map(|left| left.load(Ordering::Relaxed)).fold(0, u64::saturating_add)
    }
}
