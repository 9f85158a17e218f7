//! Sends written pages to the disk.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};

use nix::libc;
use rustix::fs::{Advice, fadvise};

use crate::disk::FailedWrite;

#[derive(Debug, Clone, Default)]
pub(crate) struct DirtyRange {
    /// Weak, because an open file keeps its space after an eviction.
    pub file: Weak<File>,
    pub range: Range<u64>,
    /// The pages are freed once they are written.
    pub uncaches: bool,
}

impl DirtyRange {
    pub fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

/// Blocks until the disk has taken the ranges. `StoredTask::write_out` finds the chunks of a failed write.
pub(super) fn flush(mut ranges: Vec<DirtyRange>, failed: &FailedWrite) {
    ranges.sort_unstable_by_key(|dirty| (dirty.file.as_ptr(), dirty.range.start));
    ranges.dedup_by(|next, last| {
        let joins = last.file.ptr_eq(&next.file) && next.range.start <= last.range.end;
        last.range.end = if joins { last.range.end.max(next.range.end) } else { last.range.end };
        joins
    });
    let by_file = || ranges.chunk_by(|one, next| one.file.ptr_eq(&next.file));
    let open = || by_file().filter_map(|ranges| Some((ranges[0].file.upgrade()?, ranges)));
    for (file, ranges) in open() {
        ranges.iter().for_each(|dirty| drop(sync_range(&file, dirty, libc::SYNC_FILE_RANGE_WRITE)));
    }
    for (file, ranges) in open() {
        let Ok(file) = reopen(file) else { continue };
        for dirty in ranges {
            let _ = sync_range(&file, dirty, libc::SYNC_FILE_RANGE_WAIT_AFTER).map_err(|it| failed.note(&it));
            if dirty.uncaches {
                let _ = fadvise(&file, dirty.range.start, NonZeroU64::new(dirty.bytes()), Advice::DontNeed);
            }
        }
    }
}

/// The kernel reports a failed write once to each open file. A wait on the store's own would take the error from `StoredTask::write_out`.
fn reopen(file: Arc<File>) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Unlike `fdatasync`, this neither commits the journal nor flushes the disk's cache.
#[allow(unsafe_code, reason = "no crate wraps sync_file_range")]
fn sync_range(file: &File, dirty: &DirtyRange, flags: libc::c_uint) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and the descriptor is open while `file` is borrowed.
    let result = unsafe {
        libc::sync_file_range(file.as_raw_fd(), dirty.range.start as i64, dirty.bytes() as i64, flags)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
