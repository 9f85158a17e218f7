//! The calls about the layers of this node's images, and about their blobs.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use d7y_proto::layer_to_wire;
use d7y_proto::local::{self, Request, request, response};
use d7y_types::{LayerRef, Sha256Digest};
use tokio::net::UnixStream;

use super::{ClientError, LocalClient};

/// The time that the peer gets to look up a trace and to read chunk tables, besides the time of a download.
const COUNTING_TIME: Duration = Duration::from_secs(3);

/// The checksum of a list of layers in a `ChangeLayers` request.
pub fn layers_checksum(list: &BTreeSet<Sha256Digest>) -> Vec<u8> {
    let xor = |sum: [u8; 32], task: &Sha256Digest| std::array::from_fn(|n| sum[n] ^ task.0[n]);
    list.iter().fold([0; 32], xor).to_vec()
}

impl LocalClient {
    pub async fn change_layers(
        &self,
        change: local::ChangeLayers,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        self.done(request::Kind::ChangeLayers(change), deadline).await
    }

    /// Tells which layers the images of this node have, and which of them the peer is to complete. Returns when the space of those that
    /// have gone is free.
    pub async fn set_image_layers(
        &self,
        tasks: impl IntoIterator<Item = Sha256Digest>,
        readable: &[LayerRef],
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let digests = tasks.into_iter().map(|task| task.0.to_vec()).collect();
        let layers = readable.iter().map(layer_to_wire).collect();
        self.done(request::Kind::SetImageLayers(local::SetImageLayers { digests, layers }), deadline).await
    }

    /// Downloads missing chunks of an image, and returns what is still missing then.
    pub async fn fetch_image(&self, wanted: local::FetchImage) -> Result<local::MissingBytes, ClientError> {
        let deadline = Duration::from_millis(wanted.deadline_ms.into()) + COUNTING_TIME;
        match self.kind(request::Kind::FetchImage(wanted), deadline).await? {
            response::Kind::MissingBytes(missing) => Ok(missing),
            _ => Err(ClientError::Malformed),
        }
    }

    /// The blob of a layer as its origin has it, unverified, through a stream socket. A failure in the middle ends the stream.
    /// The peer may take 30 s to answer.
    pub async fn read_blob(&self, layer: &LayerRef, deadline: Duration) -> Result<UnixStream, ClientError> {
        self.read_blob_for(layer, None, deadline).await
    }

    /// The same for a caller that writes the blob to `destination`. It fails if the blob does not fit there.
    pub async fn read_blob_for(
        &self,
        layer: &LayerRef,
        destination: Option<local::BlobDestination>,
        deadline: Duration,
    ) -> Result<UnixStream, ClientError> {
        let kind =
            request::Kind::ReadBlob(local::ReadBlob { layer: Some(layer_to_wire(layer)), destination });
        let (_, descriptor) = self.exchange(Request { kind: Some(kind) }, None, deadline).await?;
        let stream = std::os::unix::net::UnixStream::from(descriptor.ok_or(ClientError::Malformed)?);
        let stream = stream.set_nonblocking(true).and_then(|()| UnixStream::from_std(stream));
        stream.map_err(ClientError::Descriptor)
    }

    /// Has the peer keep the documents of a pulled image for an outage of its registry.
    pub async fn keep_image(&self, image: local::KeepImage, deadline: Duration) -> Result<(), ClientError> {
        self.done(request::Kind::KeepImage(image), deadline).await
    }

    /// The kept documents of an image whose pull has failed, if its registry is down or has deleted it.
    pub async fn recall_image(
        &self,
        pull: local::PutLogin,
        deadline: Duration,
    ) -> Result<local::RecalledImage, ClientError> {
        match self.kind(request::Kind::RecallImage(pull), deadline).await? {
            response::Kind::RecalledImage(image) => Ok(image),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Has the peer complete a layer from a file that holds its blob.
    pub async fn offer_blob(
        &self,
        layer: &LayerRef,
        blob: File,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let kind = request::Kind::OfferBlob(local::OfferBlob { layer: Some(layer_to_wire(layer)) });
        self.exchange(Request { kind: Some(kind) }, Some(Arc::new(blob.into())), deadline).await.map(drop)
    }
}
