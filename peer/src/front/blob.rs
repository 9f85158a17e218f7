//! A layer's blob as its registry has it, for containerd to unpack: what d7y does not take is known only once it has been read.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use d7y_chassis::tasks::OnEnd;
use d7y_origin::BlobStream;
use d7y_types::LayerRef;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use crate::engine::entry::Engine;
use crate::engine::failure::{OpenFailure, chain, of_origin};
use crate::engine::metrics::Source;

/// Starts to read the blob; it comes through the socket that this returns, which ends early when something fails.
pub async fn blob(engine: &Arc<Engine>, layer: LayerRef) -> Result<OwnedFd, OpenFailure> {
    let blob = engine.origin_reads.origin.open_blob(&layer, 0).await;
    let blob = blob.map_err(|error| of_origin(&error))?;
    let pair = UnixStream::pair().and_then(|(here, there)| Ok((here, there.into_std()?)));
    let (here, there) = pair.map_err(|error| OpenFailure::internal(&error))?;
    let (engine, stopping) = (engine.clone(), engine.tasks.shutdown().stopping());
    engine.tasks.clone().spawn("give a whole blob", OnEnd::Expected, async move {
        let _under_way = engine.under_way();
        let given = stopping.run_until_cancelled(give(&engine, &layer, blob, here)).await;
        if let Some(Err(error)) = given {
            tracing::warn!(layer = %layer.digest, error = chain(&error), "a blob was not given to its end");
        }
        Ok::<_, Infallible>(())
    });
    Ok(there.into())
}

async fn give(engine: &Engine, layer: &LayerRef, mut blob: BlobStream, mut to: UnixStream) -> io::Result<()> {
    while let Some(part) = blob.next().await {
        let part = part.map_err(io::Error::other)?;
        engine.metrics.received(Source::origin, part.len() as u64);
        engine.metrics.tally.received(layer.task(), Source::origin, part.len() as u64);
        to.write_all(&part).await?;
    }
    Ok(())
}
