//! The one writer of `d7y get`. Every source adds its bytes to a [`Draft`], which `Target::finish` then puts in its place.

use std::fs::{File, Permissions};
use std::io::{self, Seek, Write};
use std::mem::{replace, take};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::{Builder, TempPath};

use super::checksum::Hasher;
use super::copy::{self, STEP_BYTES};

pub const PREFIX: &str = ".d7y-get-";
/// A file without a name can be linked only through this directory.
pub const DESCRIPTORS: &str = "/proc/self/fd";
/// A shorter part is written faster than it is handed to a thread.
const THREAD_FROM_BYTES: usize = 1 << 20;

/// An output that is being written. A file is deleted when this is dropped, unless [`Self::at`] made it.
pub struct Draft {
    /// Writers share this descriptor. Closing a duplicate of it could take the error that [`flush`] must return.
    pub file: Arc<File>,
    name: Name,
    /// The offset of the next part, and the hash of all before it.
    bytes: u64,
    hasher: Hasher,
    /// The end of the pieces that were copied ahead. They are rewritten only if they differ.
    copied_to: u64,
}

enum Name {
    /// `O_TMPFILE`: the kernel deletes the file even if the process is killed.
    Later,
    /// For file systems without `O_TMPFILE`, such as NFS.
    Hidden(TempPath),
    Kept(PathBuf),
    /// A private file in this directory, which is only copied from.
    Never(PathBuf),
    /// The last part is held back, so that the reader never gets all of a file that fails its check.
    Stream {
        held: Bytes,
        has_begun: Arc<AtomicBool>,
    },
}

impl Draft {
    /// A file that [`Self::rename`] can put into `directory`. The umask applies to `mode`.
    pub fn new(directory: &Path, mode: u32) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        match rustix::fs::open(directory, flags, Mode::from_raw_mode(mode)) {
            Ok(file) if Path::new(DESCRIPTORS).is_dir() => Ok(Self::of(File::from(file), Name::Later)),
            _ => Self::hidden(directory, mode),
        }
    }

    pub fn unnamed(directory: &Path) -> Result<Self> {
        let file = tempfile::tempfile_in(directory);
        let file =
            file.with_context(|| format!("cannot create a temporary file in {}", directory.display()))?;
        Ok(Self::of(file, Name::Never(directory.to_owned())))
    }

    /// A file that already has a temporary path.
    pub fn at(file: Arc<File>, path: PathBuf) -> Self {
        Self::of(file, Name::Kept(path))
    }

    /// `has_begun` is set when the first byte leaves.
    pub fn stream(file: Arc<File>, has_begun: Arc<AtomicBool>) -> Self {
        Self::of(file, Name::Stream { held: Bytes::new(), has_begun })
    }

    pub fn is_stream(&self) -> bool {
        matches!(self.name, Name::Stream { .. })
    }

    pub fn can_be_renamed(&self) -> bool {
        !matches!(self.name, Name::Never(_) | Name::Stream { .. })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Makes the next part follow the first `bytes`, which `hasher` has seen.
    pub fn continue_at(&mut self, bytes: u64, hasher: Hasher) {
        (self.bytes, self.hasher) = (bytes, hasher);
    }

    /// Keeps the pieces that were copied ahead into a file of `total` bytes.
    pub fn keep_copied(&mut self, total: u64) -> io::Result<()> {
        self.copied_to = self.file.metadata()?.len();
        // The last piece of the peer's file has padding. After a truncation to 0, ext4 would write the whole file in `close`.
        if self.copied_to > total { self.file.set_len(total) } else { Ok(()) }
    }

    pub fn take_hash(&mut self) -> Option<[u8; 32]> {
        take(&mut self.hasher).finish()
    }

    pub async fn append(&mut self, part: Bytes) -> Result<()> {
        let (file, at, mut hasher) = (self.file.clone(), self.bytes, take(&mut self.hasher));
        self.bytes += part.len() as u64;
        let may_be_there = self.bytes <= self.copied_to;
        let mut due = None;
        if let Name::Stream { held, has_begun } = &mut self.name {
            has_begun.fetch_or(!held.is_empty(), Ordering::Relaxed);
            due = Some(replace(held, part.clone()));
        }
        let may_wait = due.is_some() || part.len() >= THREAD_FROM_BYTES;
        let mut write = move || {
            hasher.update(&part);
            match &due {
                Some(due) => (&*file).write_all(due)?,
                None if may_be_there && read(&file, at, part.len()).is_ok_and(|there| there == part) => {}
                None => file.write_all_at(&part, at)?,
            }
            Ok(take(&mut hasher))
        };
        self.hasher =
            if may_wait { copy::step(write).await } else { write() }.with_context(|| self.failure())?;
        Ok(())
    }

    /// Fills an empty draft with the first bytes of a file, or shares them where the file system can.
    pub async fn copy(&self, from: Arc<File>, mut bytes: u64) -> Result<()> {
        if !self.is_stream() && rustix::fs::ioctl_ficlone(&self.file, &from).is_ok() {
            return self.file.set_len(bytes).with_context(|| self.failure());
        }
        (&*from).rewind()?;
        while bytes > 0 {
            let (from, to, step) = (from.clone(), self.file.clone(), bytes.min(STEP_BYTES));
            copy::step(move || copy::exactly(&from, &to, step)).await.with_context(|| self.failure())?;
            bytes -= step;
        }
        Ok(())
    }

    /// Fails unless the file system has accepted all bytes.
    pub async fn flush(&mut self) -> Result<()> {
        if self.is_stream() {
            self.append(Bytes::new()).await?;
        }
        flush(&self.file).with_context(|| self.failure())
    }

    /// Replaces `path` in one step.
    pub fn rename(&self, path: &Path) -> io::Result<()> {
        match &self.name {
            Name::Hidden(hidden) => return std::fs::rename(hidden, path),
            Name::Kept(kept) => return std::fs::rename(kept, path),
            Name::Later | Name::Never(_) | Name::Stream { .. } => {}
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
        Ok(Self::of(file, Name::Hidden(path)))
    }

    fn of(file: impl Into<Arc<File>>, name: Name) -> Self {
        Self { file: file.into(), name, bytes: 0, hasher: Hasher::None, copied_to: 0 }
    }

    fn failure(&self) -> String {
        match &self.name {
            Name::Never(directory) => format!("cannot write a temporary file in {}", directory.display()),
            Name::Stream { .. } => "cannot write to the pipe or device".to_owned(),
            _ => "cannot write the file".to_owned(),
        }
    }
}

pub fn read(file: &File, at: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, at).map(|()| bytes)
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
