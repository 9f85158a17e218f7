//! [`LocalClient`] makes calls to the node's peer. Its clones share one connection.
//!
//! `Driver` owns that connection and the calls that wait for an answer. `files` and `images` have the calls about files and layers.

mod driver;
pub(crate) mod files;
mod images;

pub use driver::LinkState;
pub use images::layers_checksum;

use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_proto::local::{self, Reason, Request, Response, request, response};
use d7y_types::{ByteRange, Caller, LayerRef, Sha256Digest};
use prost::Message;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::driver::{Driver, Shared};
use crate::frame::{Frame, FrameError, encode};
use d7y_proto::layer_to_wire;

/// Calls of one client at once; further ones wait for their turn within their own deadline.
const MAX_CALLS: usize = 1024;
/// Calls with progress reports at once. They last long, so they must leave most of the server's places to reads. Further downloads poll.
const MAX_REPORTING_CALLS: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("the peer did not answer within {0:?}; is d7y-peer running?")]
    Deadline(Duration),
    #[error("the peer refused ({reason:?}): {message}")]
    Refused { reason: Reason, message: String },
    #[error("the peer's response does not match the request")]
    Malformed,
    #[error("cannot send the request to d7y-peer")]
    Request(#[source] FrameError),
    #[error("cannot pass a file descriptor to or from d7y-peer")]
    Descriptor(#[source] std::io::Error),
    #[error("the connection to d7y-peer is closed, because this program is shutting down")]
    Stopped,
}

impl ClientError {
    /// The peer's reason; a deadline of our own counts as the peer's.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused { reason, .. } => *reason,
            Self::Deadline(_) => Reason::Deadline,
            Self::Malformed | Self::Stopped | Self::Request(_) | Self::Descriptor(_) => Reason::Internal,
        }
    }
}

/// A handle to the peer; clones share one connection. Must be made inside a tokio runtime.
#[derive(Clone)]
pub struct LocalClient(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    link: watch::Receiver<LinkState>,
    calls: Semaphore,
    reporting: Arc<Semaphore>,
    _stop: DropGuard,
}

impl LocalClient {
    /// Starts to connect; does not wait for it.
    pub fn new(socket: impl AsRef<Path>) -> Self {
        let ((driver, shared, link), stop) =
            (Driver::new(socket.as_ref(), MAX_CALLS), CancellationToken::new());
        tokio::spawn(stop.clone().run_until_cancelled_owned(driver.run()));
        let (calls, reporting) = (Semaphore::new(MAX_CALLS), Arc::new(Semaphore::new(MAX_REPORTING_CALLS)));
        Self(Arc::new(Inner { shared, link, calls, reporting, _stop: stop.drop_guard() }))
    }

    /// Changes with every connect and disconnect.
    pub fn link(&self) -> watch::Receiver<LinkState> {
        self.0.link.clone()
    }

    /// Sends a request and waits for its answer, through restarts of the peer, at most until the deadline.
    /// A `Failure` comes back as [`ClientError::Refused`].
    pub async fn call(&self, request: Request, deadline: Duration) -> Result<Response, ClientError> {
        Ok(self.exchange(request, None, deadline).await?.0)
    }

    /// Announces an image; true when the cluster already has an access trace of it.
    pub async fn open_image(&self, image: local::OpenImage, deadline: Duration) -> Result<bool, ClientError> {
        match self.kind(request::Kind::OpenImage(image), deadline).await? {
            response::Kind::ImageOpened(opened) => Ok(opened.has_trace),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Waits until the peer has the layer's verified index.
    pub async fn open_layer(
        &self,
        layer: &LayerRef,
        deadline: Duration,
    ) -> Result<local::LayerOpened, ClientError> {
        self.open(layer, deadline, Duration::ZERO).await
    }

    /// As [`LocalClient::open_layer`], for one who still can do without the layer: what nobody has shown to be able to
    /// give within `supply` is refused as [`Reason::Unsupplied`].
    pub async fn open_if_supplied(
        &self,
        layer: &LayerRef,
        deadline: Duration,
        supply: Duration,
    ) -> Result<local::LayerOpened, ClientError> {
        self.open(layer, deadline, supply.max(deadline)).await
    }

    async fn open(
        &self,
        layer: &LayerRef,
        deadline: Duration,
        supply: Duration,
    ) -> Result<local::LayerOpened, ClientError> {
        let request = local::OpenLayer {
            layer: Some(layer_to_wire(layer)),
            deadline_ms: millis(deadline),
            supply_deadline_ms: millis(supply),
        };
        match self.kind(request::Kind::OpenLayer(request), deadline.max(supply) + ANSWER_GRACE).await? {
            response::Kind::LayerOpened(opened) => Ok(opened),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Ok when a new container may have these layers, by their own repositories or by those of its image (`registry/repository`).
    /// `unchecked` lists the layers that were pulled before pulls needed a proof of access.
    pub async fn check_access(
        &self,
        layers: &[LayerRef],
        repositories: &[String],
        unchecked: &[LayerRef],
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let (layers, repositories) = (layers.iter().map(layer_to_wire).collect(), repositories.to_vec());
        let unchecked = unchecked.iter().map(layer_to_wire).collect();
        let check = local::CheckAccess { layers, repositories, unchecked, deadline_ms: millis(deadline) };
        let kind = request::Kind::CheckAccess(check);
        self.done(kind, deadline + ANSWER_GRACE).await
    }

    /// Makes a range of the layer's device readable. Returns the range's bytes when the disk refused them, else none.
    pub async fn ensure_range(
        &self,
        layer: Sha256Digest,
        range: ByteRange,
        deadline: Duration,
    ) -> Result<Bytes, ClientError> {
        Ok(self.ensure_range_for(layer, range, None, deadline).await?.uncached.into())
    }

    /// As [`LocalClient::ensure_range`], in somebody's name, and tells where the bytes came from.
    pub async fn ensure_range_for(
        &self,
        layer: Sha256Digest,
        range: ByteRange,
        caller: Option<Caller>,
        deadline: Duration,
    ) -> Result<local::RangePresent, ClientError> {
        self.present(ensure_range(layer, range, caller, deadline), deadline).await
    }

    /// As [`LocalClient::ensure_range_for`], for a range that cannot be read from the device though it is said to be there: all of its
    /// bytes come with the answer.
    pub async fn ensure_unreadable_range(
        &self,
        layer: Sha256Digest,
        range: ByteRange,
        caller: Option<Caller>,
        deadline: Duration,
    ) -> Result<local::RangePresent, ClientError> {
        let request = local::EnsureRange { unreadable: true, ..ensure_range(layer, range, caller, deadline) };
        self.present(request, deadline).await
    }

    async fn present(
        &self,
        request: local::EnsureRange,
        deadline: Duration,
    ) -> Result<local::RangePresent, ClientError> {
        match self.kind(request::Kind::EnsureRange(request), deadline + ANSWER_GRACE).await? {
            response::Kind::RangePresent(present) => Ok(present),
            _ => Err(ClientError::Malformed),
        }
    }

    pub async fn record_trace(
        &self,
        trace: local::RecordTrace,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        self.done(request::Kind::RecordTrace(trace), deadline).await
    }

    /// Says that containers are starting for this long from now, so that the peer's background work waits.
    pub async fn note_starts(&self, lasts: Duration, deadline: Duration) -> Result<(), ClientError> {
        self.done(request::Kind::NoteStarts(local::NoteStarts { lasts_ms: millis(lasts) }), deadline).await
    }

    /// The access trace of an image. It has no runs if none is known.
    pub async fn trace(
        &self,
        manifest: Sha256Digest,
        deadline: Duration,
    ) -> Result<local::RecordTrace, ClientError> {
        let wanted = local::GetTrace { manifest_digest: manifest.0.to_vec() };
        match self.kind(request::Kind::GetTrace(wanted), deadline).await? {
            response::Kind::Trace(trace) => Ok(trace),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Replaces the list of layers that the peer must not evict for us.
    pub async fn pin_layers(
        &self,
        layers: impl IntoIterator<Item = Sha256Digest>,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let digests = layers.into_iter().map(|layer| layer.0.to_vec()).collect();
        self.done(request::Kind::PinLayers(local::PinLayers { digests }), deadline).await
    }

    /// Tells the numbers of cold starts: `SetColdStarts` in `local.proto`.
    pub async fn set_cold_starts(&self, counts: Vec<u64>, deadline: Duration) -> Result<(), ClientError> {
        self.done(request::Kind::SetColdStarts(local::SetColdStarts { counts }), deadline).await
    }

    /// Tells how the repository of an image is opened.
    pub async fn put_login(&self, login: local::PutLogin, deadline: Duration) -> Result<(), ClientError> {
        self.done(request::Kind::PutLogin(login), deadline).await
    }

    pub async fn status(&self, deadline: Duration) -> Result<local::Status, ClientError> {
        self.status_of(local::GetStatus::default(), deadline).await
    }

    /// `deadline` counts from the end of the wait that `wanted` asks for.
    pub async fn status_of(
        &self,
        wanted: local::GetStatus,
        deadline: Duration,
    ) -> Result<local::Status, ClientError> {
        let deadline = deadline + Duration::from_millis(wanted.wait_ms.into());
        match self.kind(request::Kind::GetStatus(wanted), deadline).await? {
            response::Kind::Status(status) => Ok(status),
            _ => Err(ClientError::Malformed),
        }
    }

    /// Parks a duplicate of the descriptor with the peer.
    pub async fn put_descriptor(
        &self,
        name: &str,
        descriptor: BorrowedFd<'_>,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let duplicate = Arc::new(descriptor.try_clone_to_owned().map_err(ClientError::Descriptor)?);
        let kind = request::Kind::PutDescriptor(local::PutDescriptor { name: name.into() });
        match self.exchange(Request { kind: Some(kind) }, Some(duplicate), deadline).await?.0.kind {
            Some(response::Kind::Done(_)) => Ok(()),
            _ => Err(ClientError::Malformed),
        }
    }

    /// The socket on which the peer asks for the last starts of containers: `OfferStarts` in `local.proto`.
    pub async fn offer_starts(&self, deadline: Duration) -> Result<UnixStream, ClientError> {
        let (ours, theirs) = UnixStream::pair().map_err(ClientError::Descriptor)?;
        let theirs = Arc::new(theirs.into_std().map_err(ClientError::Descriptor)?.into());
        let kind = request::Kind::OfferStarts(local::OfferStarts {});
        self.exchange(Request { kind: Some(kind) }, Some(theirs), deadline).await.map(|_| ours)
    }

    /// A duplicate of a parked descriptor; none when the peer has none of that name.
    pub async fn take_descriptor(
        &self,
        name: &str,
        deadline: Duration,
    ) -> Result<Option<OwnedFd>, ClientError> {
        let kind = request::Kind::TakeDescriptor(local::TakeDescriptor { name: name.into() });
        match self.exchange(Request { kind: Some(kind) }, None, deadline).await {
            Ok((_, Some(descriptor))) => Ok(Some(descriptor)),
            Ok((_, None)) => Err(ClientError::Malformed),
            Err(ClientError::Refused { reason: Reason::NotFound, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn done(&self, kind: request::Kind, deadline: Duration) -> Result<(), ClientError> {
        match self.kind(kind, deadline).await? {
            response::Kind::Done(_) => Ok(()),
            _ => Err(ClientError::Malformed),
        }
    }

    async fn kind(&self, kind: request::Kind, deadline: Duration) -> Result<response::Kind, ClientError> {
        let response = self.call(Request { kind: Some(kind) }, deadline).await?;
        response.kind.ok_or(ClientError::Malformed)
    }

    async fn exchange(
        &self,
        request: Request,
        descriptor: Option<Arc<OwnedFd>>,
        deadline: Duration,
    ) -> Result<(Response, Option<OwnedFd>), ClientError> {
        let message = encode(&request).map_err(ClientError::Request)?;
        let round_trip = async {
            let _turn = self.0.calls.acquire().await.ok()?;
            self.0.shared.send(message, descriptor, None).await?.answer().await
        };
        decode(tokio::time::timeout(deadline, round_trip).await.map_err(|_| ClientError::Deadline(deadline))?)
    }
}

/// `None` stands for a client that has stopped.
fn decode(frame: Option<Frame>) -> Result<(Response, Option<OwnedFd>), ClientError> {
    let frame = frame.ok_or(ClientError::Stopped)?;
    let response = Response::decode(frame.message).map_err(|_| ClientError::Malformed)?;
    match response.kind {
        Some(response::Kind::Failure(failure)) => {
            Err(ClientError::Refused { reason: failure.reason(), message: failure.message })
        }
        _ => Ok((response, frame.descriptor)),
    }
}

/// The peer counts the deadline from when it reads the request: its answer "deadline" must still find us waiting.
const ANSWER_GRACE: Duration = Duration::from_millis(250);

fn ensure_range(
    layer: Sha256Digest,
    range: ByteRange,
    caller: Option<Caller>,
    deadline: Duration,
) -> local::EnsureRange {
    let (request_id, span_id) = Caller::to_raw(caller);
    local::EnsureRange {
        digest: layer.0.to_vec(),
        offset: range.offset,
        length: range.length,
        deadline_ms: millis(deadline),
        request_id,
        span_id,
        unreadable: false,
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
