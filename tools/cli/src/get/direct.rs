//! Writes a file that is read from its origin, without a peer.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_origin::{Origin, OriginError, Parts, TreeProtocol, file_url};
use d7y_peer::Config;
use d7y_types::ByteRange;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::checksum::Sha256;
use super::output::Target;
use crate::source::{self, Located};

/// Reads the file as curl would, at `rate` bytes a second unless that is 0, and checks the digest that the user gave.
pub async fn get(
    located: &Located,
    rate: u64,
    origin: &Origin,
    target: &Target,
    bar: &ProgressBar,
) -> Result<()> {
    let (download, mut file) = (located.download(), located.direct(origin)?);
    let (version, digest) = (file.identify().await?.clone(), download.digest);
    bar.set_length(version.bytes.unwrap_or_default());
    let is_http = TreeProtocol::of(&download.url).is_none();
    if !is_http || version.is_named() || digest.is_some() {
        match write(file.whole(), located, rate, target, bar).await {
            // The file changes, or its servers disagree on its validators. One response is still one version.
            Err(error) if is_http && matches!(error.downcast_ref(), Some(OriginError::Changed { .. })) => {}
            done => return done,
        }
    }
    write(file.one_response(), located, rate, target, bar).await
}

/// True when a GET of one byte shows another version than HEAD does. The peer cannot read such a file, but [`get`] can. Asking first
/// keeps a wrong digest from costing one more download.
pub async fn get_contradicts_head(located: &Located, config: &Config) -> bool {
    let Ok(mut file) = source::origin(config).and_then(|origin| located.direct(&origin)) else {
        return false;
    };
    if file_url(&located.download().url).is_err() || file.identify().await.is_err() {
        return false;
    }
    let mut first = file.range(ByteRange::new(0, 1));
    matches!(first.try_next().await, Err(OriginError::Changed { .. }))
}

async fn write(
    mut parts: Parts,
    located: &Located,
    rate: u64,
    target: &Target,
    bar: &ProgressBar,
) -> Result<()> {
    bar.set_position(0);
    let (mut draft, mut length, mut paid) = (target.begin()?, 0, Instant::now());
    let mut check = located.download().digest.map(|wanted| (wanted, Sha256::new()));
    while let Some((_, bytes)) = parts.try_next().await? {
        length += bytes.len() as u64;
        check.iter_mut().for_each(|(_, hash)| hash.update(&bytes));
        draft.file.write_all(&bytes).context("cannot write the file")?;
        bar.inc(bytes.len() as u64);
        if rate > 0 {
            paid += Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
            tokio::time::sleep_until(paid).await;
        }
    }
    located.check_length(length)?;
    if let Some((wanted, hash)) = check {
        let found = hash.finish();
        ensure!(found == wanted, "digest mismatch: the file has the digest {found}; expected {wanted}");
    }
    bar.finish_and_clear();
    target.finish(draft).await
}
