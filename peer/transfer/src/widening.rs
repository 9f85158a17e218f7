//! Decides how many connections a client joins to each connection to a parent.
//!
//! [`ParentWidth`] measures all of a peer's connections to parents together, and divides its connections among the busy ones.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use d7y_concurrency::{Limits, Width};
use d7y_identity::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::codec::{Header, MAX_PAYLOAD_BYTES, WireError, read_frame};
use crate::wire::Reader;

/// A connection reports to the width after this many bytes, or after waiting this long.
const REPORT_BYTES: u64 = 256 << 10;
const REPORT_WAIT: Duration = Duration::from_millis(10);
/// The interval between two decisions for one connection.
pub(crate) const DECIDE_EVERY: Duration = Duration::from_millis(50);
/// A connection is busy for this long after it has waited for a third of such an interval.
const BUSY_FOR: Duration = Duration::from_secs(2);
/// No connection is joined before this many bytes have come. A short transfer ends before the handshakes would pay.
const MIN_BYTES: u64 = 1 << 20;
/// A new connection needs about this many round trips until it is of use. A sample lasts twice as long.
const SLOW_START_ROUND_TRIPS: u32 = 4;

/// The connections that a peer may have to its parents for bulk data. Clones share them.
#[derive(Debug, Clone)]
pub struct ParentWidth(Arc<BusyParents>);

#[derive(Debug)]
struct BusyParents {
    me: Identity,
    width: Mutex<Width>,
    began: Instant,
    busy: AtomicUsize,
}

/// The traffic of one connection and of those that are joined to it.
#[derive(Debug)]
pub(crate) struct Traffic {
    width: ParentWidth,
    bytes: AtomicU64,
    waited_us: AtomicU64,
    /// The chunks that were requested and have not come, and the number of joined connections.
    open_chunks: AtomicUsize,
    joined: AtomicUsize,
}

/// One connection's claim on the width.
#[derive(Debug)]
pub(crate) struct WidthShare {
    pub traffic: Arc<Traffic>,
    decided: Instant,
    busy_until: Option<Instant>,
}

/// A connection's reader, which measures its waits for bytes that the server has.
#[derive(Debug)]
pub(crate) struct Metered {
    pub reader: Reader,
    pub traffic: Option<Arc<Traffic>>,
    is_joined: bool,
    is_in_frame: bool,
    waiting_since: Option<Instant>,
    /// A read fails after this long without a byte. That tells a sender that hangs from one whose frames take long.
    silence: Duration,
    silence_ends: Option<Pin<Box<Sleep>>>,
    /// Not reported yet.
    bytes: u64,
    waited: Duration,
}

impl ParentWidth {
    pub fn new(me: Identity) -> Self {
        let (width, began, busy) =
            (Mutex::new(Width::new(Limits::PARENTS)), Instant::now(), AtomicUsize::new(0));
        Self(Arc::new(BusyParents { me, width, began, busy }))
    }
}

impl Traffic {
    pub fn identity(&self) -> &Identity {
        &self.width.0.me
    }

    /// Lengthens the samples, so that a trial outlasts the slow start of its connections. A parent whose own download fills its link has
    /// long round trips even when it is near.
    pub fn note_round_trip(&self, time: Duration) {
        self.width.0.width.lock().set_response_time(time * SLOW_START_ROUND_TRIPS);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn set_open_chunks(&self, count: usize) {
        self.open_chunks.store(count, Ordering::Relaxed);
    }

    pub fn set_joined(&self, count: usize) {
        self.joined.store(count, Ordering::Relaxed);
    }

    /// True if a connection that waits between two frames has a requested chunk coming.
    fn is_due(&self, is_joined: bool) -> bool {
        let joined = self.joined.load(Ordering::Relaxed);
        is_joined == (joined > 0) && self.open_chunks.load(Ordering::Relaxed) >= joined.max(1)
    }

    fn record(&self, bytes: u64, waited: Duration) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.waited_us.fetch_add(waited.as_micros() as u64, Ordering::Relaxed);
        self.width.0.width.lock().record(bytes, waited, self.width.0.began.elapsed());
    }
}

impl WidthShare {
    pub fn new(width: &ParentWidth) -> Self {
        let (bytes, waited_us, open_chunks, joined) = Default::default();
        let traffic = Arc::new(Traffic { width: width.clone(), bytes, waited_us, open_chunks, joined });
        Self { traffic, decided: Instant::now(), busy_until: None }
    }

    /// The number of connections to join, if a decision is due. They carry all bulk data, so one alone would gain nothing.
    /// While this one is busy, all busy connections together get at least `least`. Later transfers begin with that number.
    pub fn decide(&mut self, least: usize) -> Option<usize> {
        let now = Instant::now();
        let elapsed = Some(now - self.decided).filter(|elapsed| *elapsed >= DECIDE_EVERY)?;
        self.decided = now;
        let waited = Duration::from_micros(self.traffic.waited_us.swap(0, Ordering::Relaxed));
        let until = match waited * 3 >= elapsed && self.traffic.bytes() >= MIN_BYTES {
            true => Some(now + BUSY_FOR),
            false => self.busy_until.filter(|until| now < *until),
        };
        self.set_busy(until);
        let BusyParents { busy, began, width, .. } = &*self.traffic.width.0;
        let mut width = width.lock();
        width.raise_to(until.map_or(0, |_| least), began.elapsed());
        let share = width.divide(busy.load(Ordering::Relaxed), began.elapsed());
        Some(if until.is_some() && share > 1 { share } else { 0 })
    }

    /// `None` notes that no bytes have come for a while.
    pub fn set_busy(&mut self, until: Option<Instant>) {
        let busy = &self.traffic.width.0.busy;
        match (std::mem::replace(&mut self.busy_until, until), until) {
            (None, Some(_)) => busy.fetch_add(1, Ordering::Relaxed),
            (Some(_), None) => busy.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
    }

    /// The time after which a connection that receives nothing is no longer busy.
    pub fn busy_until(&self) -> Option<Instant> {
        self.busy_until
    }
}

impl Drop for WidthShare {
    fn drop(&mut self) {
        self.set_busy(None);
    }
}

impl Metered {
    pub fn new(reader: Reader) -> Self {
        let (traffic, is_joined, is_in_frame, waiting_since, bytes, waited) = Default::default();
        let (silence, silence_ends) = (Duration::MAX, None);
        Self { reader, traffic, is_joined, is_in_frame, waiting_since, silence, silence_ends, bytes, waited }
    }

    pub fn joined(reader: Reader, traffic: Arc<Traffic>) -> Self {
        Self { traffic: Some(traffic), is_joined: true, ..Self::new(reader) }
    }

    /// Reads a frame, and fails if no byte comes for `silence`. Cancelling it loses the place in the stream.
    pub async fn read_frame(&mut self, silence: Duration) -> Result<(Header, Bytes), WireError> {
        (self.is_in_frame, self.silence, self.silence_ends) = (false, silence, None);
        read_frame(self, MAX_PAYLOAD_BYTES).await
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        let polled = Pin::new(&mut this.reader).poll_read(cx, buffer);
        if polled.is_pending() {
            let is_due = |traffic: &Traffic| this.is_in_frame || traffic.is_due(this.is_joined);
            if this.waiting_since.is_none() && this.traffic.as_deref().is_some_and(is_due) {
                this.waiting_since = Some(Instant::now());
            }
            let timer = this.silence_ends.get_or_insert_with(|| Box::pin(sleep(this.silence)));
            return timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()));
        }
        this.silence_ends = None;
        let Some(traffic) = &this.traffic else { return polled };
        this.is_in_frame = true;
        this.bytes += (buffer.filled().len() - before) as u64;
        this.waited += this.waiting_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        if this.bytes >= REPORT_BYTES || this.waited >= REPORT_WAIT {
            traffic.record(std::mem::take(&mut this.bytes), std::mem::take(&mut this.waited));
        }
        polled
    }
}
