//! The store's directory: who has it, and what its file system can.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use d7y_chassis::obstacle::{self, DirectoryLock, Obstacle};
use parking_lot::Mutex;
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

/// One process per store.
pub(crate) fn lock(directory: &Path) -> Result<DirectoryLock, StoreError> {
    obstacle::lock(directory, "store.directory").map_err(|obstacle| match obstacle {
        Obstacle::Directory { source, .. } => StoreError::io(lock_path(directory))(source),
        _ => StoreError::Locked(directory.to_owned()),
    })
}

pub(crate) fn lock_path(directory: &Path) -> PathBuf {
    directory.join("lock")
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

/// The id of this boot of the machine.
pub(crate) static BOOT: LazyLock<String> = LazyLock::new(|| {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.map_or_else(|_| "unknown".into(), |id| id.trim().to_owned())
});
