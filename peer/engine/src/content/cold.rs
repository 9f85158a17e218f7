//! Uploads of pieces that a seed has on its disk and not in memory (`docs/adr/0063`).
//!
//! [`ColdReads`] times their reads. When [`DiskWaits`] finds that the disk holds up a reader, the ranges after each uploaded piece of a
//! file are requested from its origin, verified, and uploaded from memory. The origin sends each piece at most once more.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_chassis::tasks::Tasks;
use d7y_image::Chunk;
use d7y_peer_core::policy::{
    COLD_FAILURE_STANDS, COLD_RANGE_LASTS, COLD_RANGE_LATENCY, COLD_RANGE_WAITS, COLD_RANGES_AHEAD,
    COLD_REQUESTS, second_range_bytes,
};
use d7y_peer_core::{DiskWaits, ReadRuns};
use d7y_store::{FrameLocation, Layer};
use d7y_types::{ByteRange, Content, PackId, TaskId};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use super::OriginReads;
use super::known::range_of;
use super::names::Asker;
use crate::cluster::seeds::SeedBook;
use crate::{background, clock};

pub struct ColdReads {
    reads: OriginReads,
    tasks: Tasks,
    seeds: Arc<SeedBook>,
    peer_id: Arc<str>,
    requests: Semaphore,
    state: Mutex<ColdState>,
    /// Notified when a range has arrived or failed.
    settled: Condvar,
}

#[derive(Default)]
struct ColdState {
    waits: DiskWaits,
    order: ReadRuns,
    /// By their first piece.
    ranges: BTreeMap<(TaskId, u32), ColdRange>,
    /// The files that are read only from the disk, and since when.
    abandoned: HashMap<TaskId, Instant>,
}

struct ColdRange {
    pack: PackId,
    pieces: Range<u32>,
    bytes: u64,
    /// The pieces, once they have arrived and are verified.
    data: Option<Vec<Bytes>>,
    /// Whether the page cache had the first piece that an upload would have waited for.
    is_cached: Option<bool>,
    late_at: Instant,
    used_at: Instant,
    sent: HashSet<u32>,
}

impl ColdReads {
    pub fn new(reads: &OriginReads, tasks: &Tasks, seeds: &Arc<SeedBook>, peer_id: &Arc<str>) -> Arc<Self> {
        let (reads, tasks, seeds, peer_id) = (reads.clone(), tasks.clone(), seeds.clone(), peer_id.clone());
        let (requests, (state, settled)) = (Semaphore::new(COLD_REQUESTS), Default::default());
        Arc::new(Self { reads, tasks, seeds, peer_id, requests, state, settled })
    }

    /// A node has said that a program waits for the pieces of a file.
    pub fn reader_waits(&self) {
        self.state.lock().waits.reader_waits(clock::now());
    }

    /// The time during which uploads waited for the disk.
    pub fn waited(&self) -> Duration {
        self.state.lock().waits.total()
    }

    /// The bytes of a stored frame, or `None` if the page cache has them. Blocks.
    pub fn read(
        self: &Arc<Self>,
        layer: &Arc<Layer>,
        number: u32,
        frame: &FrameLocation,
    ) -> io::Result<Option<Bytes>> {
        if let Some((bytes, is_first)) = self.take(layer.pack(), number, frame) {
            // The probe makes the disk read a little, so it is not made for each piece.
            if !(is_first && frame.is_cached()) {
                self.request_after(layer, number);
            }
            return Ok(Some(bytes));
        }
        let length = u64::from(frame.length);
        if frame.is_cached() {
            self.state.lock().waits.note_cached(length);
            return Ok(None);
        }
        // Ranges after scattered pieces would take the memory, expire unused, and never be requested again.
        let is_in_order =
            self.state.lock().order.is_in_order(layer.digest(), ByteRange::new(frame.offset, length));
        if is_in_order || layer.content_bytes() <= self.reads.store.buffer().disk_state().limit_bytes / 2 {
            self.request_after(layer, number);
        }
        let mut buffer = Buffer::new(length as usize);
        self.state.lock().waits.begin_read(clock::now());
        let read = frame.read_exact_at(&mut buffer, frame.offset);
        self.state.lock().waits.end_read(length, clock::now());
        read.map(|()| Some(buffer.freeze()))
    }

    /// Frees the ranges that no upload uses.
    pub fn expire(&self) {
        let ColdState { ranges, abandoned, waits, .. } = &mut *self.state.lock();
        abandoned.retain(|_, since| since.elapsed() < COLD_FAILURE_STANDS);
        // Nodes with slow disks pause the files that their readers have not reached.
        let has_reader = waits.holding_up(clock::now()).is_some();
        ranges.retain(|_, range| {
            let lasts = if has_reader && range.sent.is_empty() { COLD_RANGE_WAITS } else { COLD_RANGE_LASTS };
            range.used_at.elapsed() < lasts
        });
    }

    /// Waits for a piece that was requested from the origin. Also returns whether it is the first of its range to be sent.
    fn take(&self, pack: PackId, number: u32, frame: &FrameLocation) -> Option<(Bytes, bool)> {
        let (task, mut state) = (pack.layer, self.state.lock());
        loop {
            let (_, range) = state.ranges.range_mut((task, 0)..=(task, number)).next_back()?;
            if range.pack != pack || !range.pieces.contains(&number) {
                return None;
            }
            if let Some(data) = &range.data {
                let piece = &data[(number - range.pieces.start) as usize];
                let bytes = piece.slice_ref(piece.get(..frame.length as usize)?);
                let is_first = range.sent.is_empty();
                range.sent.insert(number);
                range.used_at = Instant::now();
                state.waits.note_spared(clock::now());
                return Some((bytes, is_first));
            }
            // The disk may have been slow for only a few evicted pages. A second probe would find the page that the first has read.
            if *range.is_cached.get_or_insert_with(|| frame.is_cached()) {
                return None;
            }
            let late_at = range.late_at;
            if state.abandoned.contains_key(&task) || self.settled.wait_until(&mut state, late_at).timed_out()
            {
                state.abandoned.entry(task).or_insert_with(|| {
                    tracing::info!(%task, "the origin is slower than this seed's disk; uploading the file from the disk");
                    Instant::now()
                });
                return None;
            }
        }
    }

    /// Requests the ranges after a piece, as far as memory allows.
    fn request_after(self: &Arc<Self>, layer: &Arc<Layer>, number: u32) {
        let task = layer.digest();
        let Some(disk_rate) = self.state.lock().waits.holding_up(clock::now()) else { return };
        // With several seeds, each would cost the origin a copy.
        if !self.reads.may_read_twice(layer.reference()) || !self.seeds.is_owner(&self.peer_id, task) {
            return;
        }
        let Ok(chunks) = layer.chunks() else { return };
        let disk = self.reads.store.buffer().disk_state();
        let most_bytes = disk.limit_bytes.saturating_sub(disk.buffered_bytes);
        let length = (second_range_bytes(most_bytes) / chunks[0].bytes()).max(1) as u32;
        let window =
            number + 1..layer.chunk_count().min((number + 1).saturating_add(length * COLD_RANGES_AHEAD));
        let mut state = self.state.lock();
        while !state.abandoned.contains_key(&task)
            && let Some(pieces) = self.reads.second_reads.next_unread(layer, window.clone(), length)
        {
            let bytes = range_of(layer, &chunks, &pieces).length;
            // Later ranges leave room for the next one of each file.
            let room = if pieces.start <= number + length { most_bytes } else { most_bytes / 4 * 3 };
            if !state.make_room(bytes, room) {
                return;
            }
            self.reads.second_reads.note(layer, pieces.clone());
            let coming: u64 = state.ranges.values().filter(|it| it.data.is_none()).map(|it| it.bytes).sum();
            let (used_at, sent) = (Instant::now(), HashSet::new());
            let late_at =
                used_at + COLD_RANGE_LATENCY + Duration::from_secs_f64((coming + bytes) as f64 / disk_rate);
            let (pack, data, is_cached) = (layer.pack(), None, None);
            let range =
                ColdRange { pack, pieces: pieces.clone(), bytes, data, is_cached, late_at, used_at, sent };
            state.ranges.insert((task, pieces.start), range);
            let fetch = self.clone().fetch(layer.clone(), chunks.clone(), pieces);
            background::spawn(&self.tasks, "read a cold range", fetch);
        }
    }

    async fn fetch(self: Arc<Self>, layer: Arc<Layer>, chunks: Arc<[Chunk]>, pieces: Range<u32>) {
        let (task, first, _turn) = (layer.digest(), pieces.start, self.requests.acquire().await);
        let is_abandoned = self.state.lock().abandoned.contains_key(&task);
        let data = if is_abandoned { None } else { Box::pin(self.read_origin(&layer, chunks, pieces)).await };
        let mut state = self.state.lock();
        match data {
            Some(data) => {
                state
                    .ranges
                    .entry((task, first))
                    .and_modify(|range| (range.data, range.used_at) = (Some(data), Instant::now()));
            }
            None => {
                state.ranges.remove(&(task, first));
                state.abandoned.entry(task).or_insert_with(Instant::now);
            }
        }
        self.settled.notify_all();
    }

    async fn read_origin(
        &self,
        layer: &Layer,
        chunks: Arc<[Chunk]>,
        pieces: Range<u32>,
    ) -> Option<Vec<Bytes>> {
        let name = self.reads.names.of(layer.reference()).into_iter().find(|name| name.refusal.is_none())?;
        let Content::File(file) = &name.content else { return None };
        let origin = self.reads.named_by(if name.is_hearsay { Asker::Peer } else { Asker::Local }).origin;
        let range = range_of(layer, &chunks, &pieces);
        let data = origin.read_file_range(file, &name.access, range).await.inspect_err(|error| {
            tracing::info!(task = %layer.digest(), %error, "failed to read a range from the origin; uploading it from the slow disk");
        }).ok()?;
        self.reads.metrics.cold_origin_bytes.inc_by(data.len() as u64);
        self.reads.verified_pieces(layer, chunks, pieces, data).await.ok()
    }
}

impl ColdState {
    /// Frees ranges that uploads have used, the least recent first, until `bytes` more fit. False if they do not.
    fn make_room(&mut self, bytes: u64, most_bytes: u64) -> bool {
        while self.ranges.values().map(|range| range.bytes).sum::<u64>() + bytes > most_bytes {
            let used = self.ranges.iter().filter(|(_, range)| range.sent.len() * 2 > range.pieces.len());
            let Some((&oldest, _)) = used.min_by_key(|(_, range)| range.used_at) else { return false };
            self.ranges.remove(&oldest);
        }
        true
    }
}
