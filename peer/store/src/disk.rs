//! The store's directory: who has it, and what its file system can.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::error::StoreError;

/// Remains of it go at the next start.
pub(crate) fn delete(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path) {
        tracing::warn!(path = %path.display(), %error, "failed to delete data that was removed from the store");
    }
}

/// Layers of private images, and with them what only their users may read.
pub(crate) fn make_private_directories(directory: &Path) -> Result<(), StoreError> {
    for directory in [directory.join("layers"), directory.join("staging")] {
        if !directory.exists() {
            fs::create_dir_all(&directory).map_err(StoreError::io(&directory))?;
        }
        let private = fs::Permissions::from_mode(0o700);
        fs::set_permissions(&directory, private).map_err(StoreError::io(&directory))?;
    }
    Ok(())
}

/// The last write that the disk refused, for any reason but a lack of space.
#[derive(Debug, Default)]
pub(crate) struct FailedWrite(pub Mutex<Option<Refused>>);

#[derive(Debug)]
pub(crate) struct Refused {
    pub errno: Errno,
    pub is_reported: bool,
}

impl FailedWrite {
    /// A deleted store is no fault of the disk.
    pub fn note(&self, error: &io::Error) {
        if let Some(errno) = Errno::from_io_error(error).filter(|errno| *errno != Errno::NOENT) {
            *self.0.lock() = Some(Refused { errno, is_reported: false });
        }
    }
}

/// One process per store. Unlocked by its drop: closing is not enough while a child that was just forked
/// still has the descriptor, until its exec (flock(2)).
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    pub fn take(directory: &Path) -> Result<Lock, StoreError> {
        let path = lock_path(directory);
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(StoreError::io(&path))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| StoreError::Locked(directory.to_owned()))?;
        Ok(Lock(file))
    }

    /// True when it is still the file of this name that is locked.
    pub fn is_of(&self, directory: &Path) -> bool {
        let [held, there] = [self.0.metadata(), fs::metadata(lock_path(directory))]
            .map(|file| file.ok().map(|file| (file.dev(), file.ino())));
        held.is_some() && held == there
    }
}

pub(crate) fn lock_path(directory: &Path) -> PathBuf {
    directory.join("lock")
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = flock(&self.0, FlockOperation::Unlock) {
            tracing::warn!(%error, "failed to release the lock on the peer's store directory");
        }
    }
}

/// Tried with two small files: what a file system can also depends on how it was made.
pub(crate) fn can_clone(directory: &Path) -> bool {
    let [from, to] = ["clone.from", "clone.to"].map(|name| directory.join(name));
    let cloned = fs::write(&from, [1; 4096])
        .and_then(|()| Ok((File::open(&from)?, File::create(&to)?)))
        .is_ok_and(|(from, to)| rustix::fs::ioctl_ficlone(to, from).is_ok());
    [from, to].iter().for_each(|path| drop(fs::remove_file(path)));
    cloned
}

pub(crate) fn remove_if_exists(path: impl AsRef<Path>) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(crate) fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.map_or_else(|_| "unknown".into(), |id| id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

    use super::*;

    #[test]
    fn a_dropped_store_is_unlocked_while_a_forked_child_has_the_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let lock = Lock::take(directory.path()).unwrap();
        let of_child = lock.0.try_clone().unwrap();
        assert!(matches!(Lock::take(directory.path()), Err(StoreError::Locked(_))));
        drop(lock);
        Lock::take(directory.path()).unwrap();
        drop(of_child);
    }
}
