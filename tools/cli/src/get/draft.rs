//! A file that is still being written. It gets its name only when it is complete.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::{Builder, TempPath};

pub const PREFIX: &str = ".d7y-get-";
/// A file without a name can be linked only through this directory.
pub const DESCRIPTORS: &str = "/proc/self/fd";

/// Deleted when it is dropped, unless [`Self::at`] made it.
pub struct Draft {
    /// Writers share this descriptor. Closing a duplicate of it could take the error that [`flush`] must return.
    pub file: Arc<File>,
    name: Name,
}

enum Name {
    /// `O_TMPFILE`: the kernel deletes the file even if the process is killed.
    Later,
    /// For file systems without `O_TMPFILE`, such as NFS.
    Hidden(TempPath),
    Kept(PathBuf),
    Never,
}

impl Draft {
    /// A file that [`Self::rename`] can put into `directory`. The umask applies to `mode`.
    pub fn new(directory: &Path, mode: u32) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        match rustix::fs::open(directory, flags, Mode::from_raw_mode(mode)) {
            Ok(file) if Path::new(DESCRIPTORS).is_dir() => {
                Ok(Self { file: Arc::new(file.into()), name: Name::Later })
            }
            _ => Self::hidden(directory, mode),
        }
    }

    /// A private file that is only copied from.
    pub fn unnamed(directory: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(directory)?.into(), name: Name::Never })
    }

    /// A file that already has a temporary path.
    pub fn at(file: Arc<File>, path: PathBuf) -> Self {
        Self { file, name: Name::Kept(path) }
    }

    pub fn can_be_renamed(&self) -> bool {
        !matches!(self.name, Name::Never)
    }

    /// Replaces `path` in one step.
    pub fn rename(&self, path: &Path) -> io::Result<()> {
        match &self.name {
            Name::Hidden(hidden) => return std::fs::rename(hidden, path),
            Name::Kept(kept) => return std::fs::rename(kept, path),
            Name::Later | Name::Never => {}
        }
        let own = format!("{DESCRIPTORS}/{}", self.file.as_raw_fd());
        let link = |to: &Path| Ok(rustix::fs::linkat(CWD, own.as_str(), CWD, to, AtFlags::SYMLINK_FOLLOW)?);
        let linked: io::Result<()> = link(path);
        match linked {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let hidden = Builder::new().prefix(PREFIX).make_in(path.parent().unwrap_or(path), link)?;
                Ok(hidden.into_temp_path().persist(path)?)
            }
            other => other,
        }
    }

    fn hidden(directory: &Path, mode: u32) -> io::Result<Self> {
        let made =
            Builder::new().prefix(PREFIX).permissions(Permissions::from_mode(mode)).tempfile_in(directory);
        let (file, path) = made?.into_parts();
        Ok(Self { file: file.into(), name: Name::Hidden(path) })
    }
}

/// Returns the error that closing the file would return, and leaves it open.
///
/// NFS, SMB and mounted object stores accept writes, and report a full disk or quota only when a descriptor is closed. On a local disk
/// this call does nothing, whereas `fsync` would wait for the whole file.
pub fn flush(file: impl AsFd) -> io::Result<()> {
    Ok(nix::unistd::close(file.as_fd().try_clone_to_owned()?)?)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_draft_replaces_its_file_or_leaves_nothing() {
        for create in [Draft::new, Draft::hidden] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("a");
            for text in ["first", "second"] {
                let mut draft = create(directory.path(), 0o666).unwrap();
                draft.file.write_all(text.as_bytes()).unwrap();
                draft.rename(&path).unwrap();
                assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
            }
            drop(create(directory.path(), 0o666).unwrap());
            assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 1);
        }
    }
}
