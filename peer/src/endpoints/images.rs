//! The snapshotter's requests about the images of this node: which layers they have, and the blobs of those layers.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use d7y_peer_client::{Answer, digest_from_wire, layer_from_wire, layers_checksum};
use d7y_peer_engine::failure::chain;
use d7y_peer_engine::fetch::downloader::missing::{ImageChunks, Scope};
use d7y_peer_engine::traces::chunks_of;
use d7y_proto::local::{
    BlobDestination, ChangeLayers, FetchImage, Layer, MissingBytes, OfferBlob, ReadBlob, Reason,
    SetImageLayers, response,
};
use d7y_store::Destination;
use d7y_types::{Content, LayerRef, TaskId};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::endpoints::answers::{Answered, RequestError, done, failed, invalid};
use crate::services::Services;

const MALFORMED: &str = "a digest or a layer reference is malformed";

pub async fn set_layers(services: &Services, wanted: SetImageLayers) -> Answered {
    let (tasks, layers) = (tasks_of(&wanted.digests)?, contents_of(wanted.layers)?);
    services.engine.completer.set_layers(tasks, layers).await;
    Ok(done())
}

pub async fn change_layers(services: &Services, change: ChangeLayers) -> Answered {
    let (added, removed) = (tasks_of(&change.added)?, tasks_of(&change.removed)?);
    let layers = contents_of(change.layers)?;
    let engine = &services.engine;
    let mut tasks = if change.of_images { engine.completer.layers() } else { engine.cache.mounted() };
    tasks.retain(|task| !removed.contains(task));
    tasks.extend(added);
    if layers_checksum(&tasks) != change.checksum {
        return Err(failed(Reason::NotFound, "the peer has another list of layers; send the whole list"));
    }
    match change.of_images {
        true => engine.completer.set_layers(tasks, layers).await,
        false => engine.cache.set_mounted(tasks),
    }
    Ok(done())
}

fn tasks_of(digests: &[Vec<u8>]) -> Result<BTreeSet<TaskId>, RequestError> {
    digests.iter().map(|raw| digest_from_wire(raw).map_err(|_| invalid(MALFORMED))).collect()
}

fn contents_of(layers: Vec<Layer>) -> Result<Vec<Content>, RequestError> {
    let content = |layer| layer_from_wire(layer).map(Content::from).map_err(|_| invalid(MALFORMED));
    layers.into_iter().map(content).collect()
}

pub fn layer_of(layer: Option<Layer>) -> Result<LayerRef, RequestError> {
    layer
        .and_then(|layer| layer_from_wire(layer).ok())
        .ok_or_else(|| invalid("the layer reference is malformed"))
}

pub async fn fetch(services: &Services, wanted: FetchImage) -> Answered {
    let tasks = wanted.layers.iter().map(|raw| digest_from_wire(raw)).collect::<Result<Vec<_>, _>>();
    let tasks = tasks.map_err(|_| invalid("a digest is malformed"))?;
    let (engine, answer) = (&services.engine, |missing| Answer::of(response::Kind::MissingBytes(missing)));
    let incomplete = engine.completer.incomplete();
    let risk = incomplete.iter().filter(|it| tasks.contains(&it.task)).find_map(|it| it.risk.as_ref());
    let Some(mut layers) = tasks.iter().map(|task| engine.cache.task(*task)).collect::<Option<Vec<_>>>()
    else {
        // A start learns of a loss at once. Other callers learn of it when it has put the layer at risk.
        let is_lost =
            (risk.is_some() || !wanted.completes) && tasks.iter().any(|it| engine.opener.is_lost(*it));
        return match risk.filter(|_| wanted.completes) {
            _ if is_lost => Err(failed(Reason::Gone, "the registry has lost or damaged a layer")),
            Some(risk) => Err(failed(Reason::Unavailable, risk.clone())),
            None => Ok(answer(MissingBytes { lacks_index: true, ..MissingBytes::default() })),
        };
    };
    // A caller that only asks whether a layer is lost names no image, and must not cause the work below.
    let manifest = digest_from_wire(&wanted.manifest_digest).map_err(|_| invalid("a digest is malformed"))?;
    layers.retain(|layer| layer.missing_chunks() > 0);
    let (scope, trace) = match risk {
        _ if layers.is_empty() => return Ok(answer(MissingBytes::default())),
        Some(risk) if wanted.completes => return Err(failed(Reason::Unavailable, risk.clone())),
        _ if wanted.completes => (Scope::Complete, Vec::new()),
        _ => (Scope::Start, chunks_of(&engine.traces.of_image(manifest).await)),
    };
    let chunks = ImageChunks::open(&engine.downloader, layers, trace, scope).await;
    let chunks = chunks.map_err(|error| failed(Reason::Unavailable, chain(&error)))?;
    let deadline = Duration::from_millis(wanted.deadline_ms.into());
    // The counts show the caller whether anything has arrived.
    let _ = tokio::time::timeout(deadline, chunks.fetch(wanted.bytes)).await;
    let (traced, all) = chunks.missing_bytes();
    Ok(answer(MissingBytes { traced, all, lacks_index: false }))
}

pub async fn take_blob(services: &Services, offer: OfferBlob, file: Option<OwnedFd>) -> Answered {
    let (Some(Ok(layer)), Some(file)) = (offer.layer.map(layer_from_wire), file) else {
        return Err(invalid("the offer of a blob lacks a layer or a file descriptor"));
    };
    let completed = Box::pin(services.engine.opener.complete_from(&layer, file.into())).await;
    services.engine.completer.adopt(layer.task()).await;
    completed?;
    Ok(done())
}

/// Answers with a socket through which the blob comes. The socket ends early when the download fails.
pub async fn read_blob(services: &Services, read: ReadBlob) -> Answered {
    let layer = layer_of(read.layer)?;
    let destination = read.destination.map(|BlobDestination { device, free_bytes, keep_free_bytes }| {
        Destination { device, free_bytes, keep_free_bytes }
    });
    let (here, there) = UnixStream::pair()?;
    let there = there.into_std()?;
    services.engine.files.send_blob(layer, destination, |blob| give(blob, here)).await?;
    Ok(Answer { descriptor: Some(there.into()), ..done() })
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
