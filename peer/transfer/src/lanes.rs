//! The sending half of a server connection: a queue for each lane, one socket.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_identity::{Party, Quota, Quotas, Share};
use d7y_types::Lane;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::cancelled::Cancelled;
use crate::codec::{Coding, HEADER_BYTES, Header, Kind, MAX_PAYLOAD_BYTES, WireError, frame};
use crate::compression::{MAX_DECODED_BYTES, compress};
use crate::credit::{Credit, cost};
use crate::provider::{Provider, Region, UnderWay};
use crate::serving::Serving;
use crate::throttle::Throttle;
use crate::wire::Writer;
use crate::zero_copy::{self, DirectSocket};

/// Frames queued per lane before the connection stops reading requests; most hold no data yet.
const QUEUE_FRAMES: usize = 4096;
/// Bytes in memory that a connection may have queued: haves, bits, parts of an index. A client that reads nothing
/// costs this much and one batch.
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
}

impl Default for Memory {
    fn default() -> Self {
        let [batches, demanded] = [HOST_BATCH_BYTES; 2].map(Quotas::new);
        Self {
            queues: Quotas::new(HOST_QUEUE_BYTES),
            batches,
            demanded,
            paced: Quotas::new(HOST_PACED_BYTES),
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
}

pub(crate) struct LaneReceivers {
    queues: [mpsc::Receiver<Queued>; Lane::COUNT],
    batches: Share,
    demanded: Share,
    cancelled: Cancelled,
    credit: Credit,
}

pub(crate) fn lanes(of_hosts: &Memory, party: &Party) -> (Lanes, LaneReceivers) {
    let [one, two, three, four] = Lane::ALL.map(|_| mpsc::channel(QUEUE_FRAMES));
    let queues = [one.0, two.0, three.0, four.0];
    let memory = Arc::new(Semaphore::new(QUEUE_BYTES));
    let (cancelled, credit) = (Cancelled::default(), Credit::default());
    let receivers = LaneReceivers {
        queues: [one.1, two.1, three.1, four.1],
        batches: of_hosts.batches.share(party),
        demanded: of_hosts.demanded.share(party),
        cancelled: cancelled.clone(),
        credit: credit.clone(),
    };
    let (of_host, paced) = (of_hosts.queues.share(party), of_hosts.paced.share(party));
    (Lanes { queues, of_host, paced, memory, cancelled, credit }, receivers)
}

impl Lanes {
    /// Waits for room. False when the connection is gone.
    pub async fn send(&self, lane: Lane, header: Header, payload: &[u8]) -> bool {
        let share = (HEADER_BYTES + payload.len()).min(QUEUE_BYTES) as u32;
        let share = self.memory.clone().acquire_many_owned(share).await.expect("never closed");
        self.queue(lane, payload.len(), || Outgoing::Ready { bytes: frame(header, payload), _share: share })
            .await
    }

    /// Queues what lies in a file; it is read when its turn comes. Waits and returns as [`Self::send`].
    pub async fn send_stored(&self, lane: Lane, stored: Stored) -> bool {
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
    async fn queue(&self, lane: Lane, bytes: usize, outgoing: impl FnOnce() -> Outgoing) -> bool {
        let queue = &self.queues[lane as usize];
        let Ok(place) = queue.reserve().await else { return false };
        let quota = match bytes <= FREE_BYTES && QUEUE_FRAMES - queue.capacity() <= FREE_FRAMES {
            true => None,
            false => Some(self.of_host.wait_for(size_of::<Queued>() + bytes).await),
        };
        place.send((outgoing(), quota));
        true
    }
}

impl LaneReceivers {
    /// The first frame of the highest lane that has one, and that lane.
    async fn next(&mut self) -> Option<(usize, Queued)> {
        let [demand, prefetch, preheat, background] = &mut self.queues;
        tokio::select! {
            biased;
            Some(out) = demand.recv() => Some((0, out)),
            Some(out) = prefetch.recv() => Some((1, out)),
            Some(out) = preheat.recv() => Some((2, out)),
            Some(out) = background.recv() => Some((3, out)),
            else => None,
        }
    }

    /// The first frame of this lane or a higher one.
    fn try_next(&mut self, lowest: usize) -> Option<Queued> {
        self.queues[..=lowest].iter_mut().find_map(|lane| lane.try_recv().ok())
    }
}

/// The socket of a connection, and the limits on writing to it.
pub(crate) struct Output {
    pub writer: Writer,
    pub direct: Option<DirectSocket>,
    /// The connection fails when it takes no byte for this long.
    pub stall: Duration,
    pub upload: Throttle,
}

impl Output {
    /// Under an upload limit frames are copied, so that they can be paid for in portions.
    fn takes_regions(&self) -> bool {
        self.direct.is_some() && self.upload.portion() == usize::MAX
    }

    async fn send(&mut self, filled: &Filled) -> Result<(), WireError> {
        if !filled.regions.is_empty() {
            return self.write(&filled.buffer, &filled.regions).await;
        }
        for portion in filled.buffer.chunks(self.upload.portion()) {
            self.upload.pay(portion.len()).await;
            self.write(portion, &[]).await?;
        }
        Ok(())
    }

    async fn write(&mut self, mut buffer: &[u8], regions: &[(usize, Region)]) -> Result<(), WireError> {
        if let Some(direct) = &mut self.direct {
            direct.send(std::mem::take(&mut buffer), regions, self.stall).await?;
        }
        write_all(&mut self.writer, buffer, self.stall).await
    }
}

/// Sends until all senders are gone or the socket fails.
pub(crate) async fn write_lanes(
    mut lanes: LaneReceivers,
    mut output: Output,
    provider: Arc<impl Provider>,
) -> Result<(), WireError> {
    while let Some((lane, first)) = lanes.next().await {
        let mut bytes = first.0.size();
        let mut batch = vec![first];
        // A demand does not wait for the disk to give what others asked for.
        while bytes < BATCH_BYTES {
            let Some(more) = lanes.try_next(lane) else { break };
            bytes += more.0.size();
            batch.push(more);
        }
        let share = if lane == Lane::Demand as usize { &lanes.demanded } else { &lanes.batches };
        let _room = if bytes > FREE_BYTES { Some(share.wait_for(bytes).await) } else { None };
        let stored = batch.iter().any(|(outgoing, _)| matches!(outgoing, Outgoing::Stored(_)));
        let filled = Filled::new(bytes, output.takes_regions());
        let filled = match stored {
            false => fill(batch, filled, &lanes.cancelled),
            true => {
                let cancelled = lanes.cancelled.clone();
                let filling = tokio::task::spawn_blocking(move || fill(batch, filled, &cancelled));
                filling.await.map_err(std::io::Error::from)?
            }
        };
        filled.refunds.iter().for_each(|bytes| lanes.credit.grant(*bytes));
        output.send(&filled).await?;
        drop(filled.marks);
        provider.uploaded(filled.stored_bytes);
        for (serving, frame_bytes) in filled.servings {
            serving.answered(frame_bytes).iter().for_each(|served| provider.served(served));
        }
    }
    Ok(output.writer.shutdown().await?)
}

async fn write_all(
    socket: &mut (impl AsyncWrite + Unpin),
    mut buffer: &[u8],
    stall: Duration,
) -> Result<(), WireError> {
    while !buffer.is_empty() {
        let written = tokio::time::timeout(stall, socket.write(buffer)).await;
        match written.map_err(|_| WireError::Stalled)?? {
            0 => return Err(std::io::Error::from(std::io::ErrorKind::WriteZero).into()),
            n => buffer = &buffer[n..],
        }
    }
    let flushed = tokio::time::timeout(stall, socket.flush()).await;
    Ok(flushed.map_err(|_| WireError::Stalled)??)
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

struct Filled {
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
    fn new(bytes: usize, takes_regions: bool) -> Self {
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
        let is_as_stored = header.coding != Coding::Zstd;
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
        let (coding, bytes) =
            read_coded(region, header.coding, &mut self.buffer[start..][..region.length as usize])?;
        self.append(&Header { coding, length: (prefix.len() + bytes) as u32, ..header }.encode());
        self.append(prefix);
        self.end += bytes;
        self.stored_bytes += bytes as u64;
        Ok(())
    }
}

/// Reads a region into `out`, which has its length. Returns the coding and the length of the result.
fn read_coded(region: &Region, coding: Coding, out: &mut [u8]) -> std::io::Result<(Coding, usize)> {
    if coding != Coding::Zstd {
        return region.file.read_exact_at(out, region.offset).map(|()| (coding, out.len()));
    }
    let mut data = Buffer::new(out.len());
    region.file.read_exact_at(&mut data, region.offset)?;
    if let Some(bytes) = (data.len() <= MAX_DECODED_BYTES).then(|| compress(&data, out)).flatten() {
        return Ok((Coding::Zstd, bytes));
    }
    out.copy_from_slice(&data);
    Ok((Coding::Incompressible, out.len()))
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_few_short_frames_wait_for_no_neighbour_that_has_used_up_the_address() {
        let (memory, party) = (Memory::default(), Party::from(IpAddr::from(Ipv4Addr::LOCALHOST)));
        let _neighbours = memory.queues.take(&party, HOST_QUEUE_BYTES).unwrap();
        let (lanes, _receivers) = lanes(&memory, &party);
        let is_queued = |bytes| {
            let (header, payload) = (Header::new(Kind::Have, 0, 0, bytes), vec![0; bytes]);
            let sending = std::pin::pin!(lanes.send(Lane::Demand, header, &payload));
            sending.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert!(!is_queued(FREE_BYTES + 1));
        assert_eq!((0..100).take_while(|_| is_queued(FREE_BYTES)).count(), FREE_FRAMES);
    }
}
