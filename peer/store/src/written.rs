//! Write-back errors: chunks that the page cache has taken and the disk has not.
//!
//! A chunk is written to the page cache, its bit after it, and both go to the disk when the kernel finds the time. When the
//! disk refuses them then, the kernel tells whoever next waits for the file, once, and keeps the pages no longer: from then
//! on the disk's own bytes are read, under a bit that vouches for others.

use std::fs::File;
use std::io;

use crate::task::StoredTask;

/// Chunks of which nobody knows whether they are on the disk.
#[derive(Debug)]
pub struct Unwritten {
    pub error: io::Error,
    pub chunks: Vec<u32>,
}

impl StoredTask {
    pub(crate) fn note_written(&self, numbers: impl IntoIterator<Item = u32>) {
        self.written.lock().extend(numbers);
    }

    /// True when anything was written since [`Self::write_out`].
    pub fn has_written(&self) -> bool {
        !self.written.lock().is_empty()
    }

    /// Waits until all that was noted lies on the disk. What does not is to be looked at with [`crate::Scrub::check`].
    pub fn write_out(&self) -> Option<Unwritten> {
        let mut chunks = std::mem::take(&mut *self.written.lock());
        if chunks.is_empty() {
            return None;
        }
        // Both: each tells its own error, and only once.
        let [device, pack] = self.files().map(File::sync_data);
        let error = device.and(pack).err()?;
        self.backlog.buffer.failed_write.note(&error);
        chunks.sort_unstable();
        chunks.dedup();
        Some(Unwritten { error, chunks })
    }
}
