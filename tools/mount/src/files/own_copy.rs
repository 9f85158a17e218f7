//! Copies a file from its origin into a temporary file, when the peer cannot download it and parts of it cannot be used.

use std::fs::File;

use anyhow::{Context, Result, ensure};
use d7y_origin::{OriginError, Parts};
use d7y_types::Sha256Digest;
use futures_util::TryStreamExt;
use ring::digest::SHA256;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use tokio::io::AsyncWriteExt;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::{Files, LOCATE_TIMEOUT, Mounted};
use crate::failure::is_forbidden;

impl Files {
    /// Downloads a file that has a digest, or cannot be read in parts. `None` leaves the peer's error in place.
    pub(super) async fn own_copy(&self, file: &Mounted) -> Option<Result<File>> {
        let admitted = self.locate(file).await.ok()?;
        let (digest, bytes) = (admitted.located.download().digest, file.found.version.bytes?);
        if digest.is_none() && !file.state.borrow().is_doubted {
            return None;
        }
        let _turn = self.own_copies.acquire().await;
        let saving = save(admitted.direct.whole(), bytes, digest);
        let saved = if file.is_small() { timeout(LOCATE_TIMEOUT, saving).await.ok()? } else { saving.await };
        (!saved.as_ref().is_err_and(is_outage)).then_some(saved)
    }
}

fn is_outage(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<OriginError>() {
        Some(OriginError::Protocol { .. } | OriginError::Changed { .. } | OriginError::TooLong { .. }) => {
            false
        }
        Some(other) => !is_forbidden(other),
        None => error.is::<Elapsed>(),
    }
}

async fn save(mut parts: Parts, bytes: u64, digest: Option<Sha256Digest>) -> Result<File> {
    let cannot_save = || {
        let directory = std::env::temp_dir();
        format!("cannot copy the file to {} without the peer's cache", directory.display())
    };
    let reserved = tokio::task::spawn_blocking(move || reserve(bytes)).await?;
    let mut copy = tokio::fs::File::from_std(reserved.with_context(cannot_save)?);
    let (mut hash, mut received) = (ring::digest::Context::new(&SHA256), 0);
    while let Some((_, part)) = timeout(LOCATE_TIMEOUT, parts.try_next()).await?? {
        received += part.len() as u64;
        if received > bytes {
            break;
        }
        hash.update(&part);
        copy.write_all(&part).await.with_context(cannot_save)?;
    }
    ensure!(received == bytes, "the file's length differs from the one that its origin reported");
    ensure!(
        digest.is_none_or(|digest| hash.finish().as_ref() == digest.0),
        "the data from the file's origin does not match its digest"
    );
    copy.flush().await.with_context(cannot_save)?;
    Ok(copy.into_std().await)
}

/// Allocates the space first, so that a lack of it shows before the download, and other copies count it as used.
fn reserve(bytes: u64) -> Result<File> {
    let file = tempfile::tempfile()?;
    let disk = fstatvfs(&file)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // The other half is for other programs, and the directory may be in memory.
    ensure!(
        bytes <= free / 2,
        "it has {bytes} bytes, and may take half of the {free} that are free; start the peer, or set TMPDIR"
    );
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        // Some file systems cannot allocate, and none allocates zero bytes.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::INVAL) => Ok(file),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use bytes::Bytes;
    use futures_util::{StreamExt, stream};

    use super::*;

    const MIB: usize = 1 << 20;

    fn parts(body: &[u8]) -> Parts {
        let part = |(at, part): (usize, &[u8])| Ok(((at * MIB) as u64, Bytes::copy_from_slice(part)));
        stream::iter(body.chunks(MIB).enumerate().map(part).collect::<Vec<_>>()).boxed()
    }

    #[tokio::test]
    async fn own_copy_of_a_large_file_has_its_length_and_digest() {
        let body: Vec<u8> = (0..17 * MIB).map(|at| (at % 251) as u8).collect();
        let digest = Sha256Digest(ring::digest::digest(&SHA256, &body).as_ref().try_into().unwrap());
        let (bytes, mut read) = (body.len() as u64, vec![0; body.len()]);
        let copy = save(parts(&body), bytes, Some(digest)).await.unwrap();
        copy.read_exact_at(&mut read, 0).unwrap();
        assert!(read == body && copy.metadata().unwrap().len() == bytes);
        for (bytes, digest, expected) in [
            (bytes + 1, None, "length differs"),
            (bytes - 1, None, "length differs"),
            (bytes, Some(Sha256Digest([0; 32])), "does not match its digest"),
        ] {
            let error = save(parts(&body), bytes, digest).await.unwrap_err();
            assert!(error.to_string().contains(expected) && !is_outage(&error), "{error:#}");
        }
    }

    #[tokio::test]
    async fn own_copy_that_does_not_fit_fails_before_its_download() {
        let error = save(stream::pending().boxed(), u64::MAX, None).await.unwrap_err();
        assert!(format!("{error:#}").contains("set TMPDIR") && !is_outage(&error), "{error:#}");
    }
}
