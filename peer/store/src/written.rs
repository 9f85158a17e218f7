//! Write-back errors: chunks that the page cache has taken and the disk has not.
//!
//! A chunk is written to the page cache, its bit after it, and both go to the disk when the kernel finds the time. When the
//! disk refuses them then, the kernel tells whoever next waits for the file, once, and keeps the pages no longer: from then
//! on the disk's own bytes are read, under a bit that vouches for others.

use std::fs::File;
use std::io;

use parking_lot::Mutex;

/// Chunks that were written since the disk was last waited for.
#[derive(Debug, Default)]
pub(crate) struct Written(Mutex<Vec<u32>>);

/// Chunks of which nobody knows whether they are on the disk.
#[derive(Debug)]
pub struct Unwritten {
    pub error: io::Error,
    pub chunks: Vec<u32>,
}

impl Written {
    pub fn note(&self, number: u32) {
        self.0.lock().push(number);
    }

    pub fn note_all(&self, numbers: impl Iterator<Item = u32>) {
        self.0.lock().extend(numbers);
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Waits until all that was noted lies on the disk.
    pub fn write_out(&self, files: [&File; 2]) -> Option<Unwritten> {
        let mut chunks = std::mem::take(&mut *self.0.lock());
        if chunks.is_empty() {
            return None;
        }
        // Both: each tells its own error, and only once.
        let [device, pack] = files.map(File::sync_data);
        let error = device.and(pack).err()?;
        chunks.sort_unstable();
        chunks.dedup();
        Some(Unwritten { error, chunks })
    }
}
