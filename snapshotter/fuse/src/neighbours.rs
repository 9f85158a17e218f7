//! Reads a file for FUSE replies, and has the disk read around the places where reads are dense.
//!
//! The kernel sends small reads for a mapped file, and the disk's own read-ahead does not help reads in no order. Each would wait for the disk.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;

use d7y_types::ByteRange;
use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use crate::cached::cached_bytes;

/// The second miss in an aligned window of this size reads all of it. A window that is touched once costs the disk nothing extra.
const WINDOW_BYTES: u64 = 2 << 20;
/// The kernel reads no more for one advice than the disk takes in one request.
const ADVICE_BYTES: u64 = 256 << 10;

/// Fills `buffer` from `offset` of the file.
pub(crate) fn read_with_neighbours(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let cached = match preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
        Ok(bytes) if bytes == buffer.len() => return Ok(()),
        Ok(bytes) => bytes,
        Err(Errno::AGAIN) => 0,
        Err(_) => return file.read_exact_at(buffer, offset),
    };
    let window = ByteRange::new(offset - offset % WINDOW_BYTES, WINDOW_BYTES);
    if cached_bytes(file, window).is_ok_and(|bytes| bytes > cached as u64) {
        for at in (window.offset..window.end()).step_by(ADVICE_BYTES as usize) {
            // The reply does not depend on it.
            let _ = fadvise(file, at, NonZeroU64::new(ADVICE_BYTES), Advice::WillNeed);
        }
    }
    file.read_exact_at(&mut buffer[cached..], offset + cached as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_partly_cached_and_uncached_ranges_are_read_exactly() {
        let (file, bytes) = (tempfile::tempfile().unwrap(), 2 * WINDOW_BYTES + 12_345);
        let content = Vec::from_iter((0..bytes).map(|at| (at % 251) as u8));
        file.write_all_at(&content, 0).unwrap();
        file.sync_all().unwrap();
        for dropped_from in [bytes, WINDOW_BYTES, 0] {
            for (offset, length) in [(0, 1), (WINDOW_BYTES - 5000, 70_000), (bytes - 10, 10)] {
                fadvise(&file, dropped_from, None, Advice::DontNeed).unwrap();
                let mut buffer = vec![0; length];
                read_with_neighbours(&file, &mut buffer, offset).unwrap();
                assert!(buffer == content[offset as usize..][..length], "{dropped_from} {offset}");
            }
            assert!(read_with_neighbours(&file, &mut [0; 11], bytes - 10).is_err());
        }
    }
}
