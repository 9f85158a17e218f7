//! Downloads of this node's programs, carried out as [`Delivery`] decides.

use std::io;
use std::num::Saturating;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_origin::{FileAccess, Forwarder, OriginError, Parts, Renewal, SignedUrl};
use d7y_peer_core::policy::{CORRUPT_FILE_STANDS, DELIVERY_FAULT_STANDS, FAR_AHEAD_BYTES, GLANCE_BYTES};
use d7y_peer_core::{Await, Delivery, Stall};
use d7y_types::{ByteRange, Content, FailureCode, FileRef, Priority, TaskId};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;

use super::Files;
use super::reader::Part;
use super::sent::SentFile;
use crate::bounded::Lru;
use crate::failure::{OpenFailure, chain};
use crate::metrics::Source;
use crate::origin::IsAlive;
use crate::{clock, stored};

/// Of more faults the oldest are forgotten before their time.
const MAX_FAULTS: usize = 256;
/// The first mismatch may be a peer's or a connection's fault. After the second, the origin's own copy counts as corrupt.
const MAX_MISMATCHES: u32 = 2;
/// The smallest part in which S3's clients download a whole object.
const PART_BYTES: u64 = 5 << 20;
/// Other ranges make the cluster fetch a file once they add up to its length divided by this.
const WHOLE_FROM_SHARE: u64 = 8;

pub struct Deliveries {
    files: Arc<Files>,
    forwarder: Arc<Forwarder>,
    program_timeout: Duration,
    /// Hosts with a file of which the swarm did not even begin.
    silent: Mutex<Lru<String, Instant, MAX_FAULTS>>,
    /// Files of which a program was sent bytes that turned out not to have their digest: how often, and when last.
    spoiled: Mutex<Lru<TaskId, (u32, Instant), MAX_FAULTS>>,
    /// The bytes that programs have requested of each file, or `u64::MAX` if one is about to request all parts side by side.
    requested: Mutex<Lru<TaskId, Saturating<u64>, MAX_FAULTS>>,
}

/// The reasons for which the swarm is not asked at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unshared {
    /// For the store, or for its application's quota.
    TooLarge,
    /// A small part of a large file that is not cached.
    Glance,
}

/// A file, and the means to read it at its origin.
pub struct Located {
    pub file: FileRef,
    pub access: FileAccess,
    /// Signs the file's URL again when it has expired.
    pub renewal: Option<Renewal>,
}

impl Deliveries {
    pub fn new(files: Arc<Files>, forwarder: Arc<Forwarder>) -> Arc<Self> {
        let program_timeout = files.parts.config.policy().program_timeout();
        let (silent, spoiled, requested) = Default::default();
        Arc::new(Self { files, forwarder, program_timeout, silent, spoiled, requested })
    }

    /// A range of a file whose URL leads to it without a redirect. A whole file whose digest is known ends with an error instead of
    /// its last bytes when it has another one.
    pub fn begin(
        self: &Arc<Self>,
        Located { file, access, renewal }: Located,
        range: ByteRange,
        priority: Priority,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let (task, digest) = (file.task(), file.digest.filter(|_| file.version.bytes == Some(range.length)));
        self.files.parts.rates.charge(task, &file.application);
        let mut download = Download {
            all: self.clone(),
            task,
            delivery: Delivery::new(range, self.program_timeout, clock::now()),
            swarm: stream::pending().boxed(),
            is_alive: self.files.opener.signs_of(task),
            has_begun: false,
            origin: None,
            origin_bytes: 0,
            sent: digest.map(|digest| SentFile::new(&self.files, task, digest, range.length)),
            url: SignedUrl::new(file.url.clone(), renewal),
            file,
            access,
            priority,
        };
        match self.unshared(&download.file, range) {
            Some(_) => download.delivery.swarm_failed(),
            None => download.ask_swarm(),
        }
        let more = if is_first_of_many(range, download.file.version.bytes) { u64::MAX } else { range.length };
        *self.requested.lock().get_or_insert_mut(task, Saturating::default) += more;
        let silent_since = self.silent.lock().peek(download.file.host()).copied();
        if silent_since.is_some_and(|since| since.elapsed() < DELIVERY_FAULT_STANDS)
            && !self.files.is_here(task)
        {
            download.delivery.stalled(Stall::Silent, clock::now());
        }
        stream::try_unfold(download, async |mut it| Ok(it.next().await?.map(|bytes| (bytes, it)))).boxed()
    }

    /// A program is about to ask for all parts of a file, side by side.
    pub fn expect_all(&self, task: TaskId) {
        self.requested.lock().put(task, Saturating(u64::MAX));
    }

    pub fn unshared(&self, file: &FileRef, range: ByteRange) -> Option<Unshared> {
        let requested = self.requested.lock().peek(&file.task()).map_or(0, |sum| sum.0);
        match file.version.bytes? {
            _ if self.files.is_in_use(file.task()) => None,
            _ if self.files.is_too_large(file) => Some(Unshared::TooLarge),
            size => is_glance(range, requested, size).then_some(Unshared::Glance),
        }
    }

    /// True when a program may hold a wrong beginning of the file, and must not be given the rest alone.
    pub fn is_spoiled(&self, task: TaskId) -> bool {
        self.spoiled.lock().contains(&task)
    }

    /// True for a file that has failed its digest repeatedly, and recently. Clients retry for as long as they get any bytes.
    pub fn is_corrupt(&self, task: TaskId) -> bool {
        let spoiled = self.spoiled.lock().peek(&task).copied();
        spoiled.is_some_and(|(count, at)| count >= MAX_MISMATCHES && at.elapsed() < CORRUPT_FILE_STANDS)
    }
}

/// True for a large part near a file's beginning. A model loader's first one follows the header, and does not begin at byte 0.
fn is_first_of_many(range: ByteRange, file_bytes: Option<u64>) -> bool {
    range.offset < FAR_AHEAD_BYTES && range.length >= PART_BYTES && Some(range.end()) < file_bytes
}

/// True for a range such as one column of a table. The parts of a parallel download are aligned, and may arrive in any order.
fn is_glance(range: ByteRange, requested: u64, size: u64) -> bool {
    let is_aligned =
        range.offset.is_multiple_of(GLANCE_BYTES) && (range.length >= PART_BYTES || range.end() == size);
    let is_much = requested.saturating_add(range.length) >= size / WHOLE_FROM_SHARE;
    let is_wanted = is_aligned || is_much || is_first_of_many(range, Some(size));
    size > FAR_AHEAD_BYTES && (range.length < GLANCE_BYTES || !is_wanted)
}

struct Download {
    all: Arc<Deliveries>,
    /// With the URL that the swarm was given last.
    file: FileRef,
    task: TaskId,
    access: FileAccess,
    url: SignedUrl,
    priority: Priority,
    delivery: Delivery,
    swarm: BoxStream<'static, Result<Part, OpenFailure>>,
    is_alive: IsAlive,
    /// The swarm has brought something.
    has_begun: bool,
    origin: Option<Parts>,
    origin_bytes: u64,
    /// `None` for a range, and for a file without a digest.
    sent: Option<SentFile>,
}

enum Stir {
    Swarm(Option<Result<Part, OpenFailure>>),
    Stalled,
    Origin(Option<Result<(u64, Bytes), OriginError>>),
}

impl Download {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.delivery.asked(clock::now());
        loop {
            let event = match self.delivery.awaits(clock::now()) {
                Await::Done => return Ok(None),
                Await::Failed => {
                    return Err(io::Error::other(
                        "failed to download the file from both other peers and the origin server",
                    ));
                }
                Await::Swarm(program_timeout) => {
                    self.origin = None;
                    tokio::time::timeout(program_timeout, self.swarm.next())
                        .await
                        .map_or(Stir::Stalled, Stir::Swarm)
                }
                Await::Origin(rest) => {
                    let origin = self.origin.take().unwrap_or_else(|| self.ask_origin(rest));
                    tokio::select! {
                        biased;
                        part = self.swarm.next() => Stir::Swarm(part),
                        part = self.origin.insert(origin).next() => Stir::Origin(part),
                    }
                }
            };
            if matches!(&event, Stir::Swarm(Some(Err(failure))) if failure.code == FailureCode::Unauthorized)
                && self.url.renew(&self.file.url).await
            {
                self.ask_swarm();
                continue;
            }
            // The endpoint then passes the client's request on. The hub accepts its token, or tells it how long to wait.
            if let Stir::Origin(Some(Err(error))) = &event
                && error.quota_reset().is_some()
                && self.file.commit_at_hub().is_some()
                && !self.has_begun
            {
                return Err(io::Error::other(error.clone()));
            }
            if let Stir::Origin(Some(Ok((_, bytes)))) = &event {
                let rates = &self.all.files.parts.rates;
                rates.back_to_source.pay(bytes.len()).await;
                if let Some(rate) = rates.of_application(self.task) {
                    rate.pay(bytes.len()).await;
                }
            }
            if let Some(bytes) = self.apply(event).filter(|bytes| !bytes.is_empty()) {
                self.url.note_progress();
                return self.check(bytes).await.map(Some);
            }
        }
    }

    fn apply(&mut self, event: Stir) -> Option<Bytes> {
        let url = self.file.without_query();
        match event {
            Stir::Swarm(Some(Ok(Part::Bytes(at, bytes)))) => {
                (self.has_begun, self.origin) = (true, None);
                let new = bytes.slice(self.delivery.swarm_brought(at, bytes.len()));
                if new.is_empty() {
                    self.ask_swarm();
                }
                return Some(new);
            }
            Stir::Swarm(Some(Ok(Part::FarAhead)))
                if self.has_begun
                    || self.all.requested.lock().get(&self.task) == Some(&Saturating(u64::MAX)) => {}
            Stir::Swarm(Some(Ok(Part::FarAhead | Part::NoRoom))) => {
                self.delivery.stalled(Stall::Silent, clock::now())
            }
            Stir::Swarm(ended) => {
                let error = ended.and_then(Result::err).map(|failure| failure.message);
                tracing::warn!(
                    url,
                    error,
                    "failed to download a file from other peers; requesting the rest from the origin server"
                );
                self.swarm = stream::pending().boxed();
                self.delivery.swarm_failed();
            }
            Stir::Stalled => {
                let stall = self.all.files.stall(&self.file, (self.is_alive)());
                if self.origin_bytes == 0 && stall != Stall::Limited {
                    tracing::warn!(
                        url,
                        ?stall,
                        "the download of a file from other peers has stalled; requesting it from the origin server too"
                    );
                }
                if !self.has_begun && stall == Stall::Silent {
                    self.all.silent.lock().put(self.file.host().to_owned(), Instant::now());
                }
                self.delivery.stalled(stall, clock::now());
            }
            // It was asked for less than is wanted of it by now.
            Stir::Origin(None) => self.origin = None,
            Stir::Origin(Some(Ok((at, bytes)))) => {
                self.origin_bytes += bytes.len() as u64;
                self.all.files.parts.metrics.received(Source::origin, bytes.len() as u64);
                return Some(bytes.slice(self.delivery.origin_brought(at, bytes.len())));
            }
            Stir::Origin(Some(Err(error))) => {
                tracing::warn!(
                    url,
                    error = chain(&error),
                    "failed to download the rest of a file from the origin"
                );
                self.origin = None;
                self.delivery.origin_failed(clock::now());
            }
        }
        None
    }

    /// From the byte on that the program lacks.
    fn ask_swarm(&mut self) {
        self.file.url = self.url.current();
        let file = Content::from(self.file.clone());
        self.swarm =
            self.all.files.sources.read(file, self.access.clone(), self.delivery.rest(), self.priority);
    }

    fn ask_origin(&self, rest: ByteRange) -> Parts {
        self.all.files.parts.metrics.hedged_downloads.inc();
        match self.all.forwarder.direct(self.file.clone(), self.access.clone(), self.url.clone()) {
            Ok(file) => file.range(rest),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    /// Withholds the last part until the digest is verified.
    async fn check(&mut self, bytes: Bytes) -> io::Result<Bytes> {
        let Some(sent) = &mut self.sent else { return Ok(bytes) };
        if sent.admits(&bytes).await? {
            if self.delivery.rest().length == 0 {
                self.all.spoiled.lock().pop(&self.task);
            }
            return Ok(bytes);
        }
        tracing::error!(
            url = self.file.without_query(),
            "a file does not match the digest that its origin reported; aborting the response"
        );
        let earlier = self.all.spoiled.lock().peek(&self.task).map_or(0, |(count, _)| *count);
        self.all.spoiled.lock().put(self.task, (earlier.saturating_add(1), Instant::now()));
        if self.origin_bytes == 0 {
            stored::discard(&self.all.files.store, self.all.files.store.task(self.task)).await;
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file does not match the digest that its origin reported",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_shares_and_parts_of_a_download_fetch_the_whole_file() {
        const MIB: u64 = 1 << 20;
        for (offset, length, requested, size, expected) in [
            (4, 2 * MIB, 0, 640 * MIB, true),
            (40 * MIB, 2 * MIB, 0, 640 * MIB, true),
            (40 * MIB + 4, 30 * MIB, 0, 640 * MIB, true),
            (40 * MIB, 2 * MIB, 78 * MIB - 1, 640 * MIB, true),
            (40 * MIB, 2 * MIB, 78 * MIB, 640 * MIB, false),
            (40 * MIB, MIB - 1, u64::MAX, 640 * MIB, true),
            (40 * MIB, 5 * MIB, 0, 640 * MIB, false),
            (638 * MIB, 2 * MIB, 0, 640 * MIB, false),
            (638 * MIB - 4, 2 * MIB + 4, 0, 640 * MIB, true),
            (30_000, 8 * MIB, 0, 640 * MIB, false),
            (500 * MIB, 140 * MIB, 0, 640 * MIB, false),
            (4, 9, 0, 16 * MIB, false),
        ] {
            let range = ByteRange::new(offset, length);
            assert_eq!(is_glance(range, requested, size), expected, "{range:?} after {requested} of {size}");
        }
    }

    #[test]
    fn a_large_part_after_a_header_announces_the_other_parts() {
        const MIB: u64 = 1 << 20;
        for (offset, length, expected) in [
            (0, 8 * MIB, true),
            (30_000, 8 * MIB, true),
            (8, 30_000, false),
            (100 * MIB, 8 * MIB, false),
            (0, 192 * MIB, false),
            (MIB, 191 * MIB, false),
        ] {
            let range = ByteRange::new(offset, length);
            assert_eq!(is_first_of_many(range, Some(192 * MIB)), expected, "{range:?}");
        }
    }
}
