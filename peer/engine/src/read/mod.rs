//! Reads files and blobs for this node's programs.
//!
//! A read opens its file through the `Opener`, and takes the pieces from the `Downloader`. [`Files`] offers that
//! in the form that each endpoint needs:
//!
//! - [`whole`] waits for all of a file and checks its digest, for `d7y get`.
//! - [`Files::find`] gives a short range, for mounts.
//! - [`deliver`] streams a range, for the proxy and the gateways. `mirrored` and `blobs` stream a registry's blobs.
//!
//! Ranges come from [`reader`], which also serves the pieces of a file whose opening is still running. `pods` limits the downloads of volumes.
//! Both `whole` and `reader` ask `Access::admit_cached` before they return a byte.
//!
//! A caller reads the origin itself when the file does not fit into the store, or when the swarm fails. A caller that waits for a range
//! also does so when the swarm stalls. [`Files::is_too_large`] and `Files::stall` make these tests for all callers.

mod blobs;
mod checks;
pub mod deliver;
mod mirrored;
mod pods;
mod prefetch;
pub mod reader;
mod sent;
pub mod whole;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_origin::FileAccess;
use d7y_peer_core::Stall;
use d7y_store::Store;
use d7y_types::{ByteRange, Content, FileRef, Priority, TaskId};
use parking_lot::Mutex;

use self::checks::Checks;
use self::reader::{Far, Found, Sources};
use crate::access::Access;
use crate::config::EngineParts;
use crate::failure::{OpenFailure, no_room};
use crate::fetch::downloader::Downloader;
use crate::index::Opener;
use crate::priorities::Priorities;

pub struct Files {
    parts: EngineParts,
    store: Arc<Store>,
    access: Arc<Access>,
    opener: Arc<Opener>,
    downloader: Arc<Downloader>,
    sources: Sources,
    priorities: Priorities,
    checks: Checks,
    /// The prefetches that are running.
    prefetches: Mutex<HashSet<TaskId>>,
}

pub struct WantedRange {
    pub range: ByteRange,
    pub far: Far,
    /// The time after which the swarm counts as stalled.
    pub within: Duration,
    /// The caller writes the range to a file of its own.
    pub is_saved: bool,
    /// The range has to wait for the file's index, which exists only once the whole file has matched its digest.
    pub waits_for_digest: bool,
}

impl Files {
    pub(crate) fn new(store: &Arc<Store>, parts: &EngineParts, opener: &Arc<Opener>) -> Arc<Self> {
        let ((access, downloader), (priorities, checks, prefetches)) = (opener.owners(), Default::default());
        Arc::new(Self {
            sources: Sources::new(store, &parts.rates, opener),
            store: store.clone(),
            opener: opener.clone(),
            parts: parts.clone(),
            access,
            downloader,
            priorities,
            checks,
            prefetches,
        })
    }

    /// Waits for a short range.
    pub async fn find(
        &self,
        file: FileRef,
        access: FileAccess,
        wanted: WantedRange,
    ) -> Result<Found, OpenFailure> {
        let WantedRange { range, far, within, is_saved, waits_for_digest } = wanted;
        if is_saved {
            self.store.note_saved(file.task());
        }
        let mut is_alive = self.opener.signs_of(file.task());
        is_alive();
        let finding = async {
            self.admit(&file)?;
            if waits_for_digest {
                self.sources.index(&file.clone().into(), &access).await?;
            }
            self.sources.find(Content::File(file.clone()), access, range, far).await
        };
        let found = tokio::time::timeout(within, finding).await;
        let found = found.unwrap_or_else(|_| Ok(Found::Stalled(self.stall(&file, is_alive()))));
        if matches!(found, Err(_) | Ok(Found::Stalled(Stall::Silent))) {
            self.parts.metrics.hedged_downloads.inc();
        }
        found
    }

    /// True while this peer's disk is slower than its downloads.
    pub fn waits_for_disk(&self) -> bool {
        self.store.disk_state().is_far_behind
    }

    /// True when all of the file is on this node.
    pub fn is_here(&self, task: TaskId) -> bool {
        self.store.has_whole(task)
    }

    /// True for a file that exceeds the store's limit or its application's quota, unless the store has it already.
    pub fn is_too_large(&self, file: &FileRef) -> bool {
        file.version.bytes > Some(self.store.budget().limit_for(&file.application))
            && self.store.task(file.task()).is_none()
    }

    /// Refuses a file that is too large.
    pub fn admit(&self, file: &FileRef) -> Result<(), OpenFailure> {
        if self.is_too_large(file) { Err(no_room()) } else { Ok(()) }
    }

    pub fn priorities(&self) -> &Priorities {
        &self.priorities
    }

    /// True while a file of this priority is not begun. One that is here, or under way, is never shed.
    pub fn sheds(&self, file: &FileRef, priority: Priority) -> bool {
        priority < *self.priorities.least.borrow() && !self.opener.is_here_or_coming(file.task())
    }

    /// Classifies a swarm that has delivered nothing in time.
    fn stall(&self, file: &FileRef, is_alive: bool) -> Stall {
        match is_alive {
            _ if self.parts.rates.of_application(file.task()).is_some_and(|rate| rate.holds_back()) => {
                Stall::Limited
            }
            true if self.parts.origin.budgets().covers(file.host()) => Stall::Limited,
            true => Stall::AtWork,
            false => Stall::Silent,
        }
    }

    /// True when the store has the task's index, or an opening of it is known.
    fn is_in_use(&self, task: TaskId) -> bool {
        self.store.task(task).is_some() || self.opener.openings().running(task).is_some()
    }
}
