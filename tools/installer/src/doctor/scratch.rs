//! A temporary directory for test mounts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use d7y_fuse::mounts;

/// A directory for probes on the file system that the snapshotter uses; whatever is mounted in it goes with it.
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn near(directory: &Path) -> Result<Self> {
        let existing = directory.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
        let made = tempfile::Builder::new().prefix(".d7y-doctor-").tempdir_in(existing);
        Ok(Self(made.with_context(|| format!("cannot write in {}", existing.display()))?))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn directory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.0.path().join(name);
        fs::create_dir_all(&path)?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for mount in mounts::mount_points_below(self.0.path()).into_iter().flatten() {
            if let Err(error) = mounts::unmount_lazy(&mount.path) {
                eprintln!("d7y: failed to clean up after a mount test: {error}");
            }
        }
    }
}
