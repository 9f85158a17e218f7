//! Uploads of pieces that a seed has on its disk and not in memory (`docs/adr/0063`).
//!
//! [`ColdReads`] times their reads. When [`DiskWaits`] finds that the disk holds up a reader, the ranges after each uploaded piece of a
//! file are requested from its origin, and uploaded from the write buffer. The origin sends each piece at most once more.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_chassis::tasks::Tasks;
use d7y_peer_core::policy::{
    COLD_FAILURE_STANDS, COLD_RANGE_LATENCY, COLD_RANGES_AHEAD, COLD_REQUESTS, second_range_bytes,
};
use d7y_peer_core::{DiskWaits, ReadRuns};
use d7y_store::{FrameLocation, Layer};
use d7y_types::{ByteRange, Content, PackId, TaskId};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use super::OriginReads;
use super::names::Asker;
use super::pieces::layout_of;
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
    coming: Vec<ComingRange>,
    /// The files that are read only from the disk, and since when.
    abandoned: HashMap<TaskId, Instant>,
}

struct ComingRange {
    pack: PackId,
    pieces: Range<u32>,
    bytes: u64,
    /// Whether the page cache had the first piece that an upload would have waited for.
    is_cached: Option<bool>,
    late_at: Instant,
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
        if let Some(bytes) = self.take(layer, number, frame) {
            self.request_after(layer, number);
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

    /// The copy of a piece that was requested from the origin, once it has arrived.
    fn take(&self, layer: &Layer, number: u32, frame: &FrameLocation) -> Option<Bytes> {
        let (pack, mut state) = (layer.pack(), self.state.lock());
        while let Some(range) =
            state.coming.iter_mut().find(|range| range.pack == pack && range.pieces.contains(&number))
        {
            // The disk may have been slow for only a few evicted pages. A second probe would find the page that the first has read.
            if *range.is_cached.get_or_insert_with(|| frame.is_cached()) {
                return None;
            }
            let late_at = range.late_at;
            if state.is_abandoned(pack.layer) {
                return None;
            }
            if self.settled.wait_until(&mut state, late_at).timed_out() {
                tracing::info!(task = %pack.layer, "the origin is slower than this seed's disk; uploading the file from the disk");
                state.abandoned.insert(pack.layer, Instant::now());
            }
        }
        let piece = layer.backlog().send_copy(number)?;
        state.waits.note_spared(clock::now());
        Some(piece.slice_ref(piece.get(..frame.length as usize)?))
    }

    /// Requests the ranges after a piece, as far as memory allows.
    fn request_after(self: &Arc<Self>, layer: &Arc<Layer>, number: u32) {
        let (task, buffer) = (layer.digest(), self.reads.store.buffer());
        let Some(disk_rate) = self.state.lock().waits.holding_up(clock::now()) else { return };
        // With several seeds, each would cost the origin a copy.
        if !self.reads.may_read_twice(layer.reference()) || !self.seeds.is_owner(&self.peer_id, task) {
            return;
        }
        let Ok(layout) = layer.chunks().map(|chunks| layout_of(layer, &chunks)) else { return };
        let limit_bytes = buffer.disk_state().limit_bytes;
        let length = (second_range_bytes(limit_bytes) / layout.piece_bytes).max(1) as u32;
        let window =
            number + 1..layer.chunk_count().min((number + 1).saturating_add(length * COLD_RANGES_AHEAD));
        let mut state = self.state.lock();
        while !state.is_abandoned(task)
            && let Some(pieces) = self.reads.second_reads.next_unread(layer, window.clone(), length)
        {
            let bytes = layout.span(&pieces).length;
            let coming = bytes + state.coming.iter().map(|range| range.bytes).sum::<u64>();
            // Later ranges leave room for the next one of each file.
            let kept_free = if pieces.start <= number + length { 0 } else { limit_bytes / 4 };
            if coming + kept_free > buffer.room_for_copies() {
                return;
            }
            self.reads.second_reads.note(layer, pieces.clone());
            let late_at =
                Instant::now() + COLD_RANGE_LATENCY + Duration::from_secs_f64(coming as f64 / disk_rate);
            let pack = layer.pack();
            state.coming.push(ComingRange { pack, pieces: pieces.clone(), bytes, is_cached: None, late_at });
            background::spawn(&self.tasks, "read a cold range", self.clone().fetch(layer.clone(), pieces));
        }
    }

    async fn fetch(self: Arc<Self>, layer: Arc<Layer>, pieces: Range<u32>) {
        let (pack, _turn) = (layer.pack(), self.requests.acquire().await);
        let is_abandoned = self.state.lock().is_abandoned(pack.layer);
        let has_failed = !is_abandoned && Box::pin(self.copy(&layer, pieces.clone())).await.is_none();
        let mut state = self.state.lock();
        state.coming.retain(|range| (range.pack, &range.pieces) != (pack, &pieces));
        if has_failed {
            state.abandoned.insert(pack.layer, Instant::now());
        }
        self.settled.notify_all();
    }

    async fn copy(&self, layer: &Layer, pieces: Range<u32>) -> Option<()> {
        let name = self.reads.names.of(layer.reference()).into_iter().find(|name| name.refusal.is_none())?;
        let Content::File(file) = &name.content else { return None };
        let reads = self.reads.named_by(if name.is_hearsay { Asker::Peer } else { Asker::Local });
        let reader = reads.piece_reader(file, &name.access)?;
        let data = reader.read_verified(layer, pieces.clone()).await.inspect_err(|error| {
            tracing::info!(task = %layer.digest(), %error, "failed to read a range from the origin; uploading it from the slow disk");
        });
        for (number, piece) in pieces.zip(data.ok()?) {
            self.reads.metrics.cold_origin_bytes.inc_by(piece.len() as u64);
            layer.backlog().add_copy(number, &piece);
        }
        Some(())
    }
}

impl ColdState {
    fn is_abandoned(&mut self, task: TaskId) -> bool {
        self.abandoned.retain(|_, since| since.elapsed() < COLD_FAILURE_STANDS);
        self.abandoned.contains_key(&task)
    }
}
