//! The answers of a server connection: a queue for each lane, from which batches are read for the socket.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_identity::{Party, Quota, Quotas, Share};
use d7y_image::MAX_CHUNK_BYTES;
use d7y_memory::{MemoryBudget, Reserved};
use d7y_types::Lane;
use futures_util::future::{Either, Ready, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{JoinError, JoinHandle};

use crate::UnderWay;
use crate::cancelled::Cancelled;
use crate::codec::{Coding, HEADER_BYTES, Header, Kind, MAX_PAYLOAD_BYTES, WireError, frame};
use crate::compression::compress;
use crate::credit::{Credit, cost};
use crate::provider::{Provider, Region};
use crate::serving::Serving;
use crate::table::HOST_TABLE_BYTES;
use crate::zero_copy;

/// Frames queued per lane before the connection stops reading requests; most hold no data yet.
const QUEUE_FRAMES: usize = 4096;
/// Bytes in memory that a connection may have queued: haves, bits, parts of an index. A client that reads nothing
/// costs this much and a few batches.
const QUEUE_BYTES: usize = 1 << 20;
/// Frames are read from disk in batches of about this size, between which a higher lane may overtake.
const BATCH_BYTES: usize = 256 << 10;
/// The queues of all connections of one host: a quarter of a million frames, or the parts of 32 indexes.
const HOST_QUEUE_BYTES: usize = 32 << 20;
/// Their batches: 256 at once, or 64 pieces of a large file; as many again in the demand lane.
const HOST_BATCH_BYTES: usize = 64 << 20;
/// The pieces that wait for the rates of their tasks: some thirty thousand.
const HOST_PACED_BYTES: usize = 4 << 20;
/// Signs of life and the like wait for no other connection of their address, which may be another node's: frames and batches of up to
/// this length, while their lane has fewer than [`FREE_FRAMES`].
const FREE_BYTES: usize = 1 << 10;
const FREE_FRAMES: usize = 16;

/// The memory of a server's answers, by host. Accounts of their own: full queues must leave room for the batches that empty them.
#[derive(Clone)]
pub(crate) struct Memory {
    queues: Quotas,
    batches: Quotas,
    demanded: Quotas,
    paced: Quotas,
    pub binds: Quotas,
    pub cancellations: Quotas,
}

impl Default for Memory {
    fn default() -> Self {
        let [batches, demanded] = [HOST_BATCH_BYTES; 2].map(Quotas::new);
        Self {
            queues: Quotas::new(HOST_QUEUE_BYTES),
            batches,
            demanded,
            paced: Quotas::new(HOST_PACED_BYTES),
            binds: Quotas::new(HOST_TABLE_BYTES),
            cancellations: Quotas::new(HOST_TABLE_BYTES),
        }
    }
}

/// With its share of [`HOST_QUEUE_BYTES`].
type Queued = (Outgoing, Option<Quota>);

enum Outgoing {
    /// In memory, with its share of [`QUEUE_BYTES`].
    Ready {
        bytes: Bytes,
        _share: OwnedSemaphorePermit,
    },
    Stored(Stored),
    /// Dropped when what was queued before it has been handed to the socket.
    Mark(UnderWay),
}

/// A frame that lies in a pack; `prefix` goes between header and frame.
pub(crate) struct Stored {
    pub header: Header,
    pub prefix: Bytes,
    pub region: Region,
    /// The number of the request that asks for it.
    pub request: u64,
    /// The question that it belongs to, if somebody wants to know how that was answered.
    pub serving: Option<Arc<Serving>>,
}

#[derive(Clone)]
pub(crate) struct Lanes {
    queues: [mpsc::Sender<Queued>; Lane::COUNT],
    of_host: Share,
    memory: Arc<Semaphore>,
    pub paced: Share,
    pub cancelled: Cancelled,
    pub credit: Credit,
    keeps_up: Arc<AtomicBool>,
}

pub(crate) struct LaneReceivers {
    queues: [mpsc::Receiver<Queued>; Lane::COUNT],
    /// The frames of each lane's next batch, which have left the queue.
    chosen: [Vec<Queued>; Lane::COUNT],
    /// Batches with their lanes, in the order in which they will be sent.
    started: Vec<(usize, BatchRead)>,
    batches: Share,
    demanded: Share,
    budget: MemoryBudget,
    cancelled: Cancelled,
    credit: Credit,
    keeps_up: Arc<AtomicBool>,
}

/// A batch that is read from disk and compressed on the blocking pool, unless all its frames are in memory.
type BatchRead = Either<Ready<Result<Filled, JoinError>>, JoinHandle<Filled>>;

pub(crate) fn lanes(of_hosts: &Memory, party: &Party, budget: MemoryBudget) -> (Lanes, LaneReceivers) {
    let [one, two, three, four] = Lane::ALL.map(|_| mpsc::channel(QUEUE_FRAMES));
    let queues = [one.0, two.0, three.0, four.0];
    let memory = Arc::new(Semaphore::new(QUEUE_BYTES));
    let (cancelled, credit, keeps_up) = (Cancelled::default(), Credit::default(), Arc::default());
    let receivers = LaneReceivers {
        queues: [one.1, two.1, three.1, four.1],
        chosen: Default::default(),
        started: Vec::new(),
        batches: of_hosts.batches.share(party),
        demanded: of_hosts.demanded.share(party),
        budget,
        cancelled: cancelled.clone(),
        credit: credit.clone(),
        keeps_up: Arc::clone(&keeps_up),
    };
    let (of_host, paced) = (of_hosts.queues.share(party), of_hosts.paced.share(party));
    (Lanes { queues, of_host, paced, memory, cancelled, credit, keeps_up }, receivers)
}

impl Lanes {
    /// The number of frames that wait in the lane.
    pub fn queued(&self, lane: Lane) -> usize {
        QUEUE_FRAMES - self.queues[lane as usize].capacity()
    }

    /// Notes whether the connection sends the pieces of its opening as fast as they arrive.
    pub fn set_keeps_up(&self, keeps_up: bool) {
        self.keeps_up.store(keeps_up, Ordering::Relaxed);
    }

    /// Waits for room. The frame is dropped if the writer has ended, which ends the whole connection with its tasks.
    pub async fn send(&self, lane: Lane, header: Header, payload: &[u8]) {
        let share = (HEADER_BYTES + payload.len()).min(QUEUE_BYTES) as u32;
        let share = self.memory.clone().acquire_many_owned(share).await.expect("never closed");
        self.queue(lane, payload.len(), || Outgoing::Ready { bytes: frame(header, payload), _share: share })
            .await
    }

    /// Queues what lies in a file; it is read when its turn comes. Waits as [`Self::send`].
    pub async fn send_stored(&self, lane: Lane, stored: Stored) {
        self.queue(lane, stored.prefix.len(), || Outgoing::Stored(stored)).await
    }

    /// Lets go of `under_way` when all that is queued by now has been handed to the socket.
    pub async fn mark(&self, under_way: &UnderWay) {
        for lane in Lane::ALL {
            // A connection that is gone holds nothing up.
            self.queue(lane, 0, || Outgoing::Mark(under_way.clone())).await;
        }
    }

    /// Makes it only when there is room for it and for the `bytes` that it points to.
    async fn queue(&self, lane: Lane, bytes: usize, outgoing: impl FnOnce() -> Outgoing) {
        let queue = &self.queues[lane as usize];
        let Ok(place) = queue.reserve().await else { return };
        let quota = match bytes <= FREE_BYTES && QUEUE_FRAMES - queue.capacity() <= FREE_FRAMES {
            true => None,
            false => Some(self.of_host.wait_for(size_of::<Queued>() + bytes).await),
        };
        place.send((outgoing(), quota));
    }
}

impl LaneReceivers {
    /// See [`Lanes::set_keeps_up`]. False for a connection without an opening.
    pub fn keeps_up(&self) -> bool {
        self.keeps_up.load(Ordering::Relaxed)
    }

    /// The next batch of the highest lane down to `lowest`, ready to be sent, with that lane. `None` when all senders are gone and
    /// these lanes are empty. Cancelling this loses nothing.
    ///
    /// Up to `batches` are read at once, counting this one. A higher lane overtakes those that were read ahead, unless its quota or the
    /// memory budget is used up. While `takes_regions` returns true, long frames stay in the page cache.
    pub async fn next_batch(
        &mut self,
        lowest: Lane,
        batches: usize,
        takes_regions: impl Fn() -> bool,
    ) -> Result<Option<(Lane, Filled)>, WireError> {
        let lowest = lowest as usize;
        // Only a connection that holds no quota waits for some, so connections cannot block each other for ever.
        // The demand lane has an account of its own.
        if self.place(lowest) == 0 {
            let Some(lane) = self.wait_for_lane(lowest).await else { return Ok(None) };
            let bytes = self.choose(lane);
            let quota = if bytes > FREE_BYTES { Some(self.share(lane).wait_for(bytes).await) } else { None };
            self.start(lane, Filled::new(bytes, takes_regions(), quota, &self.budget));
        }
        while let Some(lane) = self.waiting_lane(lowest).filter(|lane| self.place(*lane) < batches) {
            let bytes = self.choose(lane);
            let quota = self.share(lane).try_take(bytes).filter(|_| bytes as u64 <= self.budget.free_bytes());
            if quota.is_none() && bytes > FREE_BYTES {
                break;
            }
            self.start(lane, Filled::new(bytes, takes_regions(), quota, &self.budget));
        }
        let filled = (&mut self.started[0].1).await.map_err(std::io::Error::from)?;
        let lane = self.started.remove(0).0;
        filled.refunds.iter().for_each(|bytes| self.credit.grant(*bytes));
        Ok(Some((Lane::ALL[lane], filled)))
    }

    async fn wait_for_lane(&mut self, lowest: usize) -> Option<usize> {
        if let Some(lane) = self.waiting_lane(lowest) {
            return Some(lane);
        }
        let [demand, prefetch, preheat, background] = &mut self.queues;
        let (lane, first) = tokio::select! {
            biased;
            Some(out) = demand.recv() => (0, out),
            Some(out) = prefetch.recv(), if lowest >= 1 => (1, out),
            Some(out) = preheat.recv(), if lowest >= 2 => (2, out),
            Some(out) = background.recv(), if lowest >= 3 => (3, out),
            else => return None,
        };
        self.chosen[lane].push(first);
        Some(lane)
    }

    /// The highest lane with frames that are not being read yet.
    fn waiting_lane(&mut self, lowest: usize) -> Option<usize> {
        (0..=lowest).find(|&lane| {
            if self.chosen[lane].is_empty() {
                self.chosen[lane].extend(self.queues[lane].try_recv());
            }
            !self.chosen[lane].is_empty()
        })
    }

    /// Fills up the lane's next batch, and returns its size.
    fn choose(&mut self, lane: usize) -> usize {
        let mut bytes = self.chosen[lane].iter().map(|(outgoing, _)| outgoing.size()).sum();
        while bytes < BATCH_BYTES {
            let Ok(more) = self.queues[lane].try_recv() else { break };
            bytes += more.0.size();
            self.chosen[lane].push(more);
        }
        bytes
    }

    fn share(&self, lane: usize) -> &Share {
        if lane == Lane::Demand as usize { &self.demanded } else { &self.batches }
    }

    /// The number of started batches that are sent before a new one of this lane.
    fn place(&self, lane: usize) -> usize {
        self.started.partition_point(|(started, _)| *started <= lane)
    }

    fn start(&mut self, lane: usize, filled: Filled) {
        let (batch, cancelled) = (std::mem::take(&mut self.chosen[lane]), self.cancelled.clone());
        let reading = match batch.iter().any(|(outgoing, _)| matches!(outgoing, Outgoing::Stored(_))) {
            true => Either::Right(tokio::task::spawn_blocking(move || fill(batch, filled, &cancelled))),
            false => Either::Left(ready(Ok(fill(batch, filled, &cancelled)))),
        };
        self.started.insert(self.place(lane), (lane, reading));
    }
}

impl Outgoing {
    fn size(&self) -> usize {
        match self {
            Self::Ready { bytes, .. } => bytes.len(),
            Self::Stored(stored) => HEADER_BYTES + stored.header.length as usize,
            Self::Mark(_) => 0,
        }
    }
}

pub(crate) struct Filled {
    /// As long as all frames are; up to `end` it is filled.
    buffer: Buffer,
    end: usize,
    takes_regions: bool,
    /// Frames that stay in the page cache, each with its place in `buffer`.
    regions: Vec<(usize, Region)>,
    stored_bytes: u64,
    /// The questions that are answered, each with the bytes of its frame, or nothing where that is not here after all.
    servings: Vec<(Arc<Serving>, Option<u32>)>,
    marks: Vec<UnderWay>,
    /// Credit that was spent on pieces which the disk did not give: the client never takes them.
    refunds: Vec<u32>,
    _memory: (Option<Quota>, Reserved),
}

/// A frame that the disk no longer gives is answered as missing: the receiver asks another peer. So is one that the receiver
/// does not want any more.
fn fill(batch: Vec<Queued>, mut filled: Filled, cancelled: &Cancelled) -> Filled {
    for (outgoing, _quota) in batch {
        match outgoing {
            Outgoing::Mark(mark) => filled.marks.push(mark),
            Outgoing::Ready { bytes, .. } => filled.append(&bytes),
            Outgoing::Stored(Stored { header, prefix, region, request, serving }) => {
                let appended = !cancelled.has(&header, request)
                    && filled.append_stored(header, &prefix, &region).is_ok();
                if !appended {
                    let missing = Header::new(Kind::Missing, header.stream, header.number, 0);
                    filled.append(&missing.encode());
                    filled.refunds.push(cost(&header));
                }
                let frame_bytes = appended.then_some(region.length);
                filled.servings.extend(serving.map(|serving| (serving, frame_bytes)));
            }
        }
    }
    filled.buffer.truncate(filled.end);
    filled
}

impl Filled {
    fn new(bytes: usize, takes_regions: bool, quota: Option<Quota>, budget: &MemoryBudget) -> Self {
        let (regions, servings, marks, refunds) = Default::default();
        Self {
            buffer: Buffer::new(bytes),
            end: 0,
            takes_regions,
            regions,
            stored_bytes: 0,
            servings,
            marks,
            refunds,
            _memory: (quota, budget.reserve(bytes as u64)),
        }
    }

    /// The bytes to send, and the regions to insert at offsets in them.
    pub fn parts(&self) -> (&[u8], &[(usize, Region)]) {
        (&self.buffer, &self.regions)
    }

    pub fn bytes(&self) -> usize {
        self.buffer.len() + self.regions.iter().map(|(_, region)| region.length as usize).sum::<usize>()
    }

    /// Reports the frames as handed to the socket.
    pub fn sent(self, provider: &impl Provider) {
        drop(self.marks);
        provider.uploaded(self.stored_bytes);
        for (serving, frame_bytes) in self.servings {
            serving.answered(frame_bytes).iter().for_each(|served| provider.served(served));
        }
    }

    /// [`Outgoing::size`] has counted it.
    fn append(&mut self, bytes: &[u8]) {
        self.buffer[self.end..self.end + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    fn append_stored(&mut self, header: Header, prefix: &[u8], region: &Region) -> std::io::Result<()> {
        if header.length > MAX_PAYLOAD_BYTES {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        let in_memory = region.memory.as_ref().map_or(Ok(None), |memory| memory.0())?;
        let is_as_stored = header.coding != Coding::Zstd && in_memory.is_none();
        if self.takes_regions
            && is_as_stored
            && region.length >= zero_copy::MIN_BYTES
            && zero_copy::load(region)
        {
            self.append(&header.encode());
            self.append(prefix);
            self.regions.push((self.end, region.clone()));
            self.stored_bytes += u64::from(region.length);
            return Ok(());
        }
        let start = self.end + HEADER_BYTES + prefix.len();
        let out = &mut self.buffer[start..][..region.length as usize];
        let (coding, bytes) = read_coded(region, in_memory, header.coding, out)?;
        self.append(&Header { coding, length: (prefix.len() + bytes) as u32, ..header }.encode());
        self.append(prefix);
        self.end += bytes;
        self.stored_bytes += bytes as u64;
        Ok(())
    }
}

/// Reads a region into `out`, which has its length. Returns the coding and the length of the result.
fn read_coded(
    region: &Region,
    in_memory: Option<Bytes>,
    coding: Coding,
    out: &mut [u8],
) -> std::io::Result<(Coding, usize)> {
    let read = |out: &mut [u8]| match &in_memory {
        Some(bytes) => std::io::Read::read_exact(&mut &bytes[..], out),
        None => region.file.read_exact_at(out, region.offset),
    };
    if coding != Coding::Zstd {
        return read(out).map(|()| (coding, out.len()));
    }
    let mut data = Buffer::new(out.len());
    read(&mut data)?;
    if let Some(bytes) = (data.len() <= MAX_CHUNK_BYTES as usize).then(|| compress(&data, out)).flatten() {
        return Ok((Coding::Zstd, bytes));
    }
    out.copy_from_slice(&data);
    Ok((Coding::Incompressible, out.len()))
}

#[cfg(test)]
mod tests;
