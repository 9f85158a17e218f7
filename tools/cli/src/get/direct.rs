//! The way without a peer.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use d7y_origin::{BlobStream, FileStream, Origin, OriginError, TreeProtocol};
use d7y_types::{FileRef, Sha256Digest};
use futures_util::{Stream, StreamExt, stream};
use indicatif::ProgressBar;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::output::Target;
use super::renewal::Located;

/// Reads the file as curl would, at `rate` bytes a second unless that is 0, and checks the digest that the user gave.
pub async fn get(
    mut located: Located<'_>,
    rate: u64,
    origin: &Origin,
    target: &Target,
    bar: &ProgressBar,
) -> Result<()> {
    let digest = located.download().digest;
    if let Some(blob) = located.download().blob() {
        bar.set_length(blob.size);
        let next = async |mut parts: BlobStream| Some((parts.next().await?, parts));
        let parts = stream::unfold(origin.open_blob(&blob, 0).await?, next);
        return write(parts, digest, rate, target, bar).await;
    }
    let (url, access, version) = loop {
        let (url, access) = located.download().request()?;
        let identity = origin.identify_download(&url, &access).await;
        // The peer may have spent the URL's whole lifetime.
        if !matches!(identity, Err(OriginError::NoAccess { .. })) || !located.renew(0).await {
            break (url, access, identity?.version);
        }
    };
    bar.set_length(version.bytes.unwrap_or_default());
    let is_http = TreeProtocol::of(&url).is_none();
    if !is_http || version.is_named() || digest.is_some() {
        let file = FileRef { digest, ..FileRef::new(url, version) };
        let parts = renewing(origin.open_file(&file, &access, 0)?, origin, &file, &mut located);
        match write(parts, digest, rate, target, bar).await {
            // The file changes, or its servers disagree on its validators. One response is still one version.
            Err(error) if is_http && matches!(error.downcast_ref(), Some(OriginError::Changed { .. })) => {}
            done => return done,
        }
    }
    let (url, access) = located.download().request()?;
    let next = async |mut parts: FileStream| Some((parts.next().await?, parts));
    write(stream::unfold(origin.open_url(&url, &access)?, next), digest, rate, target, bar).await
}

/// The bytes of one version of a file, over as many signed URLs as it takes.
fn renewing(
    first: FileStream,
    origin: &Origin,
    file: &FileRef,
    located: &mut Located<'_>,
) -> impl Stream<Item = Result<impl AsRef<[u8]> + use<>, OriginError>> {
    stream::unfold((first, located), move |(mut parts, located)| async move {
        loop {
            let (part, position) = (parts.next().await?, parts.position());
            if !matches!(part, Err(OriginError::NoAccess { .. })) || !located.renew(position).await {
                return Some((part, (parts, located)));
            }
            let reopened = located.download().request().ok().and_then(|(url, access)| {
                origin.open_file(&FileRef { url, ..file.clone() }, &access, position).ok()
            });
            match reopened {
                Some(reopened) => parts = reopened,
                None => return Some((part, (parts, located))),
            }
        }
    })
}

async fn write(
    stream: impl Stream<Item = Result<impl AsRef<[u8]>, OriginError>>,
    digest: Option<Sha256Digest>,
    rate: u64,
    target: &Target,
    bar: &ProgressBar,
) -> Result<()> {
    let mut stream = std::pin::pin!(stream);
    bar.set_position(0);
    let (mut draft, mut hash, mut paid) = (target.begin()?, Sha256::new(), Instant::now());
    while let Some(bytes) = stream.next().await {
        let part = bytes?;
        let bytes = part.as_ref();
        hash.update(bytes);
        draft.file.write_all(bytes).context("cannot write the file")?;
        bar.inc(bytes.len() as u64);
        if rate > 0 {
            paid += Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
            tokio::time::sleep_until(paid).await;
        }
    }
    let found = Sha256Digest(hash.finalize().into());
    if digest.is_some_and(|wanted| wanted != found) {
        bail!("the file has the digest {found}, not the one that was asked for");
    }
    bar.finish_and_clear();
    target.finish(draft).await
}
