//! Downloads from a simulated origin, under a paused clock.

use std::sync::LazyLock;

use futures_util::TryStreamExt;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until};

use super::*;
use crate::error::Speaker;
use crate::net::Hosts;

const PART: u64 = 128 << 10;
/// Byte `n` of the content is `n % PERIOD`.
const PERIOD: u64 = 251;
static PATTERN: LazyLock<Bytes> = LazyLock::new(|| (0..PART + PERIOD).map(|n| (n % PERIOD) as u8).collect());
const FIRST_BYTE: Duration = Duration::from_millis(30);
/// The server closes a connection that takes nothing for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);

/// Rates are in MB/s.
#[derive(Clone, Copy)]
struct Case {
    mib: u64,
    each: f64,
    link: f64,
    /// Requests fail after this many seconds.
    expires: u64,
    /// The server fetches the content from its beginning for each request, as a cold cache does.
    is_cold: bool,
    /// The first connection keeps the link's queue full, so later ones start late and get 0.5 MB/s.
    has_queue: bool,
    /// Every other 8 MiB were fetched before.
    is_half_fetched: bool,
    /// The first download gets four times the share of the link that each other one gets.
    is_unfair: bool,
    /// The server answers 503 while it has this many open responses.
    most_open: usize,
    /// The server answers 429 after this many requests.
    quota: u64,
    /// A proxy fetches each response whole, whatever the client reads.
    is_buffered: bool,
    /// The first response pauses at this offset for this many milliseconds, as it does for a retry or a quota's reset.
    pause: Option<(u64, u64)>,
}

struct Server {
    case: Case,
    host: Arc<Host>,
    began: Instant,
    /// The requests, the bytes sent, and the time until which the link is in use.
    state: Mutex<(u64, u64, Instant)>,
    /// Each open response holds a clone.
    open: Arc<()>,
}

struct Simulated {
    server: Arc<Server>,
    rest: Range<u64>,
    resume_at: u64,
    is_fork: bool,
    part_bytes: u64,
    /// `None` without a connection.
    last_read: Option<Instant>,
    open: Option<Arc<()>>,
}

impl Simulated {
    fn refuse(&mut self, status: StatusCode) -> OriginError {
        self.rest.end = self.rest.start;
        let (host, retry_after, detail) = Default::default();
        OriginError::Refused { host, speaker: Speaker::Storage, status, retry_after, detail }
    }
}

impl Response for Simulated {
    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        let Server { case, host, began, state, open } = &*self.server;
        let time = |bytes: u64, rate: f64| Duration::from_secs_f64(bytes as f64 / 1e6 / rate);
        let is_behind_queue = case.has_queue && self.is_fork;
        let each = if is_behind_queue { 0.5 } else { case.each };
        if self.rest.is_empty() {
            return Ok(None);
        }
        if self.last_read.is_none_or(|at| at.elapsed() > SEND_TIMEOUT) {
            self.rest.start = self.rest.start.max(self.resume_at);
            state.lock().0 += 1;
            if is_behind_queue {
                sleep(FIRST_BYTE * 2).await;
            }
            sleep(FIRST_BYTE + time(if case.is_cold { self.rest.start } else { 0 }, case.each)).await;
            host.bulk_heads.record(FIRST_BYTE);
            if began.elapsed() > Duration::from_secs(case.expires) + FIRST_BYTE {
                return Err(OriginError::Changed { host: "simulated".into() });
            }
            self.open = None;
            if state.lock().0 > case.quota {
                host.width.note_quota();
                return Err(self.refuse(StatusCode::TOO_MANY_REQUESTS));
            }
            if Arc::strong_count(open) > case.most_open {
                // The time until the second attempt.
                sleep(FIRST_BYTE * 5).await;
                return Err(self.refuse(StatusCode::SERVICE_UNAVAILABLE));
            }
            self.open = Some(open.clone());
            state.lock().1 += if case.is_buffered { self.rest.end - self.rest.start } else { 0 };
        }
        if let Some((_, millis)) = case.pause.filter(|(at, _)| *at == self.rest.start && !self.is_fork) {
            sleep(Duration::from_millis(millis)).await;
        }
        let (bytes, now) = (self.part_bytes.min(self.rest.end - self.rest.start), Instant::now());
        let sent_at = {
            let (_, sent, link_free) = &mut *state.lock();
            *sent += if case.is_buffered { 0 } else { bytes };
            *link_free = now.max(*link_free) + time(bytes, case.link);
            *link_free
        };
        sleep_until(sent_at.max(now + time(bytes, each))).await;
        let at = (self.rest.start % PERIOD) as usize;
        (self.rest.start, self.last_read) = (self.rest.start + bytes, Some(Instant::now()));
        Ok(Some(PATTERN.slice(at..at + bytes as usize)))
    }

    fn offset(&self) -> u64 {
        self.rest.start
    }

    fn host(&self) -> Option<Arc<Host>> {
        Some(self.server.host.clone())
    }

    fn is_alone(&self) -> bool {
        self.server.case.is_buffered
    }

    fn fork(&self, rest: Range<u64>) -> Self {
        let (server, part_bytes) = (self.server.clone(), self.part_bytes);
        Self { server, rest, resume_at: 0, is_fork: true, part_bytes, last_read: None, open: None }
    }

    fn succeed(&mut self, _: &Self) {}

    fn resume_at(&mut self, offset: u64) {
        self.resume_at = offset;
    }
}

struct EveryOther;

impl Fetched for EveryOther {
    fn claim(&self, Range { start, end }: Range<u64>) -> Run {
        let (next, at) = (((start >> 23) + 1) << 23, (start % PERIOD) as usize);
        if (start >> 23).is_multiple_of(2) {
            return Run::Missing { end: end.min(next) };
        }
        let bytes = (next - start).min(1 << 20);
        let mut part = vec![0; bytes as usize];
        part[..].chunks_mut(PERIOD as usize).for_each(|it| it.copy_from_slice(&PATTERN[at..at + it.len()]));
        Run::Fetched { end: start + bytes, bytes: Box::pin(async { Some(part.into()) }) }
    }
}

/// Returns the MB/s of a node that gets the bytes in order over an equal link, the copies that the server has sent, and the number of requests.
async fn download(case: Case, files: u64) -> (f64, f64, u64) {
    let (began, size) = (Instant::now(), case.mib << 20);
    let host = Hosts::new(1).get("simulated");
    let server =
        Arc::new(Server { case, host, began, state: Mutex::new((0, 0, began)), open: Arc::default() });
    let relayed_at = Mutex::new(began);
    let read = async |file| {
        let lead = Simulated {
            server: server.clone(),
            rest: 0..size,
            resume_at: 0,
            is_fork: false,
            part_bytes: if case.is_unfair && file > 0 { PART / 4 } else { PART },
            last_read: None,
            open: None,
        };
        let fetched = case.is_half_fetched.then(|| Arc::new(EveryOther) as _);
        let check = async |at: u64, part: Bytes| {
            assert!(part.first().is_none_or(|byte| u64::from(*byte) == at % PERIOD), "other bytes at {at}");
            let mut relayed_at = relayed_at.lock();
            *relayed_at = Instant::now().max(*relayed_at)
                + Duration::from_secs_f64(part.len() as f64 / 1e6 / case.link);
            Ok(at + part.len() as u64)
        };
        assert_eq!(
            Ranged::download(lead, Some(size), RangeUse { connections: None, fetched })
                .try_fold(0, check)
                .await
                .unwrap(),
            size
        );
    };
    futures_util::future::join_all((0..files).map(read)).await;
    let ((requests, sent, _), all) = (*server.state.lock(), (size * files) as f64);
    (all / 1e6 / (relayed_at.into_inner() - began).as_secs_f64(), sent as f64 / all, requests)
}

/// One test, because all downloads of a process share their memory.
#[tokio::test(start_paused = true)]
async fn ranges_fill_the_link_and_are_only_an_optimisation() {
    spare_for_ranges(384 << 20);
    let cloud = Case {
        mib: 2048,
        each: 4.5,
        link: 156.0,
        expires: 99_999,
        is_cold: false,
        has_queue: false,
        is_half_fetched: false,
        is_unfair: false,
        most_open: usize::MAX,
        quota: u64::MAX,
        is_buffered: false,
        pause: None,
    };
    let fast = Case { mib: 20, each: 90.0, ..cloud };
    for (what, case, files, least_rate, most_copies, most_requests) in [
        ("one file", cloud, 1, 135.0, 1.01, 350),
        ("shards", Case { mib: 256, ..cloud }, 8, 135.0, 1.02, 420),
        ("a slow link", Case { mib: 512, each: 90.0, link: 12.0, ..cloud }, 1, 11.7, 1.01, 40),
        (
            "a full queue",
            Case { mib: 400, each: 90.0, link: 13.108, has_queue: true, ..cloud },
            1,
            12.5,
            1.03,
            16,
        ),
        (
            "layers with unequal shares",
            Case { mib: 64, each: 90.0, link: 12.0, is_unfair: true, ..cloud },
            4,
            11.0,
            1.02,
            30,
        ),
        ("a short file", Case { mib: 16, ..cloud }, 1, 4.0, 1.0, 1),
        ("a link for one request", Case { mib: 256, expires: 0, ..cloud }, 1, 4.2, 1.0, 4),
        ("a password that expires", Case { expires: 9, ..cloud }, 1, 4.5, 1.2, 400),
        ("the same after the send timeout", Case { link: 9.0, expires: 200, ..cloud }, 1, 4.5, 1.1, 600),
        ("readers that were ahead", Case { mib: 256, is_half_fetched: true, ..cloud }, 1, 60.0, 0.53, 200),
        ("slow connections", Case { mib: 768, each: 1.5, link: 52.0, ..cloud }, 1, 43.0, 1.01, 270),
        ("small layers", Case { mib: 64, each: 8.4, ..cloud }, 3, 24.0, 1.0, 3),
        ("small and slow layers", Case { mib: 64, ..cloud }, 3, 95.0, 1.02, 250),
        ("four connections", Case { mib: 512, most_open: 4, ..cloud }, 1, 12.0, 1.02, 200),
        ("a quota", Case { quota: 60, ..cloud }, 1, 4.0, 1.05, 130),
        ("a buffering proxy", Case { mib: 256, is_buffered: true, ..cloud }, 1, 4.2, 1.0, 1),
        ("a wait for a quota's reset", Case { pause: Some((0, 12_000)), ..fast }, 1, 1.5, 1.0, 1),
        ("a short stall", Case { pause: Some((PART, 400)), ..fast }, 1, 25.0, 1.0, 1),
        ("a slow connection after a stall", Case { pause: Some((0, 2000)), ..cloud }, 1, 115.0, 1.01, 350),
        ("a pause before each part", Case { mib: 32, each: 0.3, ..cloud }, 1, 2.0, 1.05, 130),
        ("a cold cache", Case { mib: 48, is_cold: true, ..cloud }, 1, 4.2, 1.0, 2),
    ] {
        let (rate, copies, requests) = download(case, files).await;
        assert!(
            rate >= least_rate && copies <= most_copies && requests <= most_requests,
            "{what}: {rate} MB/s, {copies} copies, {requests} requests"
        );
    }
    // A part takes just under 10 ms, so that the timer does not round it up by a tenth.
    a_full_link_delivers_in_order_without_delay(Case { mib: 200, each: 90.0, link: 13.108, ..cloud }).await;
}

/// Nodes relay a new download in order at the link's rate, so they never make up for a delay.
async fn a_full_link_delivers_in_order_without_delay(case: Case) {
    let (began, size) = (Instant::now(), case.mib << 20);
    let host = Hosts::new(1).get("simulated");
    let server =
        Arc::new(Server { case, host, began, state: Mutex::new((0, 0, began)), open: Arc::default() });
    let lead = Simulated {
        server,
        rest: 0..size,
        resume_at: 0,
        is_fork: false,
        part_bytes: PART,
        last_read: None,
        open: None,
    };
    let check = async |at: u64, part: Bytes| {
        let delay = began.elapsed().as_secs_f64() - at as f64 / 1e6 / case.link;
        assert!(delay < 0.35, "byte {at} is {delay} s late");
        Ok(at + part.len() as u64)
    };
    let download = Ranged::download(lead, Some(size), RangeUse::default());
    assert_eq!(download.try_fold(0, check).await.unwrap(), size);
}
