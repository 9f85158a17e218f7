//! The opens of a mounted file, and the memory that they use.
//!
//! A large file that is complete at its open is passed through. Any other is read through the mount's own page cache until its last
//! open ends, because the kernel cannot switch an open file. Its pages are then cached twice, and this module frees one copy.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_fuse::{NodeId, OpenKind, OpenReply};
use d7y_types::ByteRange;
use rustix::fs::{Advice, fadvise};
use tokio::time::timeout;

use super::{Files, Mounted};

/// Smaller files are rather read than mapped, in small steps: the kernel's cache serves that better.
const PASSED_THROUGH_BYTES: u64 = 32 << 20;
/// A file that stays open without a read for this long has been loaded, and its program keeps it mapped.
const LOADED_AFTER: Duration = Duration::from_secs(10);
/// The largest folio of the page cache. The kernel frees only folios that a range covers completely.
const FOLIO_BYTES: u64 = 2 << 20;

/// The reads since a file was opened.
#[derive(Default)]
pub struct Reads {
    last: Option<Instant>,
    /// The store's pages are freed after each read.
    frees_store: bool,
}

pub fn node_of(file: usize) -> NodeId {
    NodeId(file as u64 * 2 + 2)
}

impl Files {
    pub fn open(self: &Arc<Self>, number: usize, reply: OpenReply) {
        if !self.all[number].may_pass_through() {
            return self.open_with(number, None, reply);
        }
        let this = self.clone();
        self.runtime
            .spawn(async move { this.open_with(number, this.if_here(number).await.as_deref(), reply) });
    }

    pub fn released(&self, number: usize) {
        if self.opens.released(node_of(number)) == OpenKind::Closed {
            self.ahead.lock().closed(number);
            self.rationing.lock().closed(number);
            *self.all[number].reads.lock() = Reads::default();
            self.all[number].closed.notify_waiters();
        }
    }

    pub(super) fn note_read(self: &Arc<Self>, number: usize, range: ByteRange) {
        let now = Instant::now();
        self.all[number].reads.lock().last = Some(now);
        self.order.send_if_modified(|order| order.note_read(number));
        let next = self.ahead.lock().read(number, range.length, now);
        next.into_iter().for_each(|next| self.want_all(next));
    }

    /// Returns when no program reads the complete file through the mount's page cache any more. Until then the caller keeps `whole`
    /// open: the kernel may reclaim mapped pages at any time, and the store and the origin may no longer have this version.
    pub(super) async fn hold_while_open(&self, number: usize, whole: &Arc<File>) {
        let (file, node) = (&self.all[number], node_of(number));
        loop {
            let closed = file.closed.notified();
            if self.opens.kind(node) != OpenKind::Cached {
                break;
            }
            let last = file.reads.lock().last;
            let idle = last.map_or(Duration::ZERO, |last| last.elapsed());
            if idle >= LOADED_AFTER && file.may_pass_through() && !file.free_store_from_now() {
                let whole = whole.clone();
                let _ =
                    tokio::task::spawn_blocking(move || fadvise(&*whole, 0, None, Advice::DontNeed)).await;
            }
            let wait = LOADED_AFTER.checked_sub(idle).unwrap_or(LOADED_AFTER);
            if timeout(wait, closed).await.is_err() && file.reads.lock().last > last {
                // The peer then evicts other files first.
                self.stored(file).await;
            }
        }
        // The next open is passed through, and would have to free these pages first.
        if file.may_pass_through() && self.opens.can_pass_through(whole) {
            let _ = self.unwanted_pages.0.send(number).await;
        }
    }

    fn open_with(self: &Arc<Self>, number: usize, backing: Option<&File>, reply: OpenReply) {
        let kind = self.opens.open(node_of(number), backing, reply);
        if kind == OpenKind::Cached {
            self.all[number].opened.notify_one();
        }
        let mut ahead = self.ahead.lock();
        let next = ahead.opened(number, kind == OpenKind::PassedThrough, Instant::now());
        // The program has its answer, and may have closed the file already.
        if self.opens.kind(node_of(number)) == OpenKind::Closed {
            ahead.closed(number);
        }
        drop(ahead);
        next.into_iter().for_each(|next| self.want_all(next));
    }
}

impl Mounted {
    /// Called after a range of the complete file was copied into the mount's page cache.
    pub(super) fn copied(&self, whole: &File, range: ByteRange) {
        if self.reads.lock().frees_store {
            let start = range.offset - range.offset % FOLIO_BYTES;
            let _ = fadvise(whole, start, NonZeroU64::new(range.end() - start), Advice::DontNeed);
        }
    }

    /// Returns the earlier setting.
    fn free_store_from_now(&self) -> bool {
        std::mem::replace(&mut self.reads.lock().frees_store, true)
    }

    pub(super) fn may_pass_through(&self) -> bool {
        self.found.version.bytes >= Some(PASSED_THROUGH_BYTES)
    }
}
