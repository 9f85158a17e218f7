//! The free space of the file system that holds containerd's content store. containerd itself writes until the disk is full.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use d7y_proto::local::BlobDestination;

#[derive(Clone)]
pub struct ContentDisk {
    directory: PathBuf,
    keep_free_bytes: u64,
}

impl ContentDisk {
    pub fn new(directory: PathBuf, keep_free_bytes: u64) -> Self {
        Self { directory, keep_free_bytes }
    }

    /// Measures the file system for the peer, which decides whether a blob fits. Returns `None` if it cannot be measured.
    pub async fn measure(&self) -> Option<BlobDestination> {
        let Self { directory, keep_free_bytes } = self.clone();
        let measure = move || {
            let (device, space) = (directory.metadata().ok()?.dev(), rustix::fs::statvfs(&directory).ok()?);
            let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
            Some(BlobDestination { device, free_bytes, keep_free_bytes })
        };
        tokio::task::spawn_blocking(measure).await.ok()?
    }

    /// True when other writers have taken the space of a blob that is being written. Half of the margin is tolerated, because the peer
    /// needs a moment to evict its cache.
    pub async fn has_run_short(&self) -> bool {
        self.measure().await.is_some_and(|disk| disk.free_bytes < disk.keep_free_bytes / 2)
    }
}
