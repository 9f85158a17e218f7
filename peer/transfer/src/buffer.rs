//! Room for frames. The allocator maps a buffer for a piece of a large file anew each time, and the kernel clears it page by page.
//! So a few of them are kept.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

/// More than chunks of layers and batches of them take: a peer that moves no large file keeps nothing.
const KEPT_FROM_BYTES: usize = 512 << 10;
const MOST_KEPT: usize = 8;

static KEPT: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

/// Holds what it held before: all of it is to be written, or cut off.
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    pub fn new(bytes: usize) -> Self {
        let Some(mut used) = (bytes >= KEPT_FROM_BYTES).then(|| kept().pop()).flatten() else {
            return Self(vec![0; bytes]);
        };
        used.reserve_exact(bytes.saturating_sub(used.len()));
        used.resize(bytes, 0);
        Self(used)
    }

    pub fn truncate(&mut self, bytes: usize) {
        self.0.truncate(bytes);
    }

    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if (KEPT_FROM_BYTES..=4 * KEPT_FROM_BYTES).contains(&self.0.capacity())
            && let mut kept = kept()
            && kept.len() < MOST_KEPT
        {
            kept.push(std::mem::take(&mut self.0));
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn kept() -> MutexGuard<'static, Vec<Vec<u8>>> {
    KEPT.lock().expect("no code panics with the lock held")
}
