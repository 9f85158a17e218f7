//! Reads a blob or file in order, over as many connections as raise the rate (`docs/adr/0053`).
//!
//! A download begins as one plain request, and ranges are only an optimisation. Its *lead*, a response that runs to the end of the
//! content, stays open while ranges are read. If the origin stops answering requests, for example because a password has expired, the
//! download goes on with the lead.
//!
//! [`Ranged`] joins the lead and the ranges. `widening` decides when ranges begin, `probe` tests them first, and `share` divides a
//! host's connections and the memory among downloads.

mod probe;
mod share;
#[cfg(test)]
mod tests;
mod widening;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::{SemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::widening::Widening;
use crate::error::OriginError;
use crate::net::Host;

/// An empty part of a download stands for this many bytes that had to be received again.
const SKIPPED_BYTES: usize = 256 << 10;
/// A lead that is at most this far behind catches up sooner than a new request is answered.
const NEAR_BYTES: u64 = 1 << 20;
/// A waiting lead is replaced when it is this far behind, or an eighth of the content if that is more. Falling back to it costs that
/// much, and each lead that is dropped costs the contents of its socket buffers.
const RENEW_BYTES: u64 = 256 << 20;
const RENEW_PART: u64 = 8;
/// It is also replaced after this time, because servers close a connection that takes nothing for 20 s or a minute.
const RENEW_AFTER: Duration = Duration::from_secs(15);

/// The bytes of a download in order, unverified. It ends after the last byte, or after an error.
///
/// An empty part shows that the origin is sending bytes that were received before: see [`cost_of`].
pub type BodyStream = BoxStream<'static, Result<Bytes, OriginError>>;

/// The bytes that a part of a [`BodyStream`] has cost its origin.
pub fn cost_of(part: &[u8]) -> usize {
    if part.is_empty() { SKIPPED_BYTES } else { part.len() }
}

/// Parts of the content that the caller fetches ahead of a download. The download takes them from there instead of the origin.
pub trait Fetched: Send + Sync {
    /// The first run of a range that the download is about to read. The caller begins no fetch before the end of that run.
    fn claim(&self, wanted: Range<u64>) -> Run;
}

/// The ways in which a download may use ranges.
#[derive(Default)]
pub struct RangeUse {
    /// A fixed number of connections. By default there are as many as raise the rate.
    pub connections: Option<usize>,
    pub fetched: Option<Arc<dyn Fetched>>,
}

/// Each begins where the range does, and is not empty.
pub enum Run {
    Missing {
        end: u64,
    },
    /// It may end after the range. If `bytes` gives nothing, the run is read from the origin.
    Fetched {
        end: u64,
        bytes: BoxFuture<'static, Option<Bytes>>,
    },
}

/// A read of a blob or file over one connection at a time, which resumes what breaks off.
pub(crate) trait Response: Send + Sized + 'static {
    /// The next bytes, never empty. `None` after the last one.
    fn read(&mut self) -> impl Future<Output = Result<Option<Bytes>, OriginError>> + Send;
    /// The offset of the next bytes.
    fn offset(&self) -> u64;
    /// The host that is sending the bytes.
    fn host(&self) -> Option<Arc<Host>>;
    /// True when ranges beside this response would cost the origin too much.
    fn is_alone(&self) -> bool;
    /// A read of another range of the same content. It makes two attempts, and fails if the server ignores ranges.
    fn fork(&self, range: Range<u64>) -> Self;
    /// Gives a fork the retries and the mirrors of `lead`.
    fn succeed(&mut self, lead: &Self);
    /// Makes a new connection begin at `offset`, if that lies ahead.
    fn resume_at(&mut self, offset: u64);
}

pub(crate) struct Ranged<R> {
    position: u64,
    size: u64,
    lead: Lead<R>,
    /// The lead that takes over at its offset, if its request succeeds.
    next_lead: Option<(u64, JoinSet<Option<Lead<R>>>)>,
    /// The position and the time at which the lead was last read or replaced.
    renewed: (u64, Instant),
    /// The position at which a new lead was refused, so that the old one has to catch up.
    refused_at: Option<u64>,
    /// Consecutive. The lead reads up to the first.
    ranges: VecDeque<Section>,
    widening: Widening,
    fetched: Option<Arc<dyn Fetched>>,
}

struct Lead<R> {
    response: R,
    /// The first part of a new lead.
    unread: Bytes,
}

/// A range that is being downloaded, or waits in memory.
struct Section {
    /// The bytes that have not been taken from `parts`.
    rest: Range<u64>,
    /// The length of the range bounds the queue.
    parts: mpsc::UnboundedReceiver<Result<Bytes, OriginError>>,
    is_retry: bool,
    has_failed: Arc<OnceLock<()>>,
    _task: JoinSet<()>,
    memory: Option<SemaphorePermit<'static>>,
}

impl<R: Response> Ranged<R> {
    /// Reads on from `response`, which runs to the end. Without a `size` no ranges are used.
    pub fn download(
        response: R,
        size: Option<u64>,
        RangeUse { connections, fetched }: RangeUse,
    ) -> BodyStream {
        let position = response.offset();
        let ranged = Self {
            position,
            size: size.unwrap_or(u64::MAX),
            lead: Lead { response, unread: Bytes::new() },
            next_lead: None,
            renewed: (position, Instant::now()),
            refused_at: None,
            ranges: VecDeque::new(),
            fetched: fetched.filter(|_| size.is_some()),
            widening: Widening::new(size.map_or(0, |size| size.saturating_sub(position)), connections),
        };
        let next = async |mut it: Box<Self>| Ok(it.next().await?.map(|part| (part, it)));
        stream::try_unfold(Box::new(ranged), next).boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        while self.ranges.pop_front_if(|range| range.rest.end <= self.position).is_some() {}
        if self.position == self.size && self.lead.offset() < self.size {
            return Ok(None);
        }
        self.renew_lead();
        self.request_ranges();
        if self.ranges.is_empty()
            && self.position < self.size
            && let run @ Run::Fetched { .. } = self.claim(self.position, NEAR_BYTES)
        {
            self.ranges.push_back(self.section(self.position, run, None));
        }
        let part = match self.read_range().await {
            Some(part) => Some(part),
            None => self.read_lead().await?,
        };
        self.position += part.as_ref().map_or(0, |part| part.len() as u64);
        Ok(part)
    }

    /// New bytes from the first range. While the lead is at the position, it waits for no range.
    async fn read_range(&mut self) -> Option<Bytes> {
        let (position, has_lead) = (self.position, self.lead.offset() == self.position);
        let range = self.ranges.front_mut().filter(|range| range.rest.start <= position)?;
        let error = loop {
            if has_lead && range.parts.is_empty() && !range.parts.is_closed() {
                return None;
            }
            let (at, part) = match range.parts.recv().await {
                Some(Ok(part)) => (range.rest.start, part),
                Some(Err(error)) => break error.to_string(),
                None => break "its task has ended".into(),
            };
            range.rest.start += part.len() as u64;
            if range.rest.start > position {
                return Some(part.slice((position - at) as usize..));
            }
        };
        let failed = self.ranges.pop_front()?;
        if failed.is_retry {
            tracing::info!(error, "failed to download a range; continuing over one connection");
            self.ranges.clear();
            self.widening.note_failure();
            return None;
        }
        // The others may have been too many for the server, and have ended by now.
        while self.ranges.pop_back_if(|range| range.has_failed.get().is_some()).is_some() {}
        let again = self.section(position, Run::Missing { end: failed.rest.end }, failed.memory);
        self.ranges.push_front(Section { is_retry: true, ..again });
        Box::pin(self.read_range()).await
    }

    /// New bytes from the lead, or an empty part while it catches up.
    async fn read_lead(&mut self) -> Result<Option<Bytes>, OriginError> {
        let position = self.position;
        let is_far = self.lead.offset() + NEAR_BYTES < position;
        if is_far && !self.lead.response.is_alone() && self.refused_at != Some(position) {
            match Lead::open(self.lead.response.fork(position..self.size)).await {
                Some(lead) => self.lead.replace(lead),
                None => self.refused_at = Some(position),
            }
        }
        self.lead.response.resume_at(position);
        let (began, mut skipped) = (Instant::now(), 0);
        while skipped < SKIPPED_BYTES {
            let Some(part) = self.lead.read().await? else { return Ok(None) };
            let new = self.lead.offset().saturating_sub(position) as usize;
            if new > 0 {
                let part = part.slice(part.len() - new..);
                self.widening.note_part(&self.lead.response, &part, began.elapsed(), self.size);
                self.renewed = (position, Instant::now());
                return Ok(Some(part));
            }
            skipped += part.len();
        }
        Ok(Some(Bytes::new()))
    }

    fn request_ranges(&mut self) {
        let Some(share) = self.widening.share() else { return };
        let has_lead = self.lead.offset() == self.position;
        let Some(plan) = share.plan(has_lead && self.ranges.is_empty(), self.size - self.position) else {
            return;
        };
        // A failed range counts too, so that no later one takes the connection that its retry needs.
        let is_running = |range: &&Section| !range.parts.is_closed() || range.has_failed.get().is_some();
        let running = self.ranges.iter().filter(is_running).count();
        for _ in running + usize::from(has_lead)..plan.connections {
            let first = self.position + if has_lead { plan.range_bytes } else { 0 };
            let start = self.ranges.back().map_or(first, |range| range.rest.end);
            if start >= self.size {
                return;
            }
            // Runs that were fetched before can be much shorter than a range.
            let queued = (start - self.position).div_ceil(plan.range_bytes).min(self.ranges.len() as u64);
            let Some(mut memory) = plan.reserve(queued as usize) else { return };
            let run = self.claim(start, plan.range_bytes);
            let (Run::Missing { end } | Run::Fetched { end, .. }) = run;
            let memory = memory.split((end - start) as usize).unwrap_or(memory);
            self.ranges.push_back(self.section(start, run, Some(memory)));
        }
    }

    fn claim(&self, start: u64, bytes: u64) -> Run {
        let end = self.size.min(start + bytes);
        self.fetched.as_ref().map_or(Run::Missing { end }, |fetched| fetched.claim(start..end))
    }

    fn section(&self, start: u64, run: Run, memory: Option<SemaphorePermit<'static>>) -> Section {
        let (end, fetched) = match run {
            Run::Missing { end } => (end, None),
            Run::Fetched { end, bytes } => (end, Some(bytes)),
        };
        let (response, host) = (self.lead.response.fork(start..end), self.widening.host());
        let ((send, parts), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
        let has_failed = Arc::new(OnceLock::new());
        let failure = has_failed.clone();
        task.spawn(async move {
            if let Some(bytes) = OptionFuture::from(fetched).await.flatten() {
                return drop(send.send(Ok(bytes)));
            }
            if let Err(error) = read_section(response, host, &send).await {
                let _ = (failure.set(()), send.send(Err(error)));
            }
        });
        Section { rest: start..end, parts, is_retry: false, has_failed, _task: task, memory }
    }

    /// Keeps a waiting lead alive and near. The old one stays until the new one has answered and the position has reached it.
    fn renew_lead(&mut self) {
        if let Some((start, task)) = &mut self.next_lead {
            if *start <= self.position
                && let Some(ended) = task.try_join_next()
            {
                if let Ok(Some(lead)) = ended
                    && lead.offset() > self.lead.offset()
                {
                    self.lead.replace(lead);
                }
                self.next_lead = None;
            }
            return;
        }
        let (at, time) = self.renewed;
        let is_due =
            self.position - at >= RENEW_BYTES.max(self.size / RENEW_PART) || time.elapsed() >= RENEW_AFTER;
        let Some(start) = self.ranges.back().map(|range| range.rest.end) else { return };
        if is_due && start < self.size && (self.widening.share().is_some() || !self.lead.response.is_alone())
        {
            let mut task = JoinSet::new();
            task.spawn(Lead::open(self.lead.response.fork(start..self.size)));
            (self.next_lead, self.renewed) = (Some((start, task)), (self.position, Instant::now()));
        }
    }
}

/// Sends the parts of a range, and reports its rate or its failure to the host's width.
async fn read_section(
    mut response: impl Response,
    host: Option<Arc<Host>>,
    send: &mpsc::UnboundedSender<Result<Bytes, OriginError>>,
) -> Result<(), OriginError> {
    let (width, mut open) = (host.as_ref().map(|host| &host.width), None);
    let error = loop {
        let began = Instant::now();
        let part = match response.read().await {
            Ok(Some(part)) => part,
            Ok(None) => return Ok(()),
            Err(error) => break error,
        };
        if let Some(width) = width {
            open.get_or_insert_with(|| width.open_range());
            width.record(part.len(), began.elapsed());
        }
        let _ = send.send(Ok(part));
    };
    drop(open);
    match (width, &error) {
        (Some(width), OriginError::Refused { status, .. }) if *status == 503 => width.note_full(),
        (
            Some(width),
            OriginError::RateLimited { retry_after: None, .. }
            | OriginError::FileRateLimited { retry_after: None, .. },
        ) => width.note_full(),
        (Some(width), _) => width.back_off(),
        (None, _) => {}
    }
    Err(error)
}

impl<R: Response> Lead<R> {
    /// A response counts only once it has sent bytes.
    async fn open(mut response: R) -> Option<Self> {
        let unread = response.read().await.ok()??;
        Some(Self { response, unread })
    }

    fn replace(&mut self, mut new: Self) {
        new.response.succeed(&self.response);
        *self = new;
    }

    fn offset(&self) -> u64 {
        self.response.offset() - self.unread.len() as u64
    }

    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        match self.unread.is_empty() {
            true => self.response.read().await,
            false => Ok(Some(std::mem::take(&mut self.unread))),
        }
    }
}
