//! Starts the writeback of a large layer before the kernel would.
//!
//! Otherwise gigabytes of dirty pages reach the disk at once, and every other request to that disk waits for them. So does the end of any
//! container, because unmounting an overlay syncs the whole file system. The disk is idle while a layer is inflated, so it does this work
//! then. During a fast download the processors are the limit, so the writeback waits for a pause.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use nix::libc;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};

const STEP_BYTES: u64 = 32 << 20;
/// A download pauses when a step takes longer than this, which is below 1 Gbit/s.
const PAUSE: Duration = Duration::from_millis(300);

/// The writeback of one file. A short-lived thread starts it, because that blocks while a slow disk's queue is full.
#[derive(Debug, Default)]
pub(crate) struct WriteBehind {
    pause: Duration,
    uncaches: AtomicBool,
    written_bytes: AtomicU64,
    thread: Mutex<Option<SyncSender<()>>>,
}

impl WriteBehind {
    /// Unlike the default, this starts no writeback while the steps follow each other quickly.
    pub fn in_pauses() -> Self {
        Self { pause: PAUSE, ..Self::default() }
    }

    /// From now on each step also frees the pages that have reached the disk.
    pub fn uncache(&self) {
        self.uncaches.store(true, Ordering::Relaxed);
    }

    pub fn uncaches(&self) -> bool {
        self.uncaches.load(Ordering::Relaxed)
    }

    /// Notes a write to `file`. Never waits for the disk.
    pub fn wrote(&self, file: &Arc<File>, bytes: u64) {
        let before = self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before / STEP_BYTES == (before + bytes) / STEP_BYTES {
            return;
        }
        let mut thread = self.thread.lock();
        // A step that is still queued covers these pages too.
        if thread.as_ref().is_none_or(|steps| steps.try_send(()) == Err(TrySendError::Disconnected(()))) {
            let ((send, steps), file, pause) = (sync_channel(1), file.clone(), self.pause);
            // Errors need no handling: the kernel writes the pages later in any case, and `Layer::write_out` reports a failed write.
            let uncaches = self.uncaches();
            let start = move || match uncaches {
                true => drop(fadvise(&*file, 0, None, Advice::DontNeed)),
                false => drop(start_writeback(&file)),
            };
            let work = move || start_after_steps(&steps, pause, start);
            let _ = std::thread::Builder::new().name("write-behind".into()).spawn(work);
            *thread = Some(send);
        }
    }
}

/// Calls `start` when no step has come for `pause`, and ends unless one has come meanwhile.
fn start_after_steps(steps: &Receiver<()>, pause: Duration, mut start: impl FnMut()) {
    loop {
        while steps.recv_timeout(pause).is_ok() {}
        start();
        if steps.try_recv().is_err() {
            return;
        }
    }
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
        let behind = WriteBehind { thread: Some(send).into(), ..WriteBehind::default() };
        let file = Arc::new(tempfile::tempfile()?);
        behind.wrote(&file, STEP_BYTES - 1);
        assert_eq!(requests.try_iter().count(), 0);
        (0..3).for_each(|_| behind.wrote(&file, STEP_BYTES));
        assert_eq!(requests.try_iter().count(), 1);
        (&*file).write_all(b"dirty")?;
        start_writeback(&file)
    }

    #[test]
    fn steps_in_a_row_share_one_writeback_and_a_step_during_it_gets_another() {
        let (send, steps) = sync_channel(3);
        (0..3).for_each(|_| send.send(()).unwrap());
        let mut starts = 0;
        start_after_steps(&steps, Duration::ZERO, || {
            starts += 1;
            if starts == 1 {
                send.send(()).unwrap();
            }
        });
        assert_eq!(starts, 2);
    }
}
