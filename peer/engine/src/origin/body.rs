//! The body of an origin's reply, pumped into a blocking reader.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_origin::{BlobStream, OriginError};
use d7y_peer_core::policy::is_origin_the_limit;
use d7y_types::TaskId;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::failure::{OpenFailure, internal, of_origin};
use crate::metrics::Source;
use crate::origin::OriginReads;
use crate::progress::meter::Meter;

/// Body parts between the network and the builder: about 16 x 16 KiB.
const READ_AHEAD: usize = 16;

pub type Parts = BoxStream<'static, Result<Bytes, OriginError>>;
pub type BlobParts = BoxStream<'static, io::Result<Bytes>>;

pub enum Stream {
    /// A blob or file from its origin, over one connection or several.
    Ranges(Parts),
    /// A blob that a node supplies, or may come to supply. It is counted and paid for where it is received.
    Supplied(Parts),
    /// A blob that comes through peers.
    Peers(Parts),
    /// A blob that is on this host already, or whose download is counted elsewhere.
    Local(Parts),
}

impl From<BlobStream> for Stream {
    fn from(blob: BlobStream) -> Self {
        Self::Ranges(parts_of(blob))
    }
}

pub(super) fn parts_of(blob: BlobStream) -> Parts {
    // Boxed, because the state is moved for each part.
    let next = async |mut blob: Box<BlobStream>| Some((blob.next().await?, blob));
    stream::unfold(Box::new(blob), next).boxed()
}

/// Without a part and without another sign of life whoever passes a blob on is left.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// A check that returns true when the peer that passes a blob on has shown life since the last call.
pub type IsAlive = Box<dyn FnMut() -> bool + Send>;

/// Passes the parts on, and fails unless they end after `expected` bytes.
fn complete(parts: BlobParts, expected: u64, is_alive: IsAlive) -> Parts {
    let next = move |(mut parts, received, mut is_alive): (BlobParts, u64, IsAlive)| async move {
        let part = loop {
            match timeout(PART_TIMEOUT, parts.next()).await {
                Ok(Some(Ok(part))) => break part,
                Ok(None) if received == expected => return Ok(None),
                Err(_) if is_alive() => {}
                // It says nothing of what has come.
                _ => {
                    let host = "a peer".into();
                    return Err(OriginError::Truncated { host, received, expected, source: None });
                }
            }
        };
        let received = received + part.len() as u64;
        Ok(Some((part, (parts, received, is_alive))))
    };
    stream::try_unfold((parts, 0, is_alive), next).boxed()
}

impl Stream {
    /// Nothing when none of so many bytes comes.
    pub async fn from_peers(parts: BlobParts, expected: u64, is_alive: IsAlive) -> Option<Self> {
        let mut parts = complete(parts, expected, is_alive);
        let first = parts.next().await?.ok()?;
        Some(Self::Peers(stream::iter([Ok(first)]).chain(parts).boxed()))
    }

    pub fn local(parts: BlobParts, expected: u64) -> Self {
        Self::Local(complete(parts, expected, Box::new(|| true)))
    }

    pub fn of(bytes: Vec<u8>) -> Self {
        Self::Ranges(stream::iter([Ok(bytes.into())]).boxed())
    }

    pub async fn into_vec(mut self) -> Result<Vec<u8>, OriginError> {
        let mut all = Vec::new();
        while let Some(part) = self.next().await {
            all.extend_from_slice(&part?);
        }
        Ok(all)
    }

    /// The same bytes, which are also sent to `copy` for as long as it takes them.
    pub fn copied_to(self, copy: mpsc::Sender<Bytes>) -> Self {
        let next = |(mut stream, copy): (Self, mpsc::Sender<Bytes>)| async move {
            let part = stream.next().await?;
            if let Ok(bytes) = &part {
                let _ = copy.send(bytes.clone()).await;
            }
            Some((part, (stream, copy)))
        };
        let variant = if matches!(self, Self::Supplied(_)) { Self::Supplied } else { Self::Ranges };
        variant(stream::unfold((self, copy), next).boxed())
    }

    pub fn parts(self) -> BlobParts {
        let (Self::Ranges(parts) | Self::Supplied(parts) | Self::Peers(parts) | Self::Local(parts)) = self;
        parts.map_err(io::Error::other).boxed()
    }

    async fn next(&mut self) -> Option<Result<Bytes, OriginError>> {
        let (Self::Ranges(parts) | Self::Supplied(parts) | Self::Peers(parts) | Self::Local(parts)) = self;
        parts.next().await
    }
}

/// The content as a blocking reader. Ends where the content ends; where whoever pumps it ends before that, it fails.
pub struct Body {
    /// Nothing is the end.
    parts: mpsc::Receiver<Option<Result<Bytes, OriginError>>>,
    rest: Bytes,
    has_ended: bool,
    /// The time of the first part, and the time that was spent waiting for later ones.
    waits: Option<(Instant, Duration)>,
    /// True while the reader could take the content faster than it comes.
    pub is_the_limit: Arc<AtomicBool>,
    /// The reason why the content ended early, when it was the origin's fault.
    pub failure: Option<OriginError>,
}

impl Body {
    /// Reads as many bytes as there are, up to the buffer's length.
    pub(super) fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, OpenFailure> {
        let mut filled = 0;
        while filled < buffer.len() {
            match (self.read(&mut buffer[filled..]), &self.failure) {
                (Ok(0), _) => break,
                (Ok(bytes), _) => filled += bytes,
                (Err(_), Some(origin)) => return Err(of_origin(origin)),
                (Err(error), None) => return Err(internal(error)),
            }
        }
        Ok(filled)
    }

    fn receive(&mut self) -> Option<Option<Result<Bytes, OriginError>>> {
        let began = Instant::now();
        let part = self.parts.blocking_recv();
        let now = Instant::now();
        let (first, waited) =
            self.waits.map_or((now, Duration::ZERO), |(first, waited)| (first, waited + (now - began)));
        self.waits = Some((first, waited));
        self.is_the_limit.store(is_origin_the_limit(waited, now - first), Ordering::Relaxed);
        part
    }
}

impl Read for Body {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            if self.has_ended {
                return Ok(0);
            }
            match self.receive() {
                None => return Err(io::Error::other("the download from the origin was cancelled")),
                Some(None) => self.has_ended = true,
                Some(Some(Ok(part))) => self.rest = part,
                Some(Some(Err(error))) => {
                    self.failure = Some(error.clone());
                    return Err(io::Error::other(error));
                }
            }
        }
        let count = self.rest.len().min(out.len());
        out[..count].copy_from_slice(&self.rest.split_to(count));
        Ok(count)
    }
}

impl OriginReads {
    /// Counts bytes from an origin in the metrics, and waits as the rate limits require.
    pub(super) async fn count_origin_bytes(&self, task: TaskId, bytes: usize) {
        self.metrics.received_of(task, Source::origin, bytes as u64);
        self.rates.back_to_source.pay(bytes).await;
        self.rates.pay(task, bytes as u64).await;
    }

    /// Pumps the content into `work` on the blocking pool.
    pub(super) async fn pump<T: Send + 'static>(
        &self,
        task: TaskId,
        mut stream: Stream,
        meter: &Meter,
        work: impl FnOnce(Body) -> Result<T, OpenFailure> + Send + 'static,
    ) -> Result<T, OpenFailure> {
        let (parts, received) = mpsc::channel(READ_AHEAD);
        let (rest, waits, is_the_limit, failure) = Default::default();
        let body = Body { parts: received, rest, has_ended: false, waits, is_the_limit, failure };
        let work = meter.spawn_blocking(move || work(body));
        loop {
            let part = meter.waiting(stream.next()).await;
            match (part.as_ref().and_then(|part| part.as_ref().ok()), &mut stream) {
                (None, _) | (_, Stream::Local(_)) => {}
                // What comes through peers is counted and paid for where it is received.
                (Some(part), Stream::Peers(_)) => {
                    meter.received_from_peers(part.len() as u64);
                    self.metrics.tally.received(task, Source::node, part.len() as u64);
                }
                (Some(part), Stream::Supplied(_)) => meter.received(part.len() as u64),
                (Some(part), _) => {
                    meter.received(part.len() as u64);
                    self.count_origin_bytes(task, part.len()).await;
                }
            }
            let is_last = !matches!(part, Some(Ok(_)));
            // The builder gave up: its error says why.
            if parts.send(part).await.is_err() || is_last {
                break;
            }
        }
        drop(parts);
        work.await.map_err(internal)?
    }
}
