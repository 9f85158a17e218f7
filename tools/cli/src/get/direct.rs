//! The way without a peer.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use d7y_origin::Origin;
use d7y_types::Sha256Digest;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::output::Target;
use crate::source::Download;

/// Reads the file as curl would, at `rate` bytes a second unless that is 0, and checks the digest that the user gave.
pub async fn get(
    download: &Download,
    rate: u64,
    origin: &Origin,
    target: &Target,
    bar: &ProgressBar,
) -> Result<()> {
    let mut stream = match download.blob() {
        Some(blob) => {
            bar.set_length(blob.size);
            stream::unfold(origin.open_blob(&blob, 0).await?, async |mut parts| {
                Some((parts.next().await?, parts))
            })
            .boxed_local()
        }
        None => {
            let (url, access) = download.request()?;
            let version = origin.find_file(&url, &access).await?;
            bar.set_length(version.bytes.unwrap_or_default());
            stream::unfold(origin.open_version(&url, version, &access)?, async |mut parts| {
                Some((parts.next().await?, parts))
            })
            .boxed_local()
        }
    };
    let (mut draft, mut hash, mut paid) = (target.begin()?, Sha256::new(), Instant::now());
    while let Some(bytes) = stream.next().await {
        let bytes = bytes?;
        hash.update(&bytes);
        draft.file.write_all(&bytes).context("cannot write the file")?;
        bar.inc(bytes.len() as u64);
        if rate > 0 {
            paid += Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
            tokio::time::sleep_until(paid).await;
        }
    }
    let found = Sha256Digest(hash.finalize().into());
    if download.digest.is_some_and(|wanted| wanted != found) {
        bail!("the file has the digest {found}, not the one that was asked for");
    }
    bar.finish_and_clear();
    target.finish(draft).await
}
