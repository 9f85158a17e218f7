//! The store's health: the disk takes what it is given, and the directory is still this process's own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::contents::Contents;
use crate::disk::{self, Refused};
use crate::error::StoreError;
use crate::format;
use crate::room::{Shortage, lacks_inodes};
use crate::store::Store;

impl Store {
    /// Ok when layers can be made and chunks be kept: a disk may become read-only or fail, and somebody may delete the
    /// directory where it cannot be made again, or start another peer there. Says nothing about room.
    pub fn check_directories(&self) -> Result<(), StoreError> {
        let directory = &self.contents.options.directory;
        for path in ["layers", "staging"].map(|name| directory.join(name)) {
            // What is missing is made with the next layer, and not while somebody is still deleting.
            let may_write = |ancestor: &Path| access(ancestor, Access::WRITE_OK | Access::EXEC_OK);
            let first = path.ancestors().map(may_write).find(|found| *found != Err(Errno::NOENT));
            if let Some(Err(refused)) = first {
                return Err(StoreError::io(path)(refused.into()));
            }
        }
        if disk::lock_path(directory).exists() {
            self.contents.claim()?;
        }
        if lacks_inodes(directory) {
            return Err(StoreError::Full(Shortage::Inodes));
        }
        self.contents.check_writes()
    }
}

impl Contents {
    /// A file system that has shut itself down after an error still passes access(2). So a refused write is reported at least once,
    /// and then until a probe reaches the disk.
    fn check_writes(&self) -> Result<(), StoreError> {
        let refused = &self.buffer.failed_write.0;
        let Some(Refused { errno, is_reported }) = refused.lock().take() else { return Ok(()) };
        // Not under the lock, because a failing disk can be slow.
        let probe = self.options.directory.join("staging").join("probe");
        let cached = File::create(&probe).and_then(|file| file.write_all_at(&[0; 4096], 0).map(|()| file));
        // A lack of space has its own alarm, and a missing directory is made with the next layer.
        let is_over = cached.map_or_else(
            |error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StorageFull),
            |file| file.sync_data().is_ok(),
        );
        let _ = fs::remove_file(&probe);
        if is_over && is_reported {
            return Ok(());
        }
        refused.lock().get_or_insert(Refused { errno, is_reported: true });
        Err(StoreError::Unwritable { path: self.options.directory.clone(), source: errno.into() })
    }

    pub(crate) fn noted<T>(&self, written: Result<T, StoreError>) -> Result<T, StoreError> {
        match &written {
            Err(StoreError::Full(shortage)) => *self.last_shortage.lock() = *shortage,
            Err(StoreError::Io { source, .. }) => self.buffer.failed_write.note(source),
            _ => {}
        }
        written
    }

    pub(crate) fn make_directories(&self) -> Result<(), StoreError> {
        self.noted(disk::make_private_directories(&self.options.directory))?;
        self.claim()
    }

    /// A deleted directory has taken its lock and its version along: another peer could have it then.
    fn claim(&self) -> Result<(), StoreError> {
        let directory = &self.options.directory;
        let mut lock = self.lock.lock();
        if !lock.is_of(directory) {
            let again = disk::lock(directory)?;
            format::raise(directory)?;
            *lock = again;
        }
        Ok(())
    }
}
