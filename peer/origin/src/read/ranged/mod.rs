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
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::share::RangeMemory;
pub use self::share::spare_for_ranges;
use self::widening::Widening;
use crate::error::OriginError;
use crate::net::Host;

/// An empty part of a download stands for this many bytes that had to be received again.
const SKIPPED_BYTES: usize = 256 << 10;
/// A lead that is at most this far behind catches up sooner than a new request is answered.
const NEAR_BYTES: u64 = 1 << 20;
/// When a server has no connection for a retry, later ranges are given up. That may lose this part of the content in all.
const LOST_PART: u64 = 100;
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
    /// The bytes of ranges that were given up for a retry.
    lost_bytes: u64,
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
    state: Arc<SectionState>,
    task: JoinSet<()>,
    memory: Option<RangeMemory>,
}

/// The state of a section's task.
struct SectionState {
    /// The bytes that the origin has yet to send.
    coming_bytes: AtomicU64,
    has_failed: AtomicBool,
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
            lost_bytes: 0,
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
                Some(Err(error)) => break Some(error),
                None => break None,
            };
            range.rest.start += part.len() as u64;
            if range.rest.start > position {
                return Some(part.slice((position - at) as usize..));
            }
        };
        self.retry_first(error).await?;
        Box::pin(self.read_range()).await
    }

    /// Requests the rest of the first range again. `None` if it has failed twice, and the download continues on its lead.
    async fn retry_first(&mut self, error: Option<OriginError>) -> Option<()> {
        let (failed, is_full) = (self.ranges.pop_front()?, error.as_ref().is_some_and(is_full));
        if failed.is_retry {
            let may_wait = is_full && self.lead.offset() != self.position;
            // A later range may have taken the server's last connection.
            let Some(later) = self.ranges.iter_mut().find(|range| may_wait && !range.parts.is_closed())
            else {
                // Without a running range, a 429 is a limit on requests and not on connections.
                if error.as_ref().is_some_and(is_bare_429)
                    && self.ranges.iter().all(|range| range.parts.is_closed())
                {
                    self.widening.host().inspect(|host| host.width.note_quota());
                }
                let error = error.map_or_else(|| "its task has ended".into(), |error| error.to_string());
                tracing::info!(error, "failed to download a range; continuing over one connection");
                self.ranges.clear();
                self.widening.note_failure();
                return None;
            };
            later.task.join_next().await;
        }
        // The others may have been too many for the server. They are requested again in their turn, if that loses little.
        while let Some(last) = self.ranges.back() {
            if !last.state.has_failed.load(Relaxed) {
                let received = last.rest.end - last.rest.start - last.state.coming_bytes.load(Relaxed);
                if !is_full || failed.is_retry || self.lost_bytes + received > self.size / LOST_PART {
                    break;
                }
                self.lost_bytes += received;
            }
            self.ranges.pop_back();
        }
        let again = self.section(self.position, Run::Missing { end: failed.rest.end }, failed.memory);
        self.ranges.push_front(Section { is_retry: true, ..again });
        Some(())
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
        let Some(plan) = share.plan(has_lead && self.ranges.is_empty()) else { return };
        // A failed range counts too, so that no later one takes the connection that its retry needs.
        let is_running = |range: &&Section| !range.parts.is_closed() || range.state.has_failed.load(Relaxed);
        let running = self.ranges.iter().filter(is_running).count();
        for _ in running + usize::from(has_lead)..plan.connections {
            let first = self.position + if has_lead { plan.short_bytes } else { 0 };
            let start = self.ranges.back().map_or(first, |range| range.rest.end);
            let coming = self.ranges.iter().map(|range| range.state.coming_bytes.load(Relaxed)).sum();
            let bytes = plan.range_bytes(coming, self.size.saturating_sub(start));
            if start >= self.size || !plan.has_room(self.ranges.len(), start - self.position, bytes) {
                return;
            }
            let run = self.claim(start, bytes);
            let (Run::Missing { end } | Run::Fetched { end, .. }) = run;
            let memory = plan.reserve(self.ranges.len(), end - start);
            self.ranges.push_back(self.section(start, run, Some(memory)));
        }
    }

    fn claim(&self, start: u64, bytes: u64) -> Run {
        let end = self.size.min(start + bytes);
        self.fetched.as_ref().map_or(Run::Missing { end }, |fetched| fetched.claim(start..end))
    }

    fn section(&self, start: u64, run: Run, memory: Option<RangeMemory>) -> Section {
        let (end, fetched) = match run {
            Run::Missing { end } => (end, None),
            Run::Fetched { end, bytes } => (end, Some(bytes)),
        };
        let (response, host) = (self.lead.response.fork(start..end), self.widening.host());
        let ((send, parts), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
        let coming_bytes = AtomicU64::new(if fetched.is_some() { 0 } else { end - start });
        let state = Arc::new(SectionState { coming_bytes, has_failed: false.into() });
        let own = state.clone();
        task.spawn(async move {
            if let Some(bytes) = OptionFuture::from(fetched).await.flatten() {
                return drop(send.send(Ok(bytes)));
            }
            if let Err(error) = read_section(response, host, &send, &own.coming_bytes).await {
                own.has_failed.store(true, Relaxed);
                let _ = send.send(Err(error));
            }
        });
        Section { rest: start..end, parts, is_retry: false, state, task, memory }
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
    coming_bytes: &AtomicU64,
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
        coming_bytes.store(coming_bytes.load(Relaxed).saturating_sub(part.len() as u64), Relaxed);
        let _ = send.send(Ok(part));
    };
    drop(open);
    match width {
        Some(width) if is_full(&error) => width.note_full(),
        Some(width) => width.back_off(),
        None => {}
    }
    Err(error)
}

/// True for the answers of a server that limits its connections.
fn is_full(error: &OriginError) -> bool {
    matches!(error, OriginError::Refused { status, .. } if *status == 503) || is_bare_429(error)
}

fn is_bare_429(error: &OriginError) -> bool {
    matches!(
        error,
        OriginError::RateLimited { retry_after: None, .. }
            | OriginError::FileRateLimited { retry_after: None, .. }
    )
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
