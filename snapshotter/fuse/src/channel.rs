use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Once, OnceLock};
use std::time::Instant;

use nix::errno::Errno as Os;
use parking_lot::{Condvar, Mutex};

use crate::buffers::BufferPool;
use crate::filesystem::Errno;
use crate::ledger::{Ledger, Slot};
use crate::protocol::{self, Capabilities};

/// The sending half of a connection: everything that a reply needs, shared by the serving threads and by the replies
/// that outlive them.
pub(crate) struct Channel {
    device: OwnedFd,
    pub(crate) buffers: BufferPool,
    pub(crate) negotiated: OnceLock<Capabilities>,
    /// Where the kernel sends nothing again.
    pub(crate) ledger: OnceLock<Ledger>,
    /// Set once the server is to go: unanswered replies are then left to the successor.
    leaving: AtomicBool,
    interrupts_off: Once,
    unanswered: Mutex<usize>,
    answered: Condvar,
    pub(crate) requests: AtomicU64,
    pub(crate) reads: AtomicU64,
}

impl Channel {
    pub(crate) fn new(device: OwnedFd, buffers: usize) -> Self {
        Self {
            device,
            buffers: BufferPool::new(buffers),
            negotiated: OnceLock::new(),
            ledger: OnceLock::new(),
            leaving: AtomicBool::new(false),
            interrupts_off: Once::new(),
            unanswered: Mutex::new(0),
            answered: Condvar::new(),
            requests: AtomicU64::new(0),
            reads: AtomicU64::new(0),
        }
    }

    pub(crate) fn device(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }

    pub(crate) fn leave(&self) {
        self.leaving.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    pub(crate) fn request_taken(&self) {
        *self.unanswered.lock() += 1;
    }

    pub(crate) fn request_finished(&self) {
        let mut unanswered = self.unanswered.lock();
        *unanswered -= 1;
        if *unanswered == 0 {
            self.answered.notify_all();
        }
    }

    /// Removes a request from the ledger, if it is in one.
    pub(crate) fn strike(&self, noted: Option<Slot>) {
        if let (Some(ledger), Some(slot)) = (self.ledger.get(), noted) {
            ledger.strike(slot);
        }
    }

    pub(crate) fn unanswered(&self) -> usize {
        *self.unanswered.lock()
    }

    /// Waits until every request taken has been answered. Returns how many have not been by the deadline.
    pub(crate) fn wait_answered(&self, deadline: Instant) -> usize {
        let mut unanswered = self.unanswered.lock();
        while *unanswered > 0 {
            if self.answered.wait_until(&mut unanswered, deadline).timed_out() {
                break;
            }
        }
        *unanswered
    }

    /// Stops the kernel from sending INTERRUPT on this connection, by refusing one for a request that has no reply yet. Some kernels use
    /// freed memory if a request is interrupted, resent and then killed.
    pub(crate) fn switch_interrupts_off(&self, unique: u64) {
        const FUSE_INT_REQ_BIT: u64 = 1;
        self.interrupts_off.call_once(|| self.reply_error(unique | FUSE_INT_REQ_BIT, Errno::NO_SYSTEM_CALL));
    }

    pub(crate) fn reply(&self, unique: u64, payload: &[u8]) {
        let header = protocol::out_header(unique, 0, payload.len());
        self.send_reply(&[IoSlice::new(&header), IoSlice::new(payload)]);
    }

    pub(crate) fn reply_error(&self, unique: u64, errno: Errno) {
        let header = protocol::out_header(unique, -errno.number(), 0);
        self.send_reply(&[IoSlice::new(&header)]);
    }

    /// A reply that the kernel does not take has no one to go to: the reader was killed (ENOENT), the request was
    /// resent and is answered under its new number (ENOENT), or the mount is gone (ENODEV). The kernel itself ends a
    /// request whose reply it took but could not use.
    fn send_reply(&self, parts: &[IoSlice<'_>]) {
        match nix::sys::uio::writev(&self.device, parts) {
            Ok(_) => {}
            Err(Os::ENOENT | Os::ENODEV | Os::ECONNABORTED) => {
                tracing::debug!("dropped a FUSE reply because its request no longer exists")
            }
            Err(errno) => tracing::error!(%errno, "the kernel refused a FUSE reply"),
        }
    }

    pub(crate) fn notify(&self, code: i32, payload: &[u8]) -> io::Result<()> {
        let header = protocol::out_header(0, code, payload.len());
        nix::sys::uio::writev(&self.device, &[IoSlice::new(&header), IoSlice::new(payload)])?;
        Ok(())
    }
}
