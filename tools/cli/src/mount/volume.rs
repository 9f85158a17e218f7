//! `d7y mount --volume`, which the snapshotter's CSI driver runs for a pod (`docs/adr/0060`).

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use d7y_fuse::mounts;
use d7y_snapshotter::volumes::{Admission, Progress};

/// Binds the first of the `others` that has this content at `target`. Returns false if none has.
pub fn share(others: &[PathBuf], content: &str, target: &Path) -> Result<bool> {
    // A failing mount may have credentials that have expired.
    let is_usable = |mount: &Path| {
        Progress::of(mount).is_ok_and(|found| {
            found.content == content && found.admission == Admission::Admitted && found.error.is_none()
        })
    };
    for other in others.iter().filter(|other| is_usable(other)) {
        std::fs::create_dir_all(target)?;
        // The other pod may have gone meanwhile, and left an empty directory or none.
        if mounts::bind_data(other, target).is_ok() && is_usable(target) {
            return Ok(true);
        }
        mounts::unmount_lazy(target)?;
    }
    Ok(false)
}

/// The peer is told of all files in one message, and each keeps a descriptor open.
pub fn check_file_count(files: usize) -> Result<()> {
    const MOST_FILES: usize = 4096;
    ensure!(
        files <= MOST_FILES,
        "a volume can have {MOST_FILES} files, and this has {files}; select some with include"
    );
    Ok(())
}
