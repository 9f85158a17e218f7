//! Stores the blob that a layer's builder downloads as a file. The builder verifies the digest, so the copy does not compute it again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_store::{Staging, StoredTask};
use d7y_types::FileRef;

use super::body::Stream;
use super::file::{FileRead, kept_not};
use super::{OriginReads, stage};
use crate::failure::{OpenFailure, internal, unavailable};
use crate::pipeline::FileDigest;
use crate::progress::reporter::Reporter;

impl OriginReads {
    /// Leaves nothing behind if the copy ends early, is too long or has another digest.
    pub async fn store_copy(
        &self,
        file: &FileRef,
        copy: Stream,
        is_verified: Arc<AtomicBool>,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let staging = stage(&self.store, &file.clone().into()).await?;
        // A wait for room in the write buffer would hold up the layer's builder.
        self.store.stage_uncached(&staging);
        let (this, reference, reports) = (self.clone(), file.clone(), reporter.clone());
        let store = move |body| {
            staging.truncate(0).map_err(kept_not)?;
            let mut pieces = FileRead::resume(staging.clone())?;
            pieces.hash = None;
            reports.staging(&staging);
            let stored = this.read_pieces(&mut pieces, &reference, body, &reports).and_then(|()| {
                // containerd needs the blob most when d7y does not support the layer.
                if !is_verified.load(Ordering::Acquire) {
                    let hash = digest_of(&staging, reference.version.bytes.unwrap_or(0));
                    pieces.hash = Some(hash.map_err(internal)?);
                }
                let wrong = || unavailable("the copy does not match its digest");
                this.finish(pieces, &reference)?.ok_or_else(wrong)
            });
            stored.inspect_err(|_| drop(staging.truncate(0)))
        };
        self.pump(file.task(), copy, &reporter.meter, store).await
    }
}

/// Hashes the first `bytes` of the staged pieces.
fn digest_of(staging: &Staging, bytes: u64) -> io::Result<FileDigest> {
    let mut hash = FileDigest::new();
    for number in 0..staging.len() {
        let (chunk, mut data) = staging.read_verified(number).ok_or(io::ErrorKind::InvalidData)?;
        data.truncate(bytes.saturating_sub(chunk.device_range().offset).min(chunk.bytes()) as usize);
        hash.update(data.into());
    }
    Ok(hash)
}
