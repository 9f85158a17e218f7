//! Starts the writeback of a large layer while it is being indexed.
//!
//! Otherwise gigabytes of dirty pages reach the disk at once, just when the container starts, and every other request to that
//! disk waits for them. The disk is idle while the layer is inflated, so it does this work then.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};

use nix::libc;

const STEP_BYTES: u64 = 32 << 20;

/// A thread of its own starts the writeback, because that blocks while a slow disk's queue is full. The thread ends with this.
#[derive(Debug, Default)]
pub(crate) struct WriteBehind {
    written_bytes: AtomicU64,
    thread: OnceLock<SyncSender<Arc<File>>>,
}

impl WriteBehind {
    /// Notes a write to `file`. Never blocks.
    pub fn wrote(&self, file: &Arc<File>, bytes: u64) {
        let before = self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before / STEP_BYTES < (before + bytes) / STEP_BYTES {
            // A request that is still queued covers these pages too.
            let _ = self.thread.get_or_init(spawn).try_send(file.clone());
        }
    }
}

/// Errors need no handling: the kernel writes the pages later in any case, and [`crate::Layer::write_out`] reports a failed write.
fn spawn() -> SyncSender<Arc<File>> {
    let (send, files) = sync_channel::<Arc<File>>(1);
    let work = move || files.iter().for_each(|file| drop(start_writeback(&file)));
    let _ = std::thread::Builder::new().name("write-behind".into()).spawn(work);
    send
}

/// Unlike `fdatasync`, this neither flushes the disk's cache nor consumes the file's writeback error.
#[allow(unsafe_code, reason = "no crate wraps sync_file_range")]
fn start_writeback(file: &File) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and the descriptor is open while `file` is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn each_step_requests_writeback_and_a_busy_disk_blocks_no_writer() -> io::Result<()> {
        let (send, requests) = sync_channel(1);
        let behind = WriteBehind { thread: send.into(), ..WriteBehind::default() };
        let file = Arc::new(tempfile::tempfile()?);
        behind.wrote(&file, STEP_BYTES - 1);
        assert_eq!(requests.try_iter().count(), 0);
        (0..3).for_each(|_| behind.wrote(&file, STEP_BYTES));
        assert_eq!(requests.try_iter().count(), 1);
        (&*file).write_all(b"dirty")?;
        start_writeback(&file)
    }
}
