use std::io;
use std::path::PathBuf;

use d7y_image::TrustError;
use rustix::io::Errno;

use crate::room::{Shortage, lacks_inodes};

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the store is full; {}", .0.remedy())]
    Full(Shortage),
    #[error("cannot use {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("writes to the disk under {path} fail (see dmesg)")]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{path} holds a store of version {found:?}, this d7y writes version {expected}; move it away")]
    Version { path: PathBuf, found: String, expected: u32 },
    #[error("another process uses the store {0}; give each peer its own store.directory")]
    Locked(PathBuf),
    #[error("the index of a cached layer or file is damaged on disk")]
    Index(#[from] TrustError),
    #[error("{path} is damaged: {problem}")]
    Damaged { path: PathBuf, problem: &'static str },
}

impl StoreError {
    /// True when a layer that does not open for this reason is lost. Of any other failure its files know nothing.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Index(_) | Self::Damaged { .. } => true,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// True when the disk does not give back what it was given.
    pub(crate) fn is_unreadable(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        matches!(Errno::from_io_error(source), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
    }

    /// True when it is this process that lacks something, so that the next layer would fare no better.
    pub(crate) fn is_shortage(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
    }

    /// A full disk and a full quota are the same to the caller: serve without keeping.
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull if lacks_inodes(&path) => Self::Full(Shortage::Inodes),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
                Self::Full(Shortage::Disk)
            }
            _ => Self::Io { path, source },
        }
    }
}
