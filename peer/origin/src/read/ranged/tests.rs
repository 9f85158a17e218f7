//! Downloads from a simulated origin, under a paused clock.

use std::sync::LazyLock;
use std::time::Duration;

use d7y_memory::MemoryBudget;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;
use crate::error::Speaker;
use crate::net::Hosts;

const PART: u64 = 128 << 10;
/// Byte `n` of the content is `n % PERIOD`.
const PERIOD: u64 = 251;
static PATTERN: LazyLock<Bytes> = LazyLock::new(|| (0..PART + PERIOD).map(|n| (n % PERIOD) as u8).collect());
const FIRST_BYTE: Duration = Duration::from_millis(30);
const SCAN: Duration = Duration::from_secs(40);

/// Rates are in MB/s.
#[derive(Clone, Copy)]
struct Case {
    mib: u64,
    each: f64,
    link: f64,
    /// The storage's URL is refused after this many seconds.
    expires: u64,
    /// Every other 8 MiB were fetched before.
    is_half_fetched: bool,
    /// The server answers 503 while it has this many open responses.
    most_open: usize,
    /// Every range ends with an error at this many seconds, and new ones fail for a moment.
    outage: Option<u64>,
    /// A scanner holds these responses back, by the order of their requests. They get 0.01 MB/s for [`SCAN`].
    is_scanned: fn(u64) -> bool,
}

const CLOUD: Case = Case {
    mib: 2048,
    each: 4.5,
    link: 156.0,
    expires: 99_999,
    is_half_fetched: false,
    most_open: usize::MAX,
    outage: None,
    is_scanned: |_| false,
};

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
    kind: Fork,
    /// The time until which the response is held back, once it has begun.
    open: Option<(Instant, Arc<()>)>,
}

fn refusal(status: StatusCode) -> OriginError {
    let (host, retry_after, detail) = Default::default();
    OriginError::Refused { host, speaker: Speaker::Storage, status, retry_after, detail }
}

impl Response for Simulated {
    async fn read(&mut self) -> Result<Option<Bytes>, OriginError> {
        let Server { case, host, began, state, open } = &*self.server;
        let time = |bytes: u64, rate: f64| Duration::from_secs_f64(bytes as f64 / 1e6 / rate);
        if self.rest.is_empty() {
            return Ok(None);
        }
        if self.kind == Fork::Range && case.outage == Some(began.elapsed().as_secs()) {
            return Err(refusal(StatusCode::BAD_GATEWAY));
        }
        if self.open.is_none() {
            let number = state.lock().0;
            state.lock().0 += 1;
            sleep(FIRST_BYTE).await;
            host.width.record_response(FIRST_BYTE);
            if self.kind != Fork::Rest && began.elapsed() > Duration::from_secs(case.expires) + FIRST_BYTE {
                return Err(refusal(StatusCode::FORBIDDEN));
            }
            if Arc::strong_count(open) > case.most_open {
                // The time until the second attempt.
                sleep(FIRST_BYTE * 5).await;
                return Err(refusal(StatusCode::SERVICE_UNAVAILABLE));
            }
            self.open = Some((Instant::now() + SCAN * u32::from((case.is_scanned)(number)), open.clone()));
        }
        let drips = self.open.as_ref().is_some_and(|(until, _)| Instant::now() < *until);
        let (part, each) = if drips { (1024, 0.01) } else { (PART, case.each) };
        let (bytes, now) = (part.min(self.rest.end - self.rest.start), Instant::now());
        let sent_at = {
            let (_, sent, link_free) = &mut *state.lock();
            *sent += bytes;
            *link_free = now.max(*link_free) + time(bytes, case.link);
            *link_free
        };
        sleep_until(sent_at.max(now + time(bytes, each))).await;
        let at = (self.rest.start % PERIOD) as usize;
        self.rest.start += bytes;
        Ok(Some(PATTERN.slice(at..at + bytes as usize)))
    }

    fn offset(&self) -> u64 {
        self.rest.start
    }

    fn first_range(&self) -> Option<(Arc<Host>, u64)> {
        Some((self.server.host.clone(), self.rest.end))
    }

    fn fork(&self, rest: Range<u64>, kind: Fork) -> Self {
        Self { server: self.server.clone(), rest, kind, open: None }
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
async fn download(case: Case, files: u64, memory: &MemoryBudget) -> (f64, f64, u64) {
    let (began, size) = (Instant::now(), case.mib << 20);
    let host = Hosts::new(1, memory.clone()).get("simulated");
    let server =
        Arc::new(Server { case, host, began, state: Mutex::new((0, 0, began)), open: Arc::default() });
    let relayed_at = Mutex::new(began);
    let read = async |_| {
        let first =
            Simulated { server: server.clone(), rest: 0..FIRST_RANGE_BYTES, kind: Fork::Range, open: None };
        let fetched = case.is_half_fetched.then(|| Arc::new(EveryOther) as _);
        let check = async |at: u64, part: Bytes| {
            assert!(part.first().is_none_or(|byte| u64::from(*byte) == at % PERIOD), "other bytes at {at}");
            let mut relayed_at = relayed_at.lock();
            *relayed_at = Instant::now().max(*relayed_at)
                + Duration::from_secs_f64(part.len() as f64 / 1e6 / case.link);
            Ok(at + part.len() as u64)
        };
        assert_eq!(
            Ranged::download(first, size, RangeUse { fetched, ..RangeUse::default() })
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

#[tokio::test(start_paused = true)]
async fn ranges_fill_the_link_and_survive_faults() {
    let (cloud, memory) = (CLOUD, MemoryBudget::reservable(768 << 20));
    // A part takes just under 10 ms, so that the timer does not round it up by a tenth.
    let full_link = Case { mib: 400, each: 90.0, link: 13.108, ..cloud };
    let mut failed = Vec::new();
    for (what, case, files, least_rate, most_copies, most_requests) in [
        ("one file", cloud, 1, 135.0, 1.0, 350),
        ("shards", Case { mib: 256, ..cloud }, 8, 135.0, 1.0, 420),
        ("slow connections", Case { mib: 768, each: 1.5, link: 52.0, ..cloud }, 1, 43.0, 1.0, 270),
        ("small layers", Case { mib: 64, ..cloud }, 3, 95.0, 1.0, 250),
        ("a full link", full_link, 1, 12.5, 1.0, 40),
        ("layers on a full link", Case { mib: 64, ..full_link }, 4, 12.0, 1.0, 90),
        ("readers that were ahead", Case { mib: 256, is_half_fetched: true, ..cloud }, 1, 60.0, 0.51, 200),
        ("four connections", Case { mib: 512, most_open: 4, ..cloud }, 1, 12.0, 1.0, 200),
        ("one connection", Case { mib: 128, most_open: 1, ..cloud }, 1, 4.0, 1.0, 100),
        ("an outage", Case { outage: Some(5), ..cloud }, 1, 120.0, 1.0, 450),
        ("a URL for one request", Case { mib: 256, expires: 0, ..cloud }, 1, 4.2, 1.0, 6),
        ("a URL that expires", Case { expires: 9, ..cloud }, 1, 9.0, 1.0, 350),
        // A response that delivers is never dropped, so each waits for one scan, and no byte is sent twice.
        ("one range is scanned", Case { is_scanned: |number| number == 100, ..cloud }, 1, 20.0, 1.0, 400),
        ("all are scanned", Case { mib: 256, is_scanned: |_| true, ..cloud }, 1, 2.0, 1.0, 2),
    ] {
        let (rate, copies, requests) = download(case, files, &memory).await;
        let line = format!("{what}: {rate} MB/s, {copies} copies, {requests} requests");
        eprintln!("{line}");
        failed
            .extend((rate < least_rate || copies > most_copies || requests > most_requests).then_some(line));
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[tokio::test(start_paused = true)]
async fn ranges_stay_within_the_memory_that_others_leave() {
    const FILES: u64 = 8;
    let memory = MemoryBudget::reservable(64 << 20);
    for taken_mib in [0, 48, 64] {
        let (_others, mut least_free) = (memory.reserve(taken_mib << 20), u64::MAX);
        let free = memory.free_bytes();
        let watch = async {
            loop {
                least_free = least_free.min(memory.free_bytes());
                sleep(FIRST_BYTE).await;
            }
        };
        let (rate, copies, _) = tokio::select! {
            done = download(Case { mib: 64, ..CLOUD }, FILES, &memory) => done,
            () = watch => unreachable!(),
        };
        assert!(copies <= 1.0 && memory.free_bytes() == free, "{taken_mib}: {copies}");
        let is_parallel = rate > CLOUD.each * FILES as f64;
        assert_eq!((is_parallel, least_free < free), (free > 0, free > 0), "{taken_mib}: {rate} MB/s");
        assert!(taken_mib > 0 || least_free > 0, "ranges must leave memory to the later stages");
    }
}
