//! Downloads a blob over several connections, for registries that limit the rate of each.
//!
//! A [`RangedBlob`] begins with one request. While `Width` finds that more connections are faster, the rest is requested in ranges, each
//! read by a task and passed on in order. Ranges go to the URL that the registry redirected to, and cost the registry no request then.
//! If a range fails, one request fetches the rest.

mod width;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use d7y_types::{ByteRange, LayerRef};
use futures_util::future::OptionFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use url::Url;

use self::width::{MAX_RANGE_BYTES, SAMPLE_TIME, Sample, Width};
use crate::blob::{BlobStream, Storage};
use crate::certs::Capability;
use crate::error::OriginError;
use crate::fetch::{Object, ObjectAsk, Want};
use crate::origin::Origin;
use crate::stats::Host;
use crate::token::Target;

/// With less than this left, a trial of more connections would end after the download.
const MIN_TRIAL_BYTES: u64 = 48 << 20;
/// The time after a 429 for which a host gets one connection per blob.
const BACK_OFF: Duration = Duration::from_secs(60);

/// The bytes that the ranges of all adaptive downloads may hold besides their first: 16 MiB and 16 MiB per core, at most 256 MiB.
static MEMORY: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new((16 + 16 * cores).min(256) << 20)
});

/// The bytes of a blob in order, unverified.
pub struct RangedBlob {
    position: u64,
    size: u64,
    /// The stream that is at `position`, until a range has taken over.
    single: Option<BlobStream>,
    /// A stream that is never read. Others are forked from it.
    template: BlobStream,
    ranges: VecDeque<Range>,
    width: Width,
    host: Option<Arc<Host>>,
    /// The bytes that all connections have received since `sampled`.
    received: Arc<AtomicU64>,
    /// The time for which the reader has waited since `sampled`.
    waited: Duration,
    sampled: Instant,
}

/// A range that is being downloaded, or waits in memory.
struct Range {
    /// The offset of its next part.
    position: u64,
    end: u64,
    /// The length of the range bounds the queue.
    parts: mpsc::UnboundedReceiver<Result<Bytes, OriginError>>,
    _task: JoinSet<()>,
    _memory: Option<SemaphorePermit<'static>>,
}

impl Range {
    /// The next part with its offset. It may be cancelled.
    async fn next(&mut self) -> Result<(u64, Bytes), String> {
        let part = self.parts.recv().await.ok_or("its task has ended")?.map_err(|error| error.to_string())?;
        self.position += part.len() as u64;
        Ok((self.position - part.len() as u64, part))
    }
}

impl RangedBlob {
    /// Starts to read the blob at `offset`, over a fixed number of `connections` or as many as help.
    ///
    /// # Errors
    /// As [`Origin::open_blob`].
    pub async fn open(
        origin: &Origin,
        layer: &LayerRef,
        offset: u64,
        connections: Option<usize>,
    ) -> Result<Self, OriginError> {
        Self::open_with(origin, layer, offset, connections, Storage::default()).await
    }

    /// The same from a `url` that [`Self::location`] has returned on another peer. The registry gets no request.
    ///
    /// # Errors
    /// The URL is invalid, or its first request fails.
    pub async fn open_at(
        origin: &Origin,
        layer: &LayerRef,
        url: &str,
        offset: u64,
        connections: Option<usize>,
    ) -> Result<Self, OriginError> {
        let is_plain = |url: &Url| ["http", "https"].contains(&url.scheme()) && url.username().is_empty();
        let url =
            Url::parse(url).ok().filter(is_plain).ok_or_else(|| OriginError::Url("a lent URL".into()))?;
        Self::open_with(origin, layer, offset, connections, Storage::lent(url)).await
    }

    /// The URL on another host to which the registry redirects this peer for the blob. It is usually signed, and opens only that blob.
    ///
    /// # Errors
    /// As [`Origin::open_blob`].
    pub async fn location(origin: &Origin, layer: &LayerRef) -> Result<Option<String>, OriginError> {
        let mut route = origin.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let ask = ObjectAsk { object: Object::Blob(layer.digest), want: Want::Part(ByteRange::new(0, 1)) };
        loop {
            let (endpoint, patience) = route.next().await?;
            match origin.fetcher.get(Target { endpoint, repository: &layer.repository }, ask, patience).await
            {
                Ok(reply) => return Ok((!endpoint.owns(&reply.url)).then(|| reply.url.into())),
                Err(error) => route.after(error)?,
            }
        }
    }

    /// Ends after the last byte, or after an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Bytes, OriginError>> {
        let next = async |mut blob: Self| Ok(blob.next().await?.map(|part| (part, blob)));
        stream::try_unfold(self, next).boxed()
    }

    async fn open_with(
        origin: &Origin,
        layer: &LayerRef,
        offset: u64,
        connections: Option<usize>,
        storage: Storage,
    ) -> Result<Self, OriginError> {
        let size = layer.size;
        let is_large = size.saturating_sub(offset) > 2 * MAX_RANGE_BYTES;
        let mut width = if is_large { Width::new(connections) } else { Width::new(Some(1)) };
        let end = if width.connections() > 1 { offset + MAX_RANGE_BYTES } else { size };
        let route = origin.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let first =
            BlobStream::open(origin.fetcher.clone(), layer.clone(), route, offset..end, storage).await?;
        // The server has ignored the range.
        if first.end() > end {
            width = Width::new(Some(1));
        }
        let (template, host, sampled) = (first.fork(0..0), first.host(), Instant::now());
        let (ranges, received, waited) = Default::default();
        Ok(Self {
            position: offset,
            size,
            single: Some(first),
            template,
            ranges,
            width,
            host,
            received,
            waited,
            sampled,
        })
    }

    async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        self.adapt();
        self.request_ranges();
        let began = Instant::now();
        let part = self.receive().await?;
        self.waited += began.elapsed();
        self.position += part.as_ref().map_or(0, |part| part.len() as u64);
        Ok(part)
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, OriginError> {
        loop {
            let position = self.position;
            self.ranges.retain(|range| range.end > position);
            // It may hold the connection slot that the next range waits for.
            self.single.take_if(|single| single.end() == position);
            if position == self.size {
                return Ok(None);
            }
            let range = self.ranges.front_mut().filter(|range| range.position <= position);
            if range.is_none() && self.single.is_none() {
                self.single = Some(self.template.fork(position..self.size));
            }
            // The single stream goes on until the range has a connection, which a limit on connections may never give it.
            let (from_range, from_single) =
                (range.map(Range::next), self.single.as_mut().map(BlobStream::next));
            tokio::select! {
                biased;
                Some(part) = OptionFuture::from(from_range) => match part {
                    Ok((offset, part)) if offset + part.len() as u64 > position => {
                        self.single = None;
                        return Ok(Some(part.slice((position - offset) as usize..)));
                    }
                    // The single stream has run past it.
                    Ok(_) => {}
                    Err(error) => {
                        tracing::info!(error, "failed to download a range of a layer; using one connection");
                        self.ranges.clear();
                        self.width.give_up();
                    }
                },
                Some(part) = OptionFuture::from(from_single) => {
                    let part = part.transpose()?;
                    self.received.fetch_add(part.as_ref().map_or(0, |part| part.len() as u64), Ordering::Relaxed);
                    return Ok(part);
                }
            }
        }
    }

    fn adapt(&mut self) {
        let elapsed = self.sampled.elapsed();
        if elapsed < SAMPLE_TIME {
            return;
        }
        if let Some(single) = self.single.as_ref().filter(|single| single.host().is_some()) {
            (self.template, self.host) = (single.fork(0..0), single.host());
        }
        self.sampled = Instant::now();
        self.width.note(Sample {
            bytes: self.received.swap(0, Ordering::Relaxed),
            elapsed,
            waited: std::mem::take(&mut self.waited),
            may_try: self.size - self.position >= MIN_TRIAL_BYTES,
            is_throttled: self.host.as_ref().is_some_and(|host| host.was_paused(BACK_OFF)),
        });
    }

    fn request_ranges(&mut self) {
        let (connections, length) = (self.width.connections(), self.width.range_bytes());
        while connections > 1 && self.ranges.len() + usize::from(self.single.is_some()) < connections {
            let after_single =
                self.single.as_ref().map_or(self.position, |it| it.end().min(self.position + length));
            let start = self.ranges.back().map_or(after_single, |range| range.end);
            // Without any range, the download would open and drop a single stream each time that memory is short.
            let is_free = self.width.is_fixed() || self.ranges.is_empty();
            let memory = MEMORY.try_acquire_many(if is_free { 0 } else { length as u32 }).ok();
            if start >= self.size || memory.is_none() {
                return;
            }
            let end = self.size.min(start + length);
            let (mut stream, received) = (self.template.fork_range(start..end), self.received.clone());
            let ((send, parts), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
            task.spawn(async move {
                while let Some(part) = stream.next().await {
                    received.fetch_add(part.as_ref().map_or(0, |part| part.len() as u64), Ordering::Relaxed);
                    let _ = send.send(part);
                }
            });
            self.ranges.push_back(Range { position: start, end, parts, _task: task, _memory: memory });
        }
    }
}
