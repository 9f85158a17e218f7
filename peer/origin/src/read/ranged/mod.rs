//! Reads a blob or file in order: from object storage in parallel ranges, and from any other server in one response (`docs/adr/0021`).
//!
//! The first request decides. If it has reached storage, its response is the first range, and [`Ranged`] requests the others. `share`
//! divides a host's connections and the memory among downloads.

mod share;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use d7y_memory::Reserved;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::StatusCode;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::share::{FIRST_RANGE_BYTES, Plan, RANGE_TIME, Share};
use crate::error::OriginError;
use crate::net::Host;

/// Content up to this size gets one request from any server. Ranges would end no sooner.
const SMALL_BYTES: u64 = 16 << 20;

/// The bytes of a download in order, unverified. It ends after the last byte, or after an error.
pub type BodyStream = BoxStream<'static, Result<Bytes, OriginError>>;

/// Parts of the content that the caller fetches ahead of a download. A download in ranges takes them from there instead of the origin.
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
    /// Receives the connections with which another peer can follow all downloads from the host, whenever ranges are planned.
    pub on_width: Option<Box<dyn Fn(u32) + Send + Sync>>,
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
    /// The host that sends this first response, and the offset at which the read ends, if it is the first range from storage.
    fn first_range(&self) -> Option<(Arc<Host>, u64)>;
    /// A read of another range of the same content.
    fn fork(&self, range: Range<u64>, kind: Fork) -> Self;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fork {
    /// It makes two attempts at the storage, and fails if that ignores ranges.
    Range,
    /// The same with all attempts.
    Retry,
    /// It begins at the registry or the file's own URL, and accepts any response that contains the range.
    Rest,
}

pub(crate) struct Ranged<R> {
    position: u64,
    size: u64,
    /// Reads all that follows the last range, once `share` is `None`. Until then it is only forked.
    rest: R,
    share: Option<Share>,
    /// The end of the first range, and the time by which it should have arrived.
    first_due: (u64, Instant),
    /// Consecutive, from the position on.
    ranges: VecDeque<Section>,
    used: RangeUse,
}

/// A range that is being downloaded, or waits in memory.
struct Section {
    end: u64,
    /// The length of the range bounds the queue.
    parts: mpsc::UnboundedReceiver<Result<Bytes, OriginError>>,
    is_retry: bool,
    /// It has failed together with an earlier range, and is requested again once that has succeeded.
    may_resume: bool,
    /// The bytes that the origin has yet to send.
    coming_bytes: Arc<AtomicU64>,
    task: JoinSet<()>,
    _memory: Reserved,
}

impl RangeUse {
    /// The range that storage is asked for first, if the content from `offset` on may be read in ranges.
    pub(crate) fn first_range(&self, offset: u64, size: u64) -> Option<Range<u64>> {
        (size.saturating_sub(offset) > SMALL_BYTES && self.connections != Some(1))
            .then_some(offset..offset + FIRST_RANGE_BYTES)
    }
}

/// True for a status with which a server can refuse a range although it would send the whole content.
pub(crate) fn may_refuse_range(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 403 | 405 | 416 | 501)
}

impl<R: Response> Ranged<R> {
    /// Reads on from `first`, which is connected. `size` matters only if that is a first range.
    pub fn download(first: R, size: u64, used: RangeUse) -> BodyStream {
        let Some((host, end)) = first.first_range() else {
            let next = async |mut it: Box<R>| Ok(it.read().await?.map(|part| (part, it)));
            return stream::try_unfold(Box::new(first), next).boxed();
        };
        let position = first.offset();
        let ranged = Self {
            position,
            size,
            rest: first.fork(position..size, Fork::Rest),
            ranges: [Section::start(first, Run::Missing { end }, host.clone())].into(),
            share: Some(Share::new(host, used.connections, size - position)),
            first_due: (end, Instant::now() + RANGE_TIME),
            used,
        };
        let next = async |mut it: Box<Self>| Ok(it.next().await?.map(|part| (part, it)));
        stream::try_unfold(Box::new(ranged), next).boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        loop {
            while self.ranges.pop_front_if(|range| range.end <= self.position).is_some() {}
            self.request_ranges();
            let (has_ranges, (first_end, due)) = (self.share.is_some(), self.first_due);
            let Some(first) = self.ranges.front_mut() else {
                return if self.position == self.size { Ok(None) } else { self.rest.read().await };
            };
            tokio::select! {
                biased;
                part = first.parts.recv() => match part {
                    Some(Ok(part)) => {
                        self.position += part.len() as u64;
                        return Ok(Some(part));
                    }
                    Some(Err(error)) if error.is_outage() && has_ranges && !first.is_retry => self.retry_first().await,
                    ended => self.give_up_ranges(ended.and_then(Result::err)),
                },
                () = sleep_until(due), if has_ranges && self.position < first_end => self.request_rest().await?,
            }
        }
    }

    /// Requests all that follows the ranges in one response. The link is slow, or a scanner holds back each response.
    async fn request_rest(&mut self) -> Result<(), OriginError> {
        let start = self.ranges.back().map_or(self.size, |range| range.end);
        let Some(share) = self.share.take().filter(|_| start < self.size) else { return Ok(()) };
        self.rest = self.rest.fork(start..self.size, Fork::Rest);
        let bytes = Box::pin(std::future::ready(self.rest.read().await?));
        let end = self.rest.offset();
        let first_part = self.rest.fork(start..end, Fork::Range);
        self.ranges.push_back(Section::start(first_part, Run::Fetched { end, bytes }, share.host()));
        Ok(())
    }

    /// Requests the rest of the first range again once the others have ended, because they may have been too many for the server.
    async fn retry_first(&mut self) {
        for range in &mut self.ranges {
            range.task.join_next().await;
            range.may_resume = true;
        }
        self.resume(0, Fork::Retry);
    }

    /// Ends the failed range at this index with the bytes that it has, and requests its rest.
    fn resume(&mut self, index: usize, kind: Fork) {
        let (failed, Some(share)) = (&mut self.ranges[index], &self.share) else { return };
        let end = failed.end;
        failed.end -= failed.coming_bytes.swap(0, Relaxed);
        let rest = Section::start(self.rest.fork(failed.end..end, kind), Run::Missing { end }, share.host());
        self.ranges.insert(index + 1, Section { is_retry: kind == Fork::Retry, ..rest });
    }

    fn give_up_ranges(&mut self, error: Option<OriginError>) {
        let error = error.map_or_else(|| "it has ended early".into(), |error| error.to_string());
        tracing::info!(error, "failed to download a range; requesting the rest in one response");
        self.ranges.clear();
        (self.share, self.rest) = (None, self.rest.fork(self.position..self.size, Fork::Rest));
    }

    fn request_ranges(&mut self) {
        let is_retrying = self.ranges.front().is_some_and(|first| first.is_retry);
        let Some(plan) = self.share.as_ref().filter(|_| !is_retrying).map(Share::plan) else { return };
        if let Some(report) = &self.used.on_width {
            report(plan.followers_width);
        }
        let running = self.ranges.iter().filter(|range| range.is_running(plan.overlap_bytes)).count();
        for _ in running..plan.connections {
            match self.ranges.iter().position(Section::has_failed) {
                Some(index) if self.ranges[index].may_resume => self.resume(index, Fork::Range),
                None if self.add_range(&plan) => {}
                _ => return,
            }
        }
    }

    /// False if no further range is wanted now.
    fn add_range(&mut self, plan: &Plan) -> bool {
        let Some(share) = &self.share else { return false };
        let start = self.ranges.back().map_or(self.position, |range| range.end);
        let coming = self.ranges.iter().map(|range| range.coming_bytes.load(Relaxed)).sum();
        let bytes = plan.range_bytes(coming, self.size - start);
        let fits = bytes <= share.host().memory.free_bytes();
        if start == self.size || !plan.has_room(self.ranges.len(), start - self.position, fits) {
            return false;
        }
        let wanted = start..self.size.min(start + bytes);
        let missing = Run::Missing { end: wanted.end };
        let run = self.used.fetched.as_ref().map_or(missing, |fetched| fetched.claim(wanted));
        let (Run::Missing { end } | Run::Fetched { end, .. }) = run;
        let response = self.rest.fork(start..end, Fork::Range);
        self.ranges.push_back(Section::start(response, run, share.host()));
        true
    }
}

impl Section {
    fn start(response: impl Response, run: Run, host: Arc<Host>) -> Self {
        let (end, fetched) = match run {
            Run::Missing { end } => (end, None),
            Run::Fetched { end, bytes } => (end, Some(bytes)),
        };
        let ((send, parts), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
        let coming = Arc::new(AtomicU64::new(if fetched.is_some() { 0 } else { end - response.offset() }));
        let (coming_bytes, _memory) = (coming.clone(), host.memory.reserve(end - response.offset()));
        task.spawn(async move {
            if let Some(bytes) = OptionFuture::from(fetched).await.flatten() {
                return drop(send.send(Ok(bytes)));
            }
            coming.store(end - response.offset(), Relaxed);
            if let Err(error) = read_section(response, &host, &send, &coming).await {
                if error.is_outage() {
                    host.width.note_failure();
                }
                let _ = send.send(Err(error));
            }
        });
        Self { end, parts, is_retry: false, may_resume: false, coming_bytes, task, _memory }
    }

    /// True while it takes up a connection for more than its last `overlap_bytes`.
    fn is_running(&self, overlap_bytes: u64) -> bool {
        let coming = self.coming_bytes.load(Relaxed);
        !self.parts.is_closed() && (coming == 0 || coming > overlap_bytes)
    }

    fn has_failed(&self) -> bool {
        self.parts.is_closed() && self.coming_bytes.load(Relaxed) > 0
    }
}

/// Sends the parts of a range, and reports its rate to the host's width.
async fn read_section(
    mut response: impl Response,
    host: &Host,
    send: &mpsc::UnboundedSender<Result<Bytes, OriginError>>,
    coming_bytes: &AtomicU64,
) -> Result<(), OriginError> {
    let mut open = None;
    loop {
        let began = Instant::now();
        let Some(part) = response.read().await? else { return Ok(()) };
        host.width.record(part.len(), began.elapsed());
        let coming = coming_bytes.load(Relaxed).saturating_sub(part.len() as u64);
        coming_bytes.store(coming, Relaxed);
        let _ = send.send(Ok(part));
        open.get_or_insert_with(|| host.width.open_range());
    }
}
