//! The kernel's limits on the background requests of one connection, which include all reads through the page cache.

/// Limits on the reads through the page cache that are pending at once, whichever file they are for.
#[derive(Debug, Clone, Copy)]
pub struct BackgroundReads {
    /// Further reads wait in the kernel.
    pub most: u16,
    /// From this number on, the kernel sends no read that only runs ahead of its reader.
    pub congested_from: u16,
}

impl Default for BackgroundReads {
    /// The kernel's own limit of 12 would let a dozen reads that wait for the network stop all others.
    fn default() -> Self {
        Self { most: 256, congested_from: 192 }
    }
}
