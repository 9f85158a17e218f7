//! The snapshotter's requests about the images of this node: which layers they have, and the blobs of those layers.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::tasks::OnEnd;
use d7y_peer_client::{Answer, digest_from_wire, layer_from_wire};
use d7y_proto::local::{Done, OfferBlob, ReadBlob, Reason, SetImageLayers, response};
use d7y_types::{FailureCode, FileRef, LayerRef};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::front::get::refuse;
use crate::services::Services;
use d7y_peer_engine::completion::ImageLayers;
use d7y_peer_engine::failure::{OpenFailure, chain};

/// The answer waits this long for a blob's first bytes, because only an answer can name the cause of a failure. Clients wait for a minute.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn set_layers(services: &Services, wanted: SetImageLayers) -> Answer {
    let tasks = wanted.digests.iter().map(|raw| digest_from_wire(raw).map(|task| (task, None)));
    let layers = wanted.layers.into_iter().map(layer_from_wire).collect::<Result<Vec<_>, _>>();
    let (Ok(mut all), Ok(layers)) = (tasks.collect::<Result<ImageLayers, _>>(), layers) else {
        return Answer::failure(Reason::Invalid, "a digest or a layer reference is malformed");
    };
    all.extend(layers.into_iter().map(|layer| (layer.task(), Some(layer.into()))));
    // A seed has its layers for other peers.
    if !services.engine.is_seed() {
        services.completer.set_layers(all).await;
    }
    done()
}

pub async fn take_blob(services: &Services, offer: OfferBlob, file: Option<OwnedFd>) -> Answer {
    let (Some(Ok(layer)), Some(file)) = (offer.layer.map(layer_from_wire), file) else {
        return Answer::failure(Reason::Invalid, "the offer of a blob lacks a layer or a file descriptor");
    };
    let completed = Box::pin(services.engine.complete_from(&layer, file.into())).await;
    services.completer.adopt(layer.task()).await;
    completed.map_or_else(|failure| refuse(&failure), |()| done())
}

pub async fn read_blob(services: &Arc<Services>, read: ReadBlob) -> Answer {
    let Some(Ok(layer)) = read.layer.map(layer_from_wire) else {
        return Answer::failure(Reason::Invalid, "the layer reference is malformed");
    };
    match send_blob(services, layer).await {
        Ok(stream) => Answer { descriptor: Some(stream), ..done() },
        Err(failure) => refuse(&failure),
    }
}

/// Starts to read the blob; it comes through the socket that this returns, which ends early when something fails.
async fn send_blob(services: &Arc<Services>, layer: LayerRef) -> Result<OwnedFd, OpenFailure> {
    let mut blob = Box::pin(services.engine.blob(layer.clone())).await?.fuse();
    let first = tokio::time::timeout(FIRST_BYTES_TIMEOUT, blob.next()).await.unwrap_or(None);
    if let Some(Err(error)) = &first {
        return Err(OpenFailure::new(FailureCode::Unavailable, chain(error)));
    }
    let blob = stream::iter(first).chain(blob).boxed();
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
    loop {
        // The client sends nothing, so a read ends when it closes the socket. The download then ends too.
        let part = tokio::select! {
            part = blob.next() => part,
            _ = to.read_u8() => None,
        };
        let Some(part) = part else { return Ok(()) };
        to.write_all(&part?).await?;
    }
}

fn done() -> Answer {
    Answer::of(response::Kind::Done(Done {}))
}
