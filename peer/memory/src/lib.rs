//! [`MemoryBudget`]: the memory that a process may use for content on its way.
//!
//! The budget is a quarter of the memory, half of what other programs leave, and at most 8 GiB. The host and each cgroup count
//! (`system`). Ranges, uploads, the pipeline and layer builders reserve from one half, and the write buffer may fill the other.
//! A seed's overflow is outside the budget, because it can be discarded at once (`docs/adr/0055`).
//!
//! Only a layer's build waits for memory, as it grows ([`Reserved::grow`]). All work may reserve what it needs to advance: one range,
//! one batch, one piece, or two builder threads. It takes more only while [`MemoryBudget::free_bytes`] allows. Reservations beyond
//! their half are taken from the write buffer.

mod growth;
mod system;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use system::Memory;

/// The write buffer frees unread pieces, which fill up to a quarter of the budget, only at the disk's rate. That is 17 s at 125 MB/s.
const MOST_BYTES: u64 = 8 << 30;
/// The room for reservations until the memory is measured, and where it cannot be.
const UNMEASURED_BYTES: u64 = 128 << 20;
const PART_OF_ALL: u64 = 4;
const PART_OF_SPARE: u64 = 2;
/// Reservations keep this part of their usual room when no memory is spare. A busy node would otherwise download over one connection.
const LEAST_PART: u64 = 16;

/// Clones share one budget.
#[derive(Debug, Clone)]
pub struct MemoryBudget(Arc<Account>);

/// Memory that is in use until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reserved {
    budget: MemoryBudget,
    bytes: u64,
    grown_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Account {
    reservable_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    most_build_bytes: AtomicU64,
    builds: Mutex<Vec<Weak<Reserved>>>,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::reservable(UNMEASURED_BYTES)
    }
}

impl MemoryBudget {
    /// A budget with this room for reservations.
    pub fn reservable(bytes: u64) -> Self {
        let (reservable_bytes, most_build_bytes) = (bytes.into(), u64::MAX.into());
        Self(Arc::new(Account { reservable_bytes, most_build_bytes, ..Account::default() }))
    }

    /// Succeeds even if the bytes are not free.
    pub fn reserve(&self, bytes: u64) -> Reserved {
        self.0.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        Reserved { budget: self.clone(), bytes, grown_bytes: 0.into() }
    }

    /// The bytes that all reservations together should stay within.
    pub fn reservable_bytes(&self) -> u64 {
        self.0.reservable_bytes.load(Ordering::Relaxed)
    }

    pub fn free_bytes(&self) -> u64 {
        self.reservable_bytes().saturating_sub(self.0.reserved_bytes.load(Ordering::Relaxed))
    }

    /// Sizes the budget by the memory as it is now, and returns the write buffer's limit and the free memory. Both are 0 if the memory is
    /// unknown. Reads files.
    pub fn measure(&self, buffered_bytes: u64) -> (u64, u64) {
        let memories = system::memories(Path::new("/"));
        (self.resize(&memories, buffered_bytes), memories.iter().map(|it| it.spare_bytes).min().unwrap_or(0))
    }

    fn resize(&self, memories: &[Memory], buffered_bytes: u64) -> u64 {
        let Some(total) = memories.iter().map(|memory| memory.total_bytes).min() else { return 0 };
        // The last third is for the budget, which is a quarter, and for the process itself.
        self.0.most_build_bytes.store(total / 3 * 2, Ordering::Relaxed);
        let (usual, reserved) =
            ((total / PART_OF_ALL).min(MOST_BYTES), self.0.reserved_bytes.load(Ordering::Relaxed));
        let spare = memories.iter().map(|memory| memory.spare_bytes + buffered_bytes + reserved);
        let bytes = spare.fold(usual, |bytes, spare| bytes.min(spare / PART_OF_SPARE));
        self.0.reservable_bytes.store(bytes.max(usual / LEAST_PART) / 2, Ordering::Relaxed);
        bytes.saturating_sub(reserved).min(bytes / 2)
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.budget.0.reserved_bytes.fetch_sub(self.bytes + *self.grown_bytes.get_mut(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_follows_the_memory_and_the_reservations() {
        // In MiB: total, spare, buffered and reserved; then the buffer's limit and the free bytes.
        for (what, [total, spare, buffered, reserved], expected) in [
            ("an idle host", [16_384, 14_000, 0, 0], [2048, 2048]),
            ("a host of 2 TiB", [2 << 20, 2_000_000, 0, 0], [4096, 4096]),
            ("a small cgroup", [128, 100, 0, 0], [16, 16]),
            ("reservations within their half", [128, 90, 0, 10], [16, 6]),
            ("reservations beyond it", [128, 76, 0, 24], [8, 0]),
            ("reservations beyond the budget", [128, 60, 0, 40], [0, 0]),
            ("pods have grown", [65_536, 4000, 0, 0], [1000, 1000]),
            ("its own use does not shrink it", [65_536, 2600, 1000, 400], [1000, 600]),
            ("nothing is spare", [65_536, 0, 0, 0], [0, 256]),
        ] {
            let budget = MemoryBudget::default();
            let held = budget.reserve(reserved << 20);
            let memory = Memory { total_bytes: total << 20, spare_bytes: spare << 20 };
            let limit = budget.resize(&[memory], buffered << 20);
            assert_eq!([limit >> 20, budget.free_bytes() >> 20], expected, "{what}");
            drop(held);
            assert_eq!(budget.free_bytes(), budget.reservable_bytes(), "{what}");
        }
    }

    #[test]
    fn unknown_memory_gives_no_write_buffer() {
        let budget = MemoryBudget::default();
        assert_eq!(budget.resize(&system::memories(Path::new("/nonexistent")), 0), 0);
        assert_eq!(budget.free_bytes(), UNMEASURED_BYTES);
    }
}
