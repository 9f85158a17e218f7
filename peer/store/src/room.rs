//! The store's share of its disk, and the room that is left there for others.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Free space that is left to others on the file system, so that d7y is never what fills a disk.
pub const RESERVE_BYTES: u64 = 256 << 20;
/// A new layer needs up to this many files and directories.
const LAYER_INODES: u64 = 8;
/// The file system is asked again after so much was written here, or when its answer is so old: others write too.
const LOOK_BYTES: u64 = 16 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The reason why something is not kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// `store.limit` is reached.
    Limit,
    /// The file system has too little left, whoever has filled it.
    Disk,
    /// The data would take the free space too near to the kubelet's eviction threshold.
    Floor,
    /// The file system has free bytes, but no inodes for new files.
    Inodes,
}

impl Shortage {
    /// The advice for an operator.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Limit => "raise store.limit",
            Self::Disk => "its disk is short of space (256 MiB must stay free); free some space",
            Self::Floor => "its disk is short of space; free some space, or lower store.keepFreePercent",
            Self::Inodes => "its disk has no free inodes; delete files that are not needed (see df -i)",
        }
    }
}

/// When a layer was used last: its place among the uses of all, and the time.
#[derive(Debug)]
pub(crate) struct LastUse {
    place: AtomicU64,
    at: Mutex<Instant>,
}

impl Default for LastUse {
    fn default() -> Self {
        Self { place: AtomicU64::new(0), at: Mutex::new(Instant::now()) }
    }
}

impl LastUse {
    pub fn is_now(&self, place: u64) {
        self.place.store(place, Ordering::Relaxed);
        *self.at.lock() = Instant::now();
    }

    /// It goes before all others.
    pub fn is_over(&self) {
        const LONG: Duration = Duration::from_secs(3600);
        self.place.store(0, Ordering::Relaxed);
        let mut at = self.at.lock();
        *at = at.checked_sub(LONG).unwrap_or(*at);
    }

    pub fn place(&self) -> u64 {
        self.place.load(Ordering::Relaxed)
    }

    pub fn is_within(&self, time: Duration) -> bool {
        self.ago() < time
    }

    pub fn ago(&self) -> Duration {
        self.at.lock().elapsed()
    }
}

/// The free space of a file system as it was seen last, less what was written since.
#[derive(Debug, Default)]
pub(crate) struct FreeSpace(Mutex<Option<Seen>>);

#[derive(Debug, Clone, Copy)]
struct Seen {
    at: Instant,
    space: Space,
    written_bytes: u64,
}

impl FreeSpace {
    /// True when the file system would have less than the reserve after `bytes` more. Where that cannot be known, it has room.
    /// `unwritten` gives the bytes that were accepted, and that the file system does not know of yet.
    pub fn is_short(&self, directory: &Path, bytes: u64, unwritten: impl Fn() -> u64) -> bool {
        let mut seen = self.0.lock();
        let is_stale = |seen: &Seen| seen.written_bytes >= LOOK_BYTES || seen.at.elapsed() >= LOOK_EVERY;
        if seen.as_ref().is_none_or(is_stale) {
            *seen = Space::of(directory).map(|mut space| {
                space.free_bytes = space.free_bytes.saturating_sub(unwritten());
                Seen { at: Instant::now(), space, written_bytes: 0 }
            });
        }
        let Some(seen) = seen.as_mut() else { return false };
        let short = seen.space.free_bytes < RESERVE_BYTES + seen.written_bytes + bytes;
        if !short {
            seen.written_bytes += bytes;
        }
        short
    }

    /// The space as [`Self::is_short`] last found it, less the bytes written since.
    pub fn estimate(&self) -> Option<Space> {
        let Seen { space, written_bytes, .. } = (*self.0.lock())?;
        Some(Space { free_bytes: space.free_bytes.saturating_sub(written_bytes), ..space })
    }

    /// Counts what was deleted as free until the next look: some file systems free it later, and more must not be deleted
    /// for that.
    pub fn freed(&self, bytes: u64) {
        if let Some(seen) = self.0.lock().as_mut() {
            seen.at = Instant::now();
            seen.space.free_bytes += bytes;
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Space {
    pub fn of(directory: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(directory).ok()?;
        let bytes = |blocks: u64| blocks.checked_mul(stat.f_frsize);
        Some(Self { free_bytes: bytes(stat.f_bavail)?, total_bytes: bytes(stat.f_blocks)? })
    }

    pub fn percent(self, percent: u64) -> u64 {
        self.total_bytes / 100 * percent
    }
}

/// The size of the file system that holds a directory, or will.
pub fn file_system_bytes(directory: &Path) -> Option<u64> {
    Some(Space::of(directory.ancestors().find(|ancestor| ancestor.exists())?)?.total_bytes)
}

/// The bytes that can still be written to the file system of a path.
pub fn free_bytes(path: &Path) -> Option<u64> {
    Some(Space::of(path)?.free_bytes)
}

/// True if the file system of a path has space, but too few inodes for a layer. XFS also runs out of inodes when it is full.
pub(crate) fn lacks_inodes(path: &Path) -> bool {
    path.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok()).is_some_and(|stat| {
        stat.f_files > 0 && stat.f_favail < LAYER_INODES && stat.f_bavail * stat.f_frsize >= RESERVE_BYTES
    })
}

/// The bytes that one layer, staging area or scratch file keeps, as a part of a running total.
#[derive(Debug, Default)]
pub(crate) struct Kept(Mutex<Counted>);

#[derive(Debug, Default)]
struct Counted {
    bytes: u64,
    total: Option<Arc<AtomicU64>>,
}

impl Kept {
    pub fn within(total: &Arc<AtomicU64>) -> Self {
        Self(Mutex::new(Counted { bytes: 0, total: Some(total.clone()) }))
    }

    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    pub fn add(&self, bytes: u64) {
        let mut counted = self.0.lock();
        counted.bytes += bytes;
        if let Some(total) = &counted.total {
            total.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub fn subtract(&self, bytes: u64) {
        let mut counted = self.0.lock();
        counted.bytes -= bytes;
        if let Some(total) = &counted.total {
            total.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Counts towards this total, and no longer towards another one.
    pub fn join(&self, total: &Arc<AtomicU64>) {
        let mut counted = self.0.lock();
        // First: counted twice, if only for a moment, it could cost another layer its place.
        if let Some(before) = counted.total.replace(total.clone()) {
            before.fetch_sub(counted.bytes, Ordering::Relaxed);
        }
        total.fetch_add(counted.bytes, Ordering::Relaxed);
    }

    /// Leaves the total.
    pub fn leave(&self) {
        let mut counted = self.0.lock();
        if let Some(total) = counted.total.take() {
            total.fetch_sub(counted.bytes, Ordering::Relaxed);
        }
    }
}
