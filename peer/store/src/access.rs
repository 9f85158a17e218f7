//! The key of a task's table, the mark of a task that anybody may have (`docs/adr/0006`), and those of the repositories that have
//! let this node read it (`docs/adr/0006`). Marks are files in the task's directory, and go with it.
//!
//! The time of a proof is a file's modification time. The proof also records a [`WallClock`], so that its age stays right when the
//! clock is set before the next reboot.

use std::fs::{self, File};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use crate::error::StoreError;
use crate::staging::REFERENCE;
use crate::store::Store;
use crate::task::{PUBLIC, StoredTask};
use crate::wall_clock::{MarkTime, WallClock};

/// The [`WallClock`] by which the time of [`REFERENCE`] was set.
const ARRIVAL_CLOCK: &str = "clock";

/// Whether a repository serves a layer to a client without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    Public,
    Private,
}

impl Store {
    /// Not synced, and of a small file in memory only: a mark that is lost costs one request.
    pub fn mark_public(&self, task: &Arc<StoredTask>) -> Result<(), StoreError> {
        if task.public.swap(true, Ordering::Relaxed) || task.is_small() {
            return Ok(());
        }
        self.mark(task, PUBLIC, "")
    }

    /// Notes that a repository has let this node read a layer just now. Not synced either.
    pub fn mark_proven(&self, task: &Arc<StoredTask>, repository: &str) -> Result<(), StoreError> {
        self.mark(task, &proof_of(repository), &WallClock::now().to_string())
    }

    /// Notes that a layer's index has come just now, which is the first proof for its own repository.
    pub fn mark_arrival(&self, task: &Arc<StoredTask>) -> Result<(), StoreError> {
        let path = task.file(REFERENCE);
        File::open(&path)
            .and_then(|file| file.set_modified(SystemTime::now()))
            .map_err(StoreError::io(path))?;
        self.mark(task, ARRIVAL_CLOCK, &WallClock::now().to_string())
    }

    /// Records a repository's answer to a request without a login. Not synced: the peer asks again for a mark that is lost.
    pub fn mark_visibility(
        &self,
        task: &Arc<StoredTask>,
        repository: &str,
        visibility: Visibility,
    ) -> Result<(), StoreError> {
        self.mark(task, &visibility_mark(repository, visibility), "")
    }

    fn mark(&self, task: &Arc<StoredTask>, name: &str, content: &str) -> Result<(), StoreError> {
        // After an eviction the directory may be that of another table.
        let _naming = self.contents.naming.lock();
        if !self.holds(task) {
            return Ok(());
        }
        let path = task.file(name);
        File::create(&path)
            .and_then(|mut mark| {
                // On a full disk the mark counts without its content.
                let _ = mark.write_all(content.as_bytes());
                mark.set_modified(SystemTime::now())
            })
            .map_err(StoreError::io(path))
    }
}

impl StoredTask {
    /// Known to all who have the task's table, and not by its [`Self::pack`].
    pub fn table_key(&self) -> [u8; 32] {
        self.table_key
    }

    pub fn is_public(&self) -> bool {
        self.public.load(Ordering::Relaxed)
    }

    /// The time of the last [`Store::mark_proven`]. Blocks on the disk, as does the next.
    pub fn proven_at(&self, repository: &str) -> Option<MarkTime> {
        let mark = proof_of(repository);
        self.modified(&mark, &mark)
    }

    /// The time at which its index came.
    pub fn came_at(&self) -> Option<MarkTime> {
        self.modified(REFERENCE, ARRIVAL_CLOCK)
    }

    /// The answer that [`Store::mark_visibility`] recorded. A layer that was public once stays public. Blocks on the disk.
    pub fn visibility(&self, repository: &str) -> Option<Visibility> {
        let is_marked =
            |visibility: &Visibility| self.file(&visibility_mark(repository, *visibility)).exists();
        [Visibility::Public, Visibility::Private].into_iter().find(is_marked)
    }

    /// The time of the file `name`, which was set by the clock that the file `clock` describes.
    fn modified(&self, name: &str, clock: &str) -> Option<MarkTime> {
        let modified = self.file(name).metadata().and_then(|file| file.modified()).ok()?;
        let then = fs::read_to_string(self.file(clock)).ok().and_then(|text| WallClock::parse(&text));
        Some(WallClock::now().translate(modified, then.as_ref()))
    }
}

fn visibility_mark(repository: &str, visibility: Visibility) -> String {
    let kind = match visibility {
        Visibility::Public => "public",
        Visibility::Private => "private",
    };
    format!("{kind}.{}", blake3::hash(repository.as_bytes()))
}

fn proof_of(repository: &str) -> String {
    format!("proof.{}", blake3::hash(repository.as_bytes()))
}
