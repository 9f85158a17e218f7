//! `d7y mount --volume`, which the snapshotter's CSI driver runs for a pod (`docs/adr/0060`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_fuse::mounts;
use d7y_origin::Origin;
use d7y_volume::{Admission, Progress};
use futures_util::{StreamExt, TryStreamExt, stream};

use d7y_sources::found::Found;
use d7y_sources::limits::{MAX_URL_BYTES, check_version};
use d7y_sources::{Download, Source, pinned};

/// For the listing and the checks of all files. The driver waits 100 s, and cannot end the command if it is restarted meanwhile.
pub const MOUNT_TIMEOUT: Duration = Duration::from_secs(95);
/// The names, URLs, headers and versions of all files. The peer gets them in one message of at most 16 MiB.
const MAX_REQUEST_BYTES: usize = 14 << 20;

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

/// As [`pinned::admit_all`], and fails as soon as the origin's answers exceed a limit.
pub async fn admit_all(
    source: &Source,
    origin: &Origin,
    files: impl Iterator<Item = &Found>,
) -> Result<Vec<Download>> {
    let admit = async |file: &Found| {
        let download =
            pinned::admit(source, origin, file).await.with_context(|| format!("{:?}", file.path))?;
        anyhow::Ok((file.name.len(), download))
    };
    let mut admitted = stream::iter(files).map(admit).buffered(pinned::SIDE_BY_SIDE);
    let (mut downloads, mut bytes) = (Vec::new(), 0);
    while let Some((name_bytes, download)) = admitted.try_next().await? {
        let Download { url, headers, version, .. } = &download;
        ensure!(url.len() <= MAX_URL_BYTES, "a file's URL exceeds a volume's limit of {MAX_URL_BYTES} bytes");
        bytes += name_bytes + url.len() + version.as_ref().map_or(Ok(0), check_version)?;
        bytes += headers.iter().map(|header| header.value.len()).sum::<usize>();
        ensure!(
            bytes <= MAX_REQUEST_BYTES,
            "the files' URLs and headers exceed a volume's limit of {MAX_REQUEST_BYTES} bytes; select fewer files with include"
        );
        downloads.push(download);
    }
    Ok(downloads)
}
