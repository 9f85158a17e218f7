//! The bytes of a file in order, as soon as they are here: for who cannot wait until it is whole.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_image::Chunk;
use d7y_origin::FileAccess;
use d7y_peer_core::policy::{FAR_AHEAD_BYTES, REOPENINGS};
use d7y_peer_core::{ReadRuns, Stall};
use d7y_store::{Place, Staging, Store, StoredTask};
use d7y_types::{ByteRange, Content, FailureCode, Priority};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio_util::task::AbortOnDropHandle;

use super::pods::PodReads;
use crate::access::Access;
use crate::access::cached::Cached;
use crate::access::user::Requester;
use crate::failure::{OpenFailure, internal, no_room, unavailable};
use crate::fetch::downloader::Downloader;
use crate::fetch::{FetchError, Uncached};
use crate::index::Opener;
use crate::priorities::{lane, unattended_lane};
use crate::progress::{Open, Outcome, Progress};
use crate::rates::Rates;
use crate::stored;

/// Made readable at once: whole pieces, of whatever length.
const WINDOW_BYTES: u64 = 1 << 20;
/// Read from the disk at once. A client that takes nothing holds two of them.
const PART_BYTES: u64 = 256 << 10;
/// So many readers of this process take a window at once, with a quarter of the changes of thread. Stalled, they hold 24 MiB.
static WIDE: Semaphore = Semaphore::const_new(8);

#[derive(Debug)]
pub(crate) enum Part {
    /// From this byte on.
    Bytes(u64, Bytes),
    /// The file is being read from its beginning on, that is far from what is wanted, and its source sends no piece early. Said once at most, before any bytes.
    FarAhead,
    /// The store is full: nothing more comes until the file is whole elsewhere. Said once at most.
    NoRoom,
}

/// The parts of the engine that a reader uses.
#[derive(Clone)]
pub(crate) struct Sources {
    store: Arc<Store>,
    rates: Arc<Rates>,
    pods: Arc<PodReads>,
    access: Arc<Access>,
    downloader: Arc<Downloader>,
    runs: Arc<Mutex<ReadRuns>>,
}

impl Sources {
    pub fn new(store: &Arc<Store>, rates: &Arc<Rates>, opener: &Arc<Opener>) -> Self {
        let (store, rates, (access, downloader)) = (store.clone(), rates.clone(), opener.owners());
        let pods = Arc::new(PodReads::new(opener));
        Self { store, rates, pods, access, downloader, runs: Arc::default() }
    }

    /// Waits for the index of a file. The caller has yet to be admitted to it.
    pub async fn index(&self, file: &Content, access: &FileAccess) -> Result<Arc<StoredTask>, OpenFailure> {
        self.pods.open(file, access).await?.ready().await
    }

    /// Refuses a copy whose length is not the one that the origin reported. Without a digest the copy is removed too, because an older
    /// peer may have stored another response under this version.
    pub async fn check_length(&self, file: &Content, task: &Arc<StoredTask>) -> Result<(), OpenFailure> {
        if file.bytes().is_none_or(|bytes| bytes == task.content_bytes()) {
            return Ok(());
        }
        if !file.claims_digest() {
            stored::discard(&self.store, Some(task.clone())).await;
        }
        let problem = "the length of the cluster's copy differs from the length that the origin reported";
        Err(OpenFailure::new(FailureCode::Changed, problem))
    }

    /// A range of a file. Nothing is read from the disk before it is asked for. A file that is not whole anywhere yet comes as far as
    /// the reader of its origin has signed it; the digest of all is for the caller to check. Ends after a failure.
    pub fn read(
        &self,
        file: Content,
        access: FileAccess,
        range: ByteRange,
        priority: Priority,
    ) -> BoxStream<'static, Result<Part, OpenFailure>> {
        let mut reader = Reader { priority, ..Reader::new(self.clone(), file, access, range) };
        reader.is_download = range.length > WINDOW_BYTES && reader.file.bytes() == Some(range.end());
        // Each step is a task: a caller may stop polling for minutes, and a step may hold what containers wait for.
        let parts = stream::try_unfold(Box::new(reader), async |mut reader| {
            let step = tokio::spawn(async move { Ok(reader.next().await?.map(|part| (part, reader))) });
            AbortOnDropHandle::new(step).await.map_err(internal).flatten()
        });
        parts.boxed()
    }

    /// The same of a file that is read without headers, for who waits however long it takes.
    pub fn bytes(&self, file: Content, range: ByteRange) -> BoxStream<'static, io::Result<Bytes>> {
        let bytes = self.read(file, FileAccess::default(), range, Priority::Normal).filter_map(
            async |part| match part {
                Ok(Part::Bytes(_, bytes)) => Some(Ok(bytes)),
                Ok(Part::FarAhead | Part::NoRoom) => None,
                Err(failure) => Some(Err(io::Error::other(failure.message))),
            },
        );
        bytes.boxed()
    }

    /// All of a short range, for who can read it from the disk himself: that saves five copies.
    pub async fn find(
        &self,
        file: Content,
        access: FileAccess,
        range: ByteRange,
        far: Far,
    ) -> Result<Found, OpenFailure> {
        let mut reader = Reader::new(self.clone(), file, access, range);
        reader.may_be_far = far == Far::Say;
        loop {
            match reader.state.clone() {
                State::Closed => reader.open().await?,
                State::Known { task, .. } => {
                    let ahead = self.runs.lock().ahead_of(task.digest(), range);
                    if let Some(bytes) = ahead {
                        reader.is_download = true;
                        let ahead = bytes.min(task.content_bytes().saturating_sub(range.offset));
                        reader.fetch_ahead(&task, ByteRange::new(range.offset, ahead)).await?;
                    }
                    let uncached = reader.ensure_range(&task, range).await?;
                    let mut pieces = task.chunks_in(range).map_err(internal)?;
                    if pieces.all(|number| task.readable().get(number)) {
                        return Ok(Found::In(task.device_file().clone()));
                    }
                    let read = move |out: &mut [u8]| assemble_into(&task, range.offset, &uncached, out);
                    return Reader::fill(range, read).await.map(Found::Bytes);
                }
                State::Following(progress) => {
                    // Pieces are proven in their order.
                    reader.rest.start = range.end() - 1;
                    let last = reader.follow(progress.clone()).await?;
                    let staged =
                        progress.borrow().staging.as_ref().and_then(|staging| written_in(staging, range));
                    match (last, staged) {
                        (Some(Part::FarAhead), _) => return Ok(Found::Stalled(Stall::AtWork)),
                        (Some(Part::NoRoom), _) => return Err(no_room()),
                        (Some(_), Some(file)) => return Ok(Found::In(file)),
                        (Some(_), _) => return reader.gather(range).await.map(Found::Bytes),
                        _ => {}
                    }
                }
            }
        }
    }
}

/// The staging file, if it has all of a range. It may end before a piece of zeros, and lacks early, buffered and discarded pieces.
fn written_in(staging: &Staging, range: ByteRange) -> Option<Arc<File>> {
    let ((first, ..), (last, _, frame)) =
        (staging.proven_at(range.offset)?, staging.proven_at(range.end() - 1)?);
    (frame.length > 0 && (first..=last).all(|number| staging.is_written(number))).then_some(frame.file)
}

/// A short range of a file.
pub enum Found {
    /// At its own offset.
    In(Arc<File>),
    Bytes(Bytes),
    /// The swarm has not delivered the range yet.
    Stalled(Stall),
}

/// The answer to a range that is [`Part::FarAhead`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Far {
    Say,
    Wait,
}

struct Reader {
    sources: Sources,
    file: Content,
    access: FileAccess,
    rest: Range<u64>,
    /// The last parts that were given.
    state: State,
    failures: u32,
    may_be_far: bool,
    /// It is long and goes on to the file's end, or is part of a sequential run. Then the rest matters more than the next part.
    is_download: bool,
    priority: Priority,
    has_room: bool,
    wide: Option<SemaphorePermit<'static>>,
}

#[derive(Clone)]
enum State {
    Closed,
    Following(watch::Receiver<Progress>),
    /// The table stays in memory, however slowly the client takes the bytes.
    Known {
        task: Arc<StoredTask>,
        _table: Arc<[Chunk]>,
    },
}

impl Reader {
    fn new(sources: Sources, file: Content, access: FileAccess, range: ByteRange) -> Self {
        let rest = range.offset..range.end();
        Self {
            sources,
            file,
            access,
            rest,
            state: State::Closed,
            failures: 0,
            may_be_far: true,
            is_download: false,
            priority: Priority::Normal,
            has_room: true,
            wide: (range.length > WINDOW_BYTES).then(|| WIDE.try_acquire().ok()).flatten(),
        }
    }

    async fn next(&mut self) -> Result<Option<Part>, OpenFailure> {
        while !self.rest.is_empty() {
            let part = match self.state.clone() {
                State::Closed => self.open().await.map(|()| None)?,
                State::Following(progress) => self.follow(progress).await?,
                State::Known { task, .. } => Some(Part::Bytes(self.rest.start, self.read_known(task).await?)),
            };
            let Some(part) = part else { continue };
            if let Part::Bytes(_, bytes) = &part {
                self.rest.start += bytes.len() as u64;
            }
            self.may_be_far = false;
            return Ok(Some(part));
        }
        Ok(None)
    }

    async fn gather(mut self, range: ByteRange) -> Result<Bytes, OpenFailure> {
        self.rest = range.offset..range.end();
        let (mut all, mut filled) = (Buffer::new(range.length as usize), 0);
        while let Some(part) = self.next().await? {
            if let Part::Bytes(_, bytes) = part {
                all[filled..][..bytes.len()].copy_from_slice(&bytes);
                filled += bytes.len();
            }
        }
        all.truncate(filled);
        Ok(all.freeze())
    }

    async fn open(&mut self) -> Result<(), OpenFailure> {
        let task = match self.sources.pods.open(&self.file, &self.access).await? {
            Open::Ready(task) => task,
            Open::Following(progress) => {
                self.state = State::Following(progress);
                return Ok(());
            }
        };
        self.admit(Cached::Stored(&task)).await?;
        self.sources.check_length(&self.file, &task).await?;
        let table = self.sources.downloader.wake(&task).await.map_err(unavailable)?;
        if self.rest.end - self.rest.start > WINDOW_BYTES {
            self.fetch_ahead(&task, self.up_to(u64::MAX)).await?;
        }
        self.state = State::Known { task, _table: table };
        Ok(())
    }

    async fn admit(&self, cached: Cached<'_>) -> Result<(), OpenFailure> {
        let requester = Requester::Owner.reading_with(&self.access);
        self.sources.access.admit_cached(cached, &self.file, requester).await
    }

    /// Has what is missing of a range fetched, without waiting for it.
    async fn fetch_ahead(&self, task: &Arc<StoredTask>, range: ByteRange) -> Result<(), OpenFailure> {
        let wanted = task.chunks_in(range).map_err(internal)?;
        let missing: Vec<u32> = wanted.filter(|number| !task.has_data(*number)).collect();
        // What is asked for in a low lane stays there, behind all that is read ahead of this very reader.
        if !missing.is_empty() && self.sources.rates.of_application(task.digest()).is_none() {
            let downloader = &self.sources.downloader;
            downloader.engage(task).await;
            downloader.fetcher().complete_in(unattended_lane(self.priority), task.clone(), missing).await;
        }
        Ok(())
    }

    /// Nothing once the opening has ended.
    async fn follow(&mut self, mut progress: watch::Receiver<Progress>) -> Result<Option<Part>, OpenFailure> {
        let outcome = loop {
            let now = progress.borrow_and_update().clone();
            if let Some(outcome) = now.outcome {
                break outcome;
            }
            let early = now.early.filter(|early| !early.has_failed());
            if let Some(staging) = &now.staging {
                self.admit(Cached::Arriving(staging.reference())).await?;
                if let Some(part) = self.read_staged(staging, early.is_some()).await? {
                    return Ok(Some(part));
                }
            }
            if now.is_full && std::mem::take(&mut self.has_room) {
                return Ok(Some(Part::NoRoom));
            }
            let _waiting = now.staging.map(|staging| staging.reader_waits());
            let fetched = async { Some(early.as_ref()?.piece_at(self.rest.start).await) };
            let changed = tokio::select! {
                biased;
                Some(_) = fetched => None,
                changed = progress.changed() => Some(changed),
            };
            match (changed, early) {
                (Some(Err(_)), _) => return Err(unavailable("the peer is stopping")),
                (None, Some(early)) => {
                    if let Some(bytes) = early.read(self.rest.clone()).await {
                        return Ok(Some(Part::Bytes(self.rest.start, bytes)));
                    }
                }
                _ => {}
            }
        };
        match outcome {
            Outcome::Ready(_) => {}
            // Somebody else's read stood in the way, or the origin has had a bad moment.
            Outcome::Failed(failure) if failure.passing && self.failures < REOPENINGS => self.failures += 1,
            Outcome::Failed(failure) => return Err(failure),
        }
        self.state = State::Closed;
        Ok(None)
    }

    async fn read_staged(&mut self, staging: &Staging, has_early: bool) -> Result<Option<Part>, OpenFailure> {
        let Some((number, piece, frame)) = staging.proven_at(self.rest.start) else {
            let is_far = !staging.is_empty() && self.rest.start > staging.end() + FAR_AHEAD_BYTES;
            return Ok((is_far && self.may_be_far && !has_early).then_some(Part::FarAhead));
        };
        if matches!(frame.place, Place::Nowhere) {
            // It can be fetched again once the index is here.
            return Ok(None);
        }
        staging.note_read(number);
        if let Ok(Some(bytes)) = frame.in_memory() {
            let part = self.up_to(piece.device_range().end() - self.rest.start);
            let start = (part.offset - frame.offset) as usize;
            return Ok(Some(Part::Bytes(part.offset, bytes.slice(start..start + part.length as usize))));
        }
        let part = self.up_to(PART_BYTES.min(piece.device_range().end() - self.rest.start));
        let bytes = Self::fill(part, move |buffer| {
            // Of zeros nothing is written.
            if frame.length == 0 {
                buffer.fill(0);
                return Ok(());
            }
            frame.read_exact_at(buffer, part.offset)
        });
        Ok(Some(Part::Bytes(part.offset, bytes.await?)))
    }

    async fn read_known(&mut self, task: Arc<StoredTask>) -> Result<Bytes, OpenFailure> {
        // In use: others are evicted first.
        self.sources.store.task(task.digest());
        let window = self.up_to(WINDOW_BYTES - self.rest.start % WINDOW_BYTES);
        let uncached = self.ensure_range(&task, window).await?;
        let part = if uncached.is_empty() && self.wide.is_none() {
            self.up_to(PART_BYTES.min(window.length))
        } else {
            window
        };
        Self::fill(part, move |buffer| assemble_into(&task, part.offset, &uncached, buffer)).await
    }

    /// Makes a range readable, no faster than the file's application may receive.
    async fn ensure_range(
        &mut self,
        task: &Arc<StoredTask>,
        range: ByteRange,
    ) -> Result<Uncached, OpenFailure> {
        if self.sources.rates.of_application(task.digest()).is_some() {
            let table = self.sources.downloader.wake(task).await.map_err(unavailable)?;
            let numbers = task.chunks_in(range).map_err(internal)?;
            let mut unpaid: Vec<u32> = numbers.filter(|number| !task.has_data(*number)).collect();
            while !unpaid.is_empty() {
                let count = self.sources.rates.pay_ahead(task.digest(), &unpaid, &table).await;
                unpaid.drain(..count);
            }
        } else if self.is_download {
            let brought = self.sources.downloader.ensure_next_range(task, range, lane(self.priority)).await;
            return Ok(brought.map_err(with_cause)?.uncached);
        }
        Ok(self.sources.downloader.ensure_range(task, range, None).await.map_err(with_cause)?.uncached)
    }

    /// The next bytes, so many at most.
    fn up_to(&self, bytes: u64) -> ByteRange {
        ByteRange::new(self.rest.start, bytes.min(self.rest.end - self.rest.start))
    }

    async fn fill(
        part: ByteRange,
        read: impl FnOnce(&mut [u8]) -> io::Result<()> + Send + 'static,
    ) -> Result<Bytes, OpenFailure> {
        let fill = move || {
            let mut buffer = Buffer::new(part.length as usize);
            read(&mut buffer).map(|()| buffer.freeze())
        };
        stored::on_disk(fill).await
    }
}

/// The bytes of a range of which some chunks are only in memory.
pub async fn assemble(task: Arc<StoredTask>, range: ByteRange, uncached: Uncached) -> io::Result<Vec<u8>> {
    let read = move || {
        let mut out = vec![0; range.length as usize];
        assemble_into(&task, range.offset, &uncached, &mut out).map(|()| out)
    };
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

fn assemble_into(task: &StoredTask, offset: u64, uncached: &Uncached, out: &mut [u8]) -> io::Result<()> {
    let range = ByteRange::new(offset, out.len() as u64);
    // Bytes of `out` that no chunk covers would keep what an earlier user of the buffer left.
    let covered = task.device_bytes().saturating_sub(offset).min(range.length);
    out[covered as usize..].fill(0);
    let (numbers, chunks) = (task.chunks_in(range), task.chunks());
    let chunks = chunks.map_err(io::Error::other)?;
    for number in numbers.map_err(io::Error::other)? {
        let chunk = chunks[number as usize].device_range();
        let start = chunk.offset.max(range.offset);
        let end = chunk.end().min(range.end());
        let into = &mut out[(start - range.offset) as usize..(end - range.offset) as usize];
        let held = uncached.iter().find(|(n, _)| *n == number).map(|(_, data)| data.clone());
        match held.or_else(|| task.read_unwritten(number)) {
            Some(data) => {
                into.copy_from_slice(&data[(start - chunk.offset) as usize..(end - chunk.offset) as usize]);
            }
            None if task.readable().get(number) => task.read_device(into, start)?,
            // Evicted and opened again while this read waited: a hole, not data.
            None => return Err(io::Error::other("a chunk was evicted while the read waited; try again")),
        }
    }
    Ok(())
}

/// Keeps an origin's refusal, so that the client renews its URL or fails, and does not wait for this peer.
fn with_cause(error: FetchError) -> OpenFailure {
    match error {
        FetchError::Refused(failure) if failure.code == FailureCode::Changed => {
            OpenFailure::new(FailureCode::Misnamed, failure.message)
        }
        FetchError::Refused(failure) => failure,
        other => unavailable(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{CHUNK_BYTES, TestStore};

    #[tokio::test]
    async fn a_chunk_that_is_neither_on_disk_nor_at_hand_is_no_zeros() {
        let store = TestStore::new();
        let task = store.commit(1);
        let range = ByteRange::new(0, 2 * CHUNK_BYTES as u64);
        let uncached = vec![(1, Bytes::from(store.data(1)))];
        assert!(assemble(task.clone(), range, uncached.clone()).await.is_err(), "chunk 0 is a hole");
        store.keep(&task, 0);
        let read = assemble(task, range, uncached).await.unwrap();
        assert!(read == [store.data(0), store.data(1)].concat());
    }
}
