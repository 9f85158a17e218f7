//! The process's pool of buffers for content.
//!
//! The allocator returns large blocks to the kernel as soon as they are freed, which keeps an idle daemon small. A transfer that
//! allocated a buffer for each piece would then take a page fault for every page. A [`Buffer`] goes back to the pool when it is
//! dropped, and [`release_unused`] empties the pool after a transfer.

use std::ops::{Deref, DerefMut, RangeInclusive};

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller buffers come from the allocator's free lists without page faults.
const POOLED_FROM_BYTES: usize = 48 << 10;
/// Capacities are multiples of this, so that buffers of similar lengths replace each other.
const STEP_BYTES: usize = 64 << 10;
/// The most memory that unused buffers hold.
const MAX_FREE_BYTES: usize = 16 << 20;
/// Longer frames are rare, and one of them would displace many others.
const MAX_POOLED_BYTES: usize = 2 << 20;

static POOL: Mutex<Pool> = Mutex::new(Pool::new());

/// A buffer that may still contain bytes of an earlier use. Overwrite or truncate all of it before it is read.
#[derive(derive_more::Debug)]
#[debug("Buffer of {} bytes", self.len)]
pub struct Buffer {
    memory: Vec<u8>,
    len: usize,
}

/// Frees the pool's buffers if none was requested since the last call. Returns true if there were any, which is once after each transfer.
pub fn release_unused() -> bool {
    let unused = POOL.lock().take_if_idle();
    !unused.is_empty()
}

impl Buffer {
    /// It takes at most twice as much memory, because memory quotas count the requested length.
    pub fn new(len: usize) -> Self {
        Self::within(len, 2 * len)
    }

    /// For content that stays in memory for long, and should take no more than it needs.
    pub fn tight(len: usize) -> Self {
        Self::within(len, len.next_multiple_of(STEP_BYTES))
    }

    fn within(len: usize, most: usize) -> Self {
        if !(POOLED_FROM_BYTES..=MAX_POOLED_BYTES).contains(&len) {
            return Self { memory: vec![0; len], len };
        }
        let reused = POOL.lock().take(len..=most);
        Self { memory: reused.unwrap_or_else(|| vec![0; len.next_multiple_of(STEP_BYTES)]), len }
    }

    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// The buffer returns to the pool when the last clone of the result is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if (POOLED_FROM_BYTES..=MAX_POOLED_BYTES).contains(&self.memory.len()) {
            POOL.lock().put(&mut self.memory);
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[..self.len]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

struct Pool {
    /// The most recently used buffer is last: it is the most likely to be in a processor's cache.
    free: Vec<Vec<u8>>,
    free_bytes: usize,
    was_used: bool,
}

impl Pool {
    const fn new() -> Self {
        Self { free: Vec::new(), free_bytes: 0, was_used: false }
    }

    fn take(&mut self, lengths: RangeInclusive<usize>) -> Option<Vec<u8>> {
        self.was_used = true;
        let at = self.free.iter().rposition(|memory| lengths.contains(&memory.len()))?;
        let memory = self.free.remove(at);
        self.free_bytes -= memory.len();
        Some(memory)
    }

    /// Takes `memory`, and frees the least recently used buffers beyond the limit.
    fn put(&mut self, memory: &mut Vec<u8>) {
        self.free_bytes += memory.len();
        self.free.push(std::mem::take(memory));
        while self.free_bytes > MAX_FREE_BYTES {
            self.free_bytes -= self.free.remove(0).len();
        }
    }

    fn take_if_idle(&mut self) -> Vec<Vec<u8>> {
        if std::mem::take(&mut self.was_used) {
            return Vec::new();
        }
        self.free_bytes = 0;
        std::mem::take(&mut self.free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_reuses_only_buffers_of_a_similar_size() {
        let mut pool = Pool::new();
        pool.put(&mut vec![7; 1 << 20]);
        assert!(pool.take((1 << 20) + 1..=2 << 20).is_none() && pool.take(256 << 10..=512 << 10).is_none());
        assert_eq!(pool.take(600 << 10..=1200 << 10).map(|memory| memory[0]), Some(7));
        assert_eq!(pool.free_bytes, 0);
    }

    #[test]
    fn pool_is_bounded_and_emptied_when_idle() {
        let mut pool = Pool::new();
        (0..40).for_each(|_| pool.put(&mut vec![0; 1 << 20]));
        assert_eq!(pool.free_bytes, MAX_FREE_BYTES);
        pool.take(1 << 20..=1 << 20).unwrap();
        assert!(pool.take_if_idle().is_empty());
        assert_eq!((pool.take_if_idle().len(), pool.free_bytes), (15, 0));
    }

    #[test]
    fn buffer_has_the_requested_length() {
        for len in [0, 1, POOLED_FROM_BYTES, 100_000, 70_000, MAX_POOLED_BYTES + 1] {
            let mut buffer = Buffer::new(len);
            assert_eq!(buffer.len(), len);
            buffer.truncate(len / 2);
            assert_eq!(buffer.freeze().len(), len / 2);
        }
    }
}
