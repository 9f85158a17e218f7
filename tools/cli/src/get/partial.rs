//! The beginning of a direct download, which stays on the disk for the next command.
//!
//! Each output has a private directory beside it. A file in it is named after its content, so it never holds two versions, and its
//! length is the offset at which to resume. A lock makes other commands wait. Where locks do not reach other hosts, two commands write
//! the same bytes at the same offsets.

use std::fs::{self, DirBuilder, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use d7y_types::Sha256Digest;
use rustix::fs::{Mode, OFlags};

use super::draft::{DESCRIPTORS, Draft, PREFIX, flush};
use super::output::Target;

/// Each other command that finishes or removes the file costs one turn. After the last, this command downloads the file by itself.
const MAX_TURNS: usize = 8;

/// Stays when it is dropped, unless it is empty or the file system could not store it.
pub struct Partial {
    file: Arc<File>,
    path: PathBuf,
    _directory: Directory,
}

/// Deletes the partial files of `output` that no command is writing.
pub fn clear(output: &Path) {
    if let Some(directory) = Directory::open(directory_of(output)) {
        directory.clear_except(None);
    }
}

impl Partial {
    /// Waits while another command is writing the file, and calls `waiting` first. `None` if the file system cannot keep the file, or if
    /// there is no `waiting` to call.
    pub async fn open(output: &Path, content: Sha256Digest, waiting: Option<impl Fn()>) -> Option<Self> {
        for _ in 0..MAX_TURNS {
            let _ = DirBuilder::new().mode(0o700).create(directory_of(output));
            let Some(directory) = Directory::open(directory_of(output)) else { continue };
            let path = directory.pinned().join(format!("{}.part", content.to_hex()));
            directory.clear_except(Some(&path));
            let opened = File::options().read(true).write(true).create(true).truncate(false).open(&path);
            let Ok(mut file) = opened else { continue };
            if !lock(&file) {
                waiting.as_ref()?();
                file = tokio::task::spawn_blocking(move || file.lock().map(|()| file)).await.ok()?.ok()?;
            }
            // The last holder of the lock may have made the file its output, and removed the directory.
            if is_at(&file, &path) {
                return Some(Self { file: file.into(), path, _directory: directory });
            }
        }
        None
    }

    pub fn draft(&self) -> Draft {
        Draft::at(self.file.clone(), self.path.clone())
    }

    pub fn bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |it| it.len())
    }

    /// Makes the bytes that `draft` has written the output.
    pub async fn finish(&self, target: &Target, mut draft: Draft) -> Result<()> {
        let finished = if is_at(&self.file, &self.path) && self.bytes() == draft.bytes() {
            target.finish(draft).await
        } else {
            draft.flush().await.inspect_err(|_| self.discard())?;
            target.write(self.file.clone(), draft.bytes()).await
        };
        self.discard();
        finished
    }

    pub fn discard(&self) {
        if is_at(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // A failed write can leave a hole, which only a digest would reveal to the next command.
        if self.bytes() == 0 || flush(&self.file).is_err() {
            self.discard();
        }
    }
}

/// Removed when it is dropped, if it is empty.
struct Directory {
    opened: File,
    path: PathBuf,
}

impl Directory {
    /// Refuses a link and another user's directory, because the name is predictable in a place such as `/tmp`.
    fn open(path: PathBuf) -> Option<Self> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let this = Self { opened: rustix::fs::open(&path, flags, Mode::empty()).ok()?.into(), path };
        (this.opened.metadata().ok()?.uid() == rustix::process::geteuid().as_raw()).then_some(this)
    }

    /// A path that leads to this directory even if another one takes its name.
    fn pinned(&self) -> PathBuf {
        format!("{DESCRIPTORS}/{}", self.opened.as_raw_fd()).into()
    }

    fn clear_except(&self, kept: Option<&PathBuf>) {
        for path in fs::read_dir(self.pinned()).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if Some(&path) != kept
                && path.extension().is_some_and(|it| it == "part")
                && let Ok(file) = File::options().write(true).open(&path)
                && lock(&file)
            {
                let _ = fs::remove_file(path);
            }
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// The name is a hash, because the output's own name may already have the greatest length.
fn directory_of(output: &Path) -> PathBuf {
    let name = blake3::hash(output.file_name().unwrap_or_default().as_encoded_bytes());
    output.with_file_name(format!("{PREFIX}{}", &name.to_hex()[..16]))
}

/// False if another command has the lock. A file system without locks does not prevent a download.
fn lock(file: &File) -> bool {
    !matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock))
}

fn is_at(file: &File, path: &Path) -> bool {
    matches!((file.metadata(), fs::symlink_metadata(path)), (Ok(own), Ok(there)) if own.ino() == there.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn link_in_place_of_the_directory_is_not_followed() {
        let place = tempfile::tempdir().unwrap();
        let [output, other] = ["a", "b.part"].map(|name| place.path().join(name));
        fs::write(&other, "b").unwrap();
        std::os::unix::fs::symlink(".", directory_of(&output)).unwrap();
        assert!(Partial::open(&output, Sha256Digest([0; 32]), Some(|| {})).await.is_none() && other.exists());
    }
}
