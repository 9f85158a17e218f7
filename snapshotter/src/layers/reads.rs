use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::spans::{About, Spans};
use d7y_fuse::{Errno, ReadReply, Unread};
use d7y_peer_client::{ClientError, LocalClient};
use d7y_proto::local::{RangePresent, Reason, Source as Giver};
use d7y_types::{ByteRange, Caller, Ids, Sha256Digest};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::layers::device::{Device, DeviceError, DeviceSlot, remaining};
use crate::layers::recorder::Recorder;
use crate::layers::slow_reads::SlowReads;
use crate::layers::starts::{Starts, Wait};
use crate::layers::turns::Turns;
use crate::metrics::{Metrics, ReadResult, source_name};

/// Before a refused range is asked for again, within the read's deadline.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A read this soon after another has failed, of the same bytes or those that follow, is part of the same access: the
/// kernel goes on with the rest of a failed readahead, then tries again page by page, above EROFS and below it. Each of
/// these would wait for the deadline anew.
const SAME_ACCESS: Duration = Duration::from_millis(500);
/// A read that waited this long is in the log of an ordinary day.
const SLOW_READ: Duration = Duration::from_secs(1);
/// A read that is still waiting after this time is logged, because runc's error for a failed pause does not name it.
const STALLED_READ: Duration = Duration::from_secs(2);
/// The least interval between two such warnings.
const WARN_EVERY: Duration = Duration::from_secs(30);
/// Failures remembered: the accesses that the kernel tries again at a time. Thousands of reads may reach their deadline together.
const MAX_FAILURES: usize = 8192;

/// Reads that have failed just now.
#[derive(Debug, Default)]
struct Failures(Mutex<VecDeque<Failure>>);

#[derive(Debug)]
struct Failure {
    layer: Sha256Digest,
    range: ByteRange,
    at: Instant,
}

impl Failures {
    fn note(&self, layer: Sha256Digest, range: ByteRange) {
        let mut failures = self.0.lock();
        if failures.len() == MAX_FAILURES {
            failures.pop_front();
        }
        failures.push_back(Failure { layer, range, at: Instant::now() });
    }

    /// Whether a read belongs to an access that has failed; its bytes belong to it from then on. The read's file begins at
    /// `file_start` of the device, so a failure that ends there is another file's.
    fn repeats(&self, layer: Sha256Digest, file_start: u64, range: ByteRange) -> bool {
        let mut failures = self.0.lock();
        while failures.pop_front_if(|failed| failed.at.elapsed() >= SAME_ACCESS).is_some() {}
        let same = failures.iter_mut().find(|failed| {
            let touches = failed.range.offset < range.end() && range.offset <= failed.range.end();
            failed.layer == layer && touches && file_start < failed.range.end()
        });
        let Some(failed) = same else { return false };
        let (offset, end) = (failed.range.offset.min(range.offset), failed.range.end().max(range.end()));
        failed.range = ByteRange::new(offset, end - offset);
        true
    }
}

/// What a read needs to know about its layer.
#[derive(Debug)]
pub struct Source {
    pub(super) slot: Arc<DeviceSlot>,
    /// The layout that the bootstrap in use was made for: a device of another one must not be read through it.
    pub(super) layout: Sha256Digest,
}

/// A range of a layer's device that makes up part of a reply.
pub struct Part {
    pub(super) source: Arc<Source>,
    pub(super) range: ByteRange,
    /// Its offset in the reply.
    pub(super) position: usize,
}

/// Answers reads of layer devices: at once what is there, later what the peer must fetch first.
pub struct Reader {
    peer: LocalClient,
    runtime: Handle,
    /// Reads that wait for the peer; the kernel bounds them (FUSE `max_background`).
    waiting: TaskTracker,
    deadline: Duration,
    metrics: Metrics,
    recorder: Arc<Recorder>,
    starts: Arc<Starts>,
    slow_reads: Arc<SlowReads>,
    failures: Failures,
    turns: Turns,
    /// The time of the last warning about a stalled read.
    warned: Mutex<Option<Instant>>,
    ids: Ids,
    spans: Spans,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Open(#[from] DeviceError),
    #[error("d7y-peer has replaced the layer's index since the layer was mounted")]
    Layout,
    #[error("cannot read the layer's cached data or its list of present chunks")]
    Device(#[from] io::Error),
    #[error("d7y-peer failed to download the requested part of the layer")]
    Peer(#[source] ClientError),
    #[error("the peer returned {0} bytes instead of the {1} requested")]
    Length(usize, u64),
    #[error("the image data did not arrive within readDeadline")]
    Deadline,
}

impl ReadError {
    /// Whether another try may help.
    fn is_transient(&self) -> bool {
        let client = match self {
            Self::Open(DeviceError::Peer { source, .. }) | Self::Peer(source) => source,
            _ => return false,
        };
        matches!(
            client.reason(),
            Reason::Unavailable | Reason::Deadline | Reason::NotFound | Reason::Internal
        )
    }
}

/// What can be answered now.
enum Readable {
    FromDevice(Arc<Device>),
    Bytes(Vec<u8>),
}

/// A read that the device does not answer at once.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    file_start: u64,
    range: ByteRange,
    deadline: Instant,
    /// The data is said to be here, and the disk does not give it.
    unreadable: bool,
}

/// A read of data that is not here.
struct Miss<'s> {
    source: &'s Source,
    waiting: Waiting,
    caller: Caller,
    /// The last source that gave something, and its address.
    given_by: (Giver, String),
}

impl Reader {
    pub fn new(peer: LocalClient, deadline: Duration, metrics: Metrics, spans: Spans) -> Self {
        let (waiting, recorder, starts, slow_reads, failures, turns, warned) = Default::default();
        let (runtime, ids) = (Handle::current(), Ids::new(RandomState::new().build_hasher().finish()));
        Self {
            peer,
            runtime,
            waiting,
            deadline,
            metrics,
            recorder,
            starts,
            slow_reads,
            failures,
            turns,
            warned,
            ids,
            spans,
        }
    }

    /// The parts that learn of each read.
    pub(crate) fn observers(&self) -> (Arc<Recorder>, Arc<Starts>, Arc<SlowReads>) {
        (self.recorder.clone(), self.starts.clone(), self.slow_reads.clone())
    }

    /// Answers a read of a range inside the device. Hits are answered on the caller's thread, without allocation.
    /// `file_start` is the device offset of the file that is read, or 0 if the kernel reads the device itself.
    pub fn read(self: &Arc<Self>, source: &Arc<Source>, file_start: u64, range: ByteRange, reply: ReadReply) {
        let (reply, unreadable) = match self.hit(source, range) {
            Some(device) => match reply.file_with_neighbours(device.file(), range) {
                Ok(()) => return,
                Err(unread) => (refused(source, range, unread), true),
            },
            None => (reply, false),
        };
        let deadline = Instant::now() + self.deadline;
        self.wait(source, Waiting { file_start, range, deadline, unreadable }, reply);
    }

    /// Answers with `bytes` after filling in the parts. Missing parts are fetched concurrently, under one deadline.
    pub(super) fn read_parts(self: &Arc<Self>, mut parts: Vec<Part>, mut bytes: Vec<u8>, reply: ReadReply) {
        parts.retain(|Part { source, range, position }| {
            let out = &mut bytes[*position..][..range.length as usize];
            self.hit(source, *range)
                .is_none_or(|device| device.file().read_exact_at(out, range.offset).is_err())
        });
        if parts.is_empty() {
            return reply.data(&bytes);
        }
        let (reader, deadline) = (Arc::clone(self), Instant::now() + self.deadline);
        let missed = async move {
            let fetched = join_all(parts.iter().map(|part| reader.fetch_part(part, deadline))).await;
            for (part, fetched) in parts.iter().zip(fetched) {
                let Some(fetched) = fetched else { return reply.error(Errno::IO) };
                bytes[part.position..][..fetched.len()].copy_from_slice(&fetched);
            }
            reply.data(&bytes);
        };
        self.waiting.spawn_on(missed, &self.runtime);
    }

    /// The device, if the range is present in it. Counts the read in that case.
    fn hit(&self, source: &Source, range: ByteRange) -> Option<Arc<Device>> {
        let device = source.slot.ready().filter(|device| device.layout == source.layout);
        let device = device.filter(|device| matches!(device.missing(range), Ok(None)))?;
        self.touch(source, &device, range);
        self.metrics.read(ReadResult::Hit);
        source.slot.note_read(range);
        Some(device)
    }

    async fn fetch_part(&self, Part { source, range, .. }: &Part, deadline: Instant) -> Option<Vec<u8>> {
        for unreadable in [false, true] {
            let waiting = Waiting { file_start: 0, range: *range, deadline, unreadable };
            let device = match self.obtain(source, waiting).await? {
                Readable::Bytes(bytes) => return Some(bytes),
                Readable::FromDevice(device) => device,
            };
            let mut bytes = vec![0; range.length as usize];
            match device.file().read_exact_at(&mut bytes, range.offset) {
                Ok(()) => return Some(bytes),
                Err(error) => log_unreadable(source, *range, &error),
            }
        }
        None
    }

    fn wait(self: &Arc<Self>, source: &Arc<Source>, waiting: Waiting, mut reply: ReadReply) {
        let (reader, source) = (Arc::clone(self), Arc::clone(source));
        let missed = async move {
            // A chunk may be here by the time the peer is asked for it, and the disk give it to nobody.
            for unreadable in [waiting.unreadable, true] {
                let device = match reader.obtain(&source, Waiting { unreadable, ..waiting }).await {
                    Some(Readable::FromDevice(device)) => device,
                    Some(Readable::Bytes(bytes)) => return reply.data(&bytes),
                    None => return reply.error(Errno::IO),
                };
                let Err(unread) = reply.file(device.file(), waiting.range) else { return };
                reply = refused(&source, waiting.range, unread);
            }
        };
        self.waiting.spawn_on(missed, &self.runtime);
    }

    /// Fetches a missing range, and logs and counts the outcome. None if the read fails.
    async fn obtain(&self, source: &Source, waiting: Waiting) -> Option<Readable> {
        let (layer, range) = (source.slot.task, waiting.range);
        if self.failures.repeats(layer, waiting.file_start, range) {
            self.metrics.read(ReadResult::Failed);
            return None;
        }
        let (began, request) = (Instant::now(), self.ids.request());
        let span = self.spans.root(|| request);
        let caller = span.map_or_else(|| Caller::new(request), |span| span.caller());
        let mut miss = Miss { source, waiting, caller, given_by: Default::default() };
        let slow_read = self.slow_reads.begin(layer);
        // Without a turn the deadline has passed. The read then succeeds only if its data has arrived meanwhile.
        let turn = self.turns.take(layer, &mut miss.waiting.deadline, self.deadline).await;
        let result = tokio::select! {
            biased;
            never = self.warn_if_stalled(layer) => match never {},
            result = self.fetch(&mut miss) => result,
        };
        if let Some(turn) = turn.filter(|_| result.is_ok()) {
            turn.succeed();
        }
        let (took, failed) = (began.elapsed(), result.is_err());
        slow_read.end(failed);
        let (giver, parent) = miss.given_by;
        let wait = Wait { request, layer, range, began, took, source: giver, parent, failed };
        self.metrics.missed(source_name(giver), took);
        self.starts.waited(&wait);
        log(&wait, result.as_ref().err());
        self.spans.end(span, || about(&wait, result.as_ref().err()));
        match result {
            Ok(readable) => {
                self.metrics.read(ReadResult::Miss);
                source.slot.note_read(range);
                Some(readable)
            }
            Err(_) => {
                self.metrics.read(ReadResult::Failed);
                self.failures.note(layer, range);
                None
            }
        }
    }

    async fn warn_if_stalled(&self, layer: Sha256Digest) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(STALLED_READ.min(self.deadline / 4)).await;
            let mut warned = self.warned.lock();
            if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                *warned = Some(Instant::now());
                tracing::warn!(%layer, "a container is waiting for image data; until it arrives, pause and commit fail with 'unable to freeze'");
            }
        }
    }

    async fn fetch(&self, miss: &mut Miss<'_>) -> Result<Readable, ReadError> {
        let mut in_vain = 0;
        loop {
            let error = match self.try_fetch(miss).await {
                Ok(Some(readable)) => return Ok(readable),
                // The peer has restarted meanwhile, or says that the range is there and its bitmap does not: for a moment, or because
                // the disk has lost a bit.
                Ok(None) => {
                    in_vain += 1;
                    miss.waiting.unreadable |= in_vain > 1;
                    ReadError::Deadline
                }
                // The bitmap, or what lies beside the missing part.
                Err(ReadError::Device(_)) if !miss.waiting.unreadable => {
                    miss.waiting.unreadable = true;
                    continue;
                }
                Err(error) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            if let ReadError::Peer(client) = &error
                && client.reason() == Reason::NotFound
            {
                miss.source.slot.close();
            }
            if remaining(miss.waiting.deadline) <= RETRY_PAUSE {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn try_fetch(&self, miss: &mut Miss<'_>) -> Result<Option<Readable>, ReadError> {
        let &mut Miss { source, waiting: Waiting { range, deadline, unreadable, .. }, caller, .. } = miss;
        let device = source.slot.device(&self.peer, deadline).await?;
        if device.layout != source.layout {
            return Err(ReadError::Layout);
        }
        self.touch(source, &device, range);
        let (layer, left) = (source.slot.task, remaining(deadline));
        let wanted = if unreadable { Some(range) } else { device.missing(range)? };
        let Some(wanted) = wanted else { return Ok(Some(Readable::FromDevice(device))) };
        let brought = match unreadable {
            true => self.peer.ensure_unreadable_range(layer, wanted, Some(caller), left).await,
            false => self.peer.ensure_range_for(layer, wanted, Some(caller), left).await,
        };
        let RangePresent { source: giver, parent, uncached: fetched } = brought.map_err(ReadError::Peer)?;
        miss.given_by = (Giver::try_from(giver).unwrap_or_default(), parent);
        if !device.is_current(&self.peer) {
            return Ok(None);
        }
        if fetched.is_empty() && !unreadable {
            return Ok(device.missing(range)?.is_none().then_some(Readable::FromDevice(device)));
        }
        if fetched.len() as u64 != wanted.length {
            return Err(ReadError::Length(fetched.len(), wanted.length));
        }
        Ok(Some(Readable::Bytes(device.assemble(range, wanted, &fetched)?)))
    }

    fn touch(&self, source: &Source, device: &Device, range: ByteRange) {
        self.recorder.touch(source.slot.task, device.chunks_in(range));
    }
}

/// The read of what the disk has taken and does not give back, to be answered with what the peer has of it.
fn refused(source: &Source, range: ByteRange, Unread { reply, error }: Unread) -> ReadReply {
    log_unreadable(source, range, &error);
    reply
}

fn log_unreadable(source: &Source, range: ByteRange, error: &io::Error) {
    let (layer, offset, bytes) = (source.slot.task, range.offset, range.length);
    tracing::warn!(%layer, offset, bytes, %error, "failed to read a part of a layer from disk; requesting it from the peer");
}

fn about(wait: &Wait, error: Option<&ReadError>) -> About {
    About::new("read")
        .text("d7y.layer", wait.layer)
        .number("d7y.offset", wait.range.offset)
        .number("d7y.bytes", wait.range.length)
        .text("d7y.source", source_name(wait.source))
        .text("d7y.parent", &wait.parent)
        .error(error)
}

fn log(wait: &Wait, error: Option<&ReadError>) {
    let Wait { request: request_id, layer, range, took, parent, .. } = wait;
    let (offset, bytes, ms) = (range.offset, range.length, took.as_millis() as u64);
    let source = source_name(wait.source);
    match error {
        Some(error) => {
            let error = error as &dyn std::error::Error;
            tracing::error!(%request_id, %layer, offset, bytes, ms, error, "a read failed on a container's image, so the container gets an I/O error");
        }
        None if *took >= SLOW_READ => {
            tracing::info!(%request_id, %layer, offset, bytes, ms, source, parent, "a read waited long for image data to be downloaded");
        }
        None => {
            tracing::debug!(%request_id, %layer, offset, bytes, ms, source, parent, "a read waited for image data to be downloaded")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_try_of_what_has_failed_is_known_by_its_bytes() {
        let (failures, layer, other) = (Failures::default(), Sha256Digest([1; 32]), Sha256Digest([2; 32]));
        failures.note(layer, ByteRange::new(65_536, 65_536));
        assert!(!failures.repeats(layer, 131_072, ByteRange::new(131_072, 4096)), "the next file is tried");
        for (layer, offset, length, repeats) in [
            (layer, 65_536, 4096, true),
            (layer, 126_976, 4096, true),
            (layer, 0, 65_536, false),
            (layer, 135_168, 4096, false),
            (layer, 131_072, 4096, true),
            (layer, 135_168, 4096, true),
            (other, 65_536, 4096, false),
        ] {
            assert_eq!(failures.repeats(layer, 0, ByteRange::new(offset, length)), repeats, "{offset}");
        }
        (0..MAX_FAILURES).for_each(|_| failures.note(other, ByteRange::new(0, 1)));
        assert!(!failures.repeats(layer, 0, ByteRange::new(65_536, 4096)), "the oldest goes");
    }
}
