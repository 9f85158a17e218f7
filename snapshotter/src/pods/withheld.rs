//! The private images that containerd has pulled, but whose pull has not succeeded for the kubelet.
//!
//! The kubelet records a pod's credentials only after a successful pull. It takes an image without such a record for a preloaded one, which
//! any pod may use. [`Withheld`] images are therefore reported as absent, so each pod has to pull with its own credentials.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use d7y_types::Sha256Digest;
use parking_lot::Mutex;

/// Images are known by their id, because a pod can name one by any of its tags and digests.
pub(super) struct Withheld {
    /// It has an empty file for each image.
    directory: PathBuf,
    images: Mutex<HashSet<Sha256Digest>>,
}

impl Withheld {
    pub fn open(root_directory: &Path) -> Self {
        let directory = root_directory.join("withheld");
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let images = files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
        Self { directory, images: Mutex::new(images) }
    }

    pub fn has(&self, image: Sha256Digest) -> bool {
        self.images.lock().contains(&image)
    }

    /// Does not wait for the disk. After a power cut during a pull, the kubelet protects the image itself.
    pub fn add(&self, image: Sha256Digest) {
        let mut images = self.images.lock();
        images.insert(image);
        let file = self.directory.join(image.to_string());
        warn_of(fs::create_dir_all(&self.directory).and_then(|()| fs::write(file, [])));
    }

    pub fn remove(&self, image: Sha256Digest) {
        let mut images = self.images.lock();
        if images.remove(&image) {
            // A file that stays costs one more pull after a restart.
            let _ = fs::remove_file(self.directory.join(image.to_string()));
        }
    }

    /// Waits until the list is on the disk.
    pub async fn sync(&self) {
        let directory = self.directory.clone();
        let _ =
            tokio::task::spawn_blocking(move || warn_of(File::open(directory).and_then(|it| it.sync_all())))
                .await;
    }
}

fn warn_of(saved: io::Result<()>) {
    if let Err(error) = saved {
        tracing::warn!(%error, "failed to record the unfinished pull of a private image; after a restart, other pods may use the image");
    }
}
