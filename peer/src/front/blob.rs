//! A layer's blob as its registry has it, for containerd: to unpack what d7y turns out not to take, or to take an image elsewhere.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use d7y_chassis::tasks::OnEnd;
use d7y_types::{FileRef, LayerRef};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use crate::services::Services;
use d7y_peer_engine::failure::{OpenFailure, chain};

/// Starts to read the blob; it comes through the socket that this returns, which ends early when something fails.
pub async fn blob(services: &Arc<Services>, layer: LayerRef) -> Result<OwnedFd, OpenFailure> {
    let blob = Box::pin(services.engine.blob(layer.clone())).await?;
    let pair = UnixStream::pair().and_then(|(here, there)| Ok((here, there.into_std()?)));
    let (here, there) = pair.map_err(|error| OpenFailure::internal(&error))?;
    let (services, stopping) = (services.clone(), services.tasks.shutdown().stopping());
    services.tasks.clone().spawn("give a whole blob", OnEnd::Expected, async move {
        let _under_way = services.engine.under_way();
        let given = stopping.run_until_cancelled(give(blob, here)).await;
        services.store.is_done_with(FileRef::of_blob(&layer).task());
        if let Some(Err(error)) = given {
            tracing::warn!(layer = %layer.digest, error = chain(&error), "failed to send a layer's blob to a local client");
        }
        Ok::<_, Infallible>(())
    });
    Ok(there.into())
}

async fn give(mut blob: BoxStream<'static, io::Result<Bytes>>, mut to: UnixStream) -> io::Result<()> {
    while let Some(part) = blob.next().await {
        to.write_all(&part?).await?;
    }
    Ok(())
}
