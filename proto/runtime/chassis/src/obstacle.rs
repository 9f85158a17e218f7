//! What keeps a daemon from starting on this machine, beside its configuration and its ports.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, FlockOperation, StatxFlags, access, flock, statfs, statx};

/// systemd keeps the state of units with `DynamicUser=` here, and sets its owner at each start.
const DYNAMIC_USER_STATE: &str = "/var/lib/private";

/// Each has an exit code of its own; the message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("{} is in use: the daemon is already running; stop it or set another path ({key})", path.display())]
    Twice { path: PathBuf, key: &'static str },
    #[error("cannot use the directory {} (configuration key {key}): {}", path.display(), advice(.source))]
    Directory { path: PathBuf, key: &'static str, source: io::Error },
    #[error(
        "{} (configuration key {key}) belongs to the user {owner}, who could redirect the daemon's \
         writes; give it to the daemon's user (chown -h), move it away, or set another path",
        path.display()
    )]
    Foreign { path: PathBuf, key: &'static str, owner: u32 },
    #[error(
        "{} holds data of version {found:?}, this program writes version {expected}; start the version that wrote it, or \
         move it away",
        path.display()
    )]
    Version { path: PathBuf, found: String, expected: u32 },
    /// A file that the configuration names does not hold what it should.
    #[error(transparent)]
    Configured(Box<dyn std::error::Error + Send + Sync>),
}

impl Obstacle {
    pub fn configured(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Configured(Box::new(error))
    }
}

/// Makes the directory where it is missing, and makes sure that files can be made in it. On a full disk they can be later:
/// whoever does not start there keeps others from what would free it.
pub fn writable_directory(path: &Path, key: &'static str) -> Result<(), Obstacle> {
    let failed = |source| Obstacle::Directory { path: path.to_owned(), key, source };
    fs::create_dir_all(path).map_err(failed)?;
    if let Some((path, owner)) = foreign(path) {
        return Err(Obstacle::Foreign { path, key, owner });
    }
    // Not refused: so Kubernetes makes an emptyDir, which nobody else can reach.
    if fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o002 != 0) {
        tracing::warn!(directory = %path.display(), "the daemon's directory is writable by all users; run chmod o-w on it");
    }
    let probe = path.join(format!(".write-test-{}", std::process::id()));
    match fs::File::create(&probe).and_then(|_| fs::remove_file(&probe)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            tracing::warn!(directory = %path.display(), "the file system of the daemon's directory is full; free some disk space");
            Ok(())
        }
        made => made.map_err(failed),
    }
}

/// Predicts the result of [`writable_directory`] without writing.
pub(crate) fn check_directory(path: &Path, key: &'static str) -> Result<(), Obstacle> {
    can_write_in(path).map_err(|source| Obstacle::Directory { path: path.to_owned(), key, source })?;
    let has_dynamic_owner = path.canonicalize().is_ok_and(|real| real.starts_with(DYNAMIC_USER_STATE));
    match foreign(path) {
        Some((path, owner)) if !has_dynamic_owner => Err(Obstacle::Foreign { path, key, owner }),
        _ => Ok(()),
    }
}

/// Checks that the directory is writable. For a missing directory, checks its nearest existing ancestor.
pub(crate) fn can_write_in(directory: &Path) -> io::Result<()> {
    let directory = Path::new(".").join(directory);
    let mut ancestors = directory.ancestors();
    let existing = ancestors.find(|path| path.symlink_metadata().is_ok()).unwrap_or(&directory);
    if !fs::metadata(existing)?.is_dir() {
        let is_itself = existing == directory;
        return Err(
            if is_itself { io::ErrorKind::AlreadyExists } else { io::ErrorKind::NotADirectory }.into()
        );
    }
    // access(2) lets root write in /proc, where no file can be created.
    if statfs(existing)?.f_type == rustix::fs::PROC_SUPER_MAGIC {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(access(existing, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// The first that is neither this user's nor root's, of a link to the directory, the directory, and what lies directly in it.
fn foreign(directory: &Path) -> Option<(PathBuf, u32)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let own = rustix::process::geteuid().as_raw();
    // Without a slash at its end, which would follow a link.
    let itself = [directory.components().collect(), directory.join(".")];
    itself.into_iter().chain(entries).find_map(|path| {
        // A FUSE mount of the last process answers nothing before this one serves it.
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
        let owner = statx(CWD, &path, flags, StatxFlags::UID).ok()?.stx_uid;
        (owner != own && owner != 0).then_some((path, owner))
    })
}

/// A directory that this process alone uses, until this is dropped.
#[derive(Debug)]
pub struct DirectoryLock(fs::File);

/// Refuses a directory that another process holds so. The file is called `lock`; what keeps it locked ends with the
/// process, however that ends.
pub fn lock(directory: &Path, key: &'static str) -> Result<DirectoryLock, Obstacle> {
    let path = directory.to_owned();
    let file = fs::File::options().create(true).truncate(false).write(true).open(directory.join("lock"));
    let file = file.map_err(|source| Obstacle::Directory { path: path.clone(), key, source })?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DirectoryLock(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Obstacle::Twice { path, key }),
        Err(error) => Err(Obstacle::Directory { path, key, source: error.into() }),
    }
}

impl DirectoryLock {
    /// False once the directory's lock file was deleted or replaced.
    pub fn is_of(&self, directory: &Path) -> bool {
        let [held, there] = [self.0.metadata(), fs::metadata(directory.join("lock"))]
            .map(|file| file.ok().map(|file| (file.dev(), file.ino())));
        held.is_some() && held == there
    }
}

impl Drop for DirectoryLock {
    /// A child that was just forked has the descriptor until its exec: closing it here is not enough (flock(2)).
    fn drop(&mut self) {
        if let Err(error) = flock(&self.0, FlockOperation::Unlock) {
            tracing::warn!(%error, "failed to release the lock on the daemon's data directory; it is released when the process exits");
        }
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => "its file system is read-only; remount it or set another path",
        io::ErrorKind::PermissionDenied => "not permitted; run as root, or give it to the daemon's user",
        io::ErrorKind::NotADirectory => "a part of the path is not a directory; set another path",
        io::ErrorKind::AlreadyExists => "there is a file of this name; move it away or set another path",
        io::ErrorKind::NotFound => "it cannot be created; create it yourself or set another path",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "its file system is full; free space",
        _ => "the operating system reported an error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_lock_is_released_while_a_forked_child_has_the_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let held = lock(directory.path(), "key").unwrap();
        let of_child = held.0.try_clone().unwrap();
        assert!(matches!(lock(directory.path(), "key"), Err(Obstacle::Twice { .. })));
        drop(held);
        lock(directory.path(), "key").unwrap();
        drop(of_child);
    }
}
