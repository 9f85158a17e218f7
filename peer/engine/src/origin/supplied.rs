//! Reads a layer's blob through the nodes that wait for it, on a seed that the registry refuses or that cannot reach the registry
//! (`docs/adr/0021`).
//!
//! A node lends the signed URL to which the registry redirects it, or else streams the bytes. If it leaves, the next node continues at
//! the same offset. The builder verifies the blob as usual.

use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_origin::{Contact, Origin, OriginError, RangedBlob};
use d7y_peer_core::policy::RESTART_TAKES;
use d7y_peer_core::policy::supplying::{MAX_ATTEMPTS, RECONNECT_TIME, SLOW_FAILURE};
use d7y_transfer::{Supplied, Supply, SupplyRequest};
use d7y_types::{ByteRange, Content, FailureCode, LayerRef};
use futures_util::stream::{self, BoxStream, StreamExt};
use futures_util::{TryFutureExt, TryStreamExt};
use tokio::sync::{OwnedMutexGuard, mpsc};
use tokio::time::timeout;

use super::OriginReads;
use super::body::{Parts, Stream, parts_of};
use super::names::Asker;
use super::suppliers::{Node, Obstacle};
use crate::failure::{self, chain};
use crate::metrics::Source;

/// The longest wait for a node's next bytes. Its own request to the registry times out after 30 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(35);
/// The longest range that a node reads into memory. A seed asks for samples of 64 KiB, or for the rest of the blob.
const MAX_PART_BYTES: u64 = 1 << 20;

impl OriginReads {
    /// Runs `own` at the registry, and gets the `range` of the blob from a node if the registry refuses this peer or cannot be reached.
    /// If no node can supply it, the error is that of `own`.
    pub(super) async fn or_supplied<F: Future<Output = Result<Stream, OriginError>>>(
        &self,
        layer: &LayerRef,
        range: ByteRange,
        own: impl FnOnce(Origin) -> F,
    ) -> Result<Stream, OriginError> {
        let supplied = |obstacle| Download::begin(self, layer, range, obstacle);
        if self.suppliers.are_needed(&layer.into())
            && let Some(stream) = supplied(Obstacle::Earlier).await
        {
            return Ok(stream);
        }
        let (contact, began, mut has_asked) = (Contact::default(), Instant::now(), false);
        let unreachable =
            || if began.elapsed() < SLOW_FAILURE { Obstacle::Unreachable } else { Obstacle::Silent };
        // The registry's client retries for longer than a pull waits.
        let when_unreachable = async {
            contact.stays_unreachable(RECONNECT_TIME).await;
            let stream = supplied(unreachable()).await;
            has_asked = true;
            stream
        };
        let error = tokio::select! {
            biased;
            own = own(self.origin.noting(&contact)) => match own {
                Ok(stream) => {
                    self.suppliers.note_own_read(layer);
                    return Ok(stream);
                }
                Err(error) => error,
            },
            Some(stream) = when_unreachable => return Ok(stream),
        };
        let obstacle = match &error {
            OriginError::Tls { .. } | OriginError::Address { .. } => Obstacle::Unreachable,
            OriginError::Connect { .. } if !has_asked => unreachable(),
            _ => match refusal(&error) {
                Some(obstacle) => obstacle,
                None => return Err(error),
            },
        };
        supplied(obstacle).await.ok_or(error)
    }

    /// Passes on this peer's own download, which may have to be resumed. If the registry refuses that, as when a lent token has
    /// expired, a node supplies the rest.
    pub(super) fn own_until_refused(&self, layer: &LayerRef, blob: RangedBlob) -> Stream {
        let own = OwnDownload {
            reads: self.clone(),
            layer: layer.clone(),
            parts: blob.into_stream(),
            offset: Some(0),
        };
        let next = async |mut own: OwnDownload| Some((own.next().await?, own));
        Stream::Supplied(stream::unfold(own, next).boxed())
    }
}

struct OwnDownload {
    reads: OriginReads,
    layer: LayerRef,
    parts: Parts,
    /// The offset of the next part, until a node has taken over.
    offset: Option<u64>,
}

impl OwnDownload {
    async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        let part = self.parts.next().await?;
        let Some(offset) = self.offset else { return Some(part) };
        match &part {
            Ok(bytes) => {
                self.offset = Some(offset + bytes.len() as u64);
                self.reads.count_origin_bytes(self.layer.task(), bytes.len()).await;
            }
            Err(error) => {
                let rest = ByteRange::new(offset, self.layer.size - offset);
                if let Some(obstacle) = refusal(error)
                    && let Some(Stream::Supplied(parts)) =
                        Download::begin(&self.reads, &self.layer, rest, obstacle).await
                {
                    (self.parts, self.offset) = (parts, None);
                    return self.parts.next().await;
                }
            }
        }
        Some(part)
    }
}

/// Some registries answer 404 to a client that may not see the repository.
fn refusal(error: &OriginError) -> Option<Obstacle> {
    match failure::of_origin(error).code {
        FailureCode::Unauthorized => Some(Obstacle::Refused),
        FailureCode::NotFound => Some(Obstacle::Missing),
        _ => None,
    }
}

/// A range of a blob that comes from one node after another.
struct Download {
    reads: OriginReads,
    layer: LayerRef,
    /// The bytes that have not come yet.
    rest: ByteRange,
    obstacle: Obstacle,
    accepts_url: bool,
    source: Option<Supplying>,
    /// Held while a node sends a sample.
    turn: Option<OwnedMutexGuard<()>>,
}

enum Supplying {
    Node(Node, mpsc::Receiver<Supplied>),
    Url(Parts),
}

impl Download {
    /// Returns `None` if no node supplies a first byte.
    async fn begin(
        reads: &OriginReads,
        layer: &LayerRef,
        rest: ByteRange,
        obstacle: Obstacle,
    ) -> Option<Stream> {
        // For a sample, a URL would cost more requests than the bytes do.
        let accepts_url = rest.length == layer.size;
        // The URL is another machine's choice.
        let reads = reads.named_by(Asker::Peer);
        let mut this =
            Self { reads, layer: layer.clone(), rest, obstacle, accepts_url, source: None, turn: None };
        let first = this.next(Duration::ZERO).await?;
        this.obstacle = Obstacle::Earlier;
        let next = async |mut this: Self| {
            if this.rest.is_empty() {
                return Ok(None);
            }
            let (host, received, expected) = ("a node".into(), this.rest.offset, this.rest.end());
            let part = this.next(RESTART_TAKES).await;
            Ok(Some((part.ok_or(OriginError::Truncated { host, received, expected, source: None })?, this)))
        };
        Some(Stream::Supplied(stream::iter([Ok(first)]).chain(stream::try_unfold(this, next)).boxed()))
    }

    /// `wait` is the time for which a missing offer is waited for.
    async fn next(&mut self, wait: Duration) -> Option<Bytes> {
        let mut failed = 0;
        while failed < MAX_ATTEMPTS {
            let mut asked = None;
            if self.source.is_none() {
                // Nodes usually share their mirrors, so another node alone would not help.
                let skips_mirrors =
                    self.rest.length == self.layer.size && self.reads.suppliers.was_wrong(&self.layer);
                let wanted = SupplyRequest { range: self.rest, accepts_url: self.accepts_url, skips_mirrors };
                let node =
                    timeout(wait, self.reads.suppliers.wait_for(&self.layer, self.obstacle)).await.ok()?;
                self.turn = None;
                if !self.accepts_url && self.rest.length <= MAX_PART_BYTES {
                    self.turn = Some(node.samples.clone().lock_owned().await);
                }
                let answer = node.supplier.request(wanted).await;
                asked = Some(node.name.clone());
                self.source = Some(Supplying::Node(node, answer));
            }
            match self.receive().await {
                Ok(mut part) => {
                    if let Some(node) = asked {
                        self.reads.suppliers.note_supply(&self.layer, node, self.obstacle);
                    }
                    part.truncate(usize::try_from(self.rest.length).unwrap_or(usize::MAX));
                    let length = part.len() as u64;
                    self.rest = ByteRange::new(self.rest.offset + length, self.rest.length - length);
                    return Some(part);
                }
                Err(error) => {
                    tracing::info!(layer = %self.layer.digest, error, "a node failed to supply a layer");
                    match self.source.take() {
                        Some(Supplying::Node(node, _)) => {
                            self.reads.suppliers.withdraw(self.layer.task(), &node.supplier)
                        }
                        // A URL that has worked has probably expired. One that never did is not for this host.
                        _ => self.accepts_url &= asked.is_none(),
                    }
                    failed += 1;
                }
            }
        }
        None
    }

    async fn receive(&mut self) -> Result<Bytes, String> {
        let Self { reads, layer, rest, accepts_url, source, .. } = self;
        if let Some(Supplying::Node(_, answer)) = source {
            let url = match timeout(ANSWER_TIMEOUT, answer.recv()).await {
                Ok(Some(Supplied::Bytes(part))) if !part.is_empty() => {
                    reads.metrics.received(Source::node, part.len() as u64);
                    reads.rates.download.pay(part.len()).await;
                    return Ok(part);
                }
                Ok(Some(Supplied::Url(url))) if *accepts_url => url,
                Ok(Some(Supplied::Failed(why))) => return Err(why),
                _ => return Err("it has left, or sends nothing".into()),
            };
            let origin = Origin::clone(&reads.origin).hurried();
            *source = None;
            let opening =
                RangedBlob::open_at(&origin, layer, &url, rest.offset, reads.config.layer_connections);
            let blob = timeout(SLOW_FAILURE, opening).await.map_err(|_| "the lent URL does not answer")?;
            *source = Some(Supplying::Url(blob.map_err(|error| chain(&error))?.into_stream()));
        }
        let Some(Supplying::Url(parts)) = source else { return Err("no node was asked".into()) };
        let part = parts.next().await.ok_or("the blob has ended")?.map_err(|error| chain(&error))?;
        reads.count_origin_bytes(layer.task(), part.len()).await;
        Ok(part)
    }
}

impl OriginReads {
    /// Answers a seed's requests for the layer's blob on one connection, for as long as it is polled.
    /// The node reads with its own login and registry settings.
    pub async fn supply(&self, supply: Option<Supply>, content: &Content) -> std::convert::Infallible {
        if let (Some(supply), Content::Layer(layer)) = (supply, content) {
            supply.answer(|wanted| self.answer(layer.clone(), wanted)).await;
        }
        std::future::pending().await
    }

    /// With `skips_mirrors`, the whole blob is read from the registry itself if that can be reached.
    fn answer(
        &self,
        layer: LayerRef,
        SupplyRequest { range, accepts_url, skips_mirrors }: SupplyRequest,
    ) -> BoxStream<'static, Supplied> {
        let this = self.clone();
        let answer = async move {
            // The seed asks another node if this one fails.
            let origin = Origin::clone(&this.origin).hurried();
            if accepts_url && let Some(url) = RangedBlob::location(&origin, &layer).await? {
                return Ok(stream::iter([Ok(Supplied::Url(url))]).boxed());
            }
            let is_download =
                range.end() >= layer.size && (range.offset == 0 || range.length > MAX_PART_BYTES);
            let parts = match is_download {
                true if skips_mirrors && range.offset == 0 => {
                    parts_of(this.origin.open_blob_at_registry(&layer).await?)
                }
                true => RangedBlob::open(&this.origin, &layer, range.offset, this.config.layer_connections)
                    .await?
                    .into_stream(),
                false => {
                    let part = ByteRange::new(range.offset, range.length.min(MAX_PART_BYTES));
                    stream::iter([origin.read_part(&layer, part).await.map(Bytes::from)]).boxed()
                }
            };
            let count = move |part: Bytes| {
                let (this, task) = (this.clone(), layer.task());
                async move {
                    this.count_origin_bytes(task, part.len()).await;
                    Ok(Supplied::Bytes(part))
                }
            };
            Ok(parts.and_then(count).boxed())
        };
        let failed = |error: OriginError| Supplied::Failed(chain(&error));
        answer.try_flatten_stream().map(move |part| part.unwrap_or_else(failed)).boxed()
    }
}
