//! Uploads of pieces that a seed has on its disk and not in memory (`docs/adr/0055`).
//!
//! [`ColdReads`] times their reads. When [`DiskWaits`] finds that the disk holds up a reader, [`ColdRanges`] chooses ranges after each
//! uploaded piece. They are read from the origin, and uploaded from the write buffer. The origin sends each piece at most once more.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_peer_core::policy::COLD_REQUESTS;
use d7y_peer_core::{ColdRanges, ColdUpload, DiskWaits, ReadRuns};
use d7y_store::{FrameLocation, StoredTask};
use d7y_types::{ByteRange, Content, PackId};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use super::OriginReads;
use super::names::Asker;
use super::pieces::PieceReader;
use crate::clock;
use crate::config::EngineParts;

pub struct ColdReads {
    reads: OriginReads,
    parts: EngineParts,
    requests: Semaphore,
    state: Mutex<ColdState>,
    /// Notified when a range has arrived or failed.
    settled: Condvar,
}

#[derive(Default)]
struct ColdState {
    waits: DiskWaits,
    order: ReadRuns,
    ranges: ColdRanges<PackId>,
}

impl ColdReads {
    pub fn new(reads: &OriginReads, parts: &EngineParts) -> Arc<Self> {
        let (requests, (state, settled)) = (Semaphore::new(COLD_REQUESTS), Default::default());
        Arc::new(Self { reads: reads.clone(), parts: parts.clone(), requests, state, settled })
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
        task: &Arc<StoredTask>,
        number: u32,
        frame: &FrameLocation,
    ) -> io::Result<Option<Bytes>> {
        if let Some(bytes) = self.take(task, number, frame) {
            self.request_after(task, number);
            return Ok(Some(bytes));
        }
        let length = u64::from(frame.length);
        if frame.is_cached() {
            self.state.lock().waits.note_cached(length);
            return Ok(None);
        }
        // Ranges after scattered pieces would take the memory, expire unused, and never be requested again.
        let is_in_order =
            self.state.lock().order.is_in_order(task.digest(), ByteRange::new(frame.offset, length));
        if is_in_order || task.content_bytes() <= self.reads.store.disk_state().ahead_bytes {
            self.request_after(task, number);
        }
        let mut buffer = Buffer::new(length as usize);
        self.state.lock().waits.begin_read(clock::now());
        let read = frame.read_exact_at(&mut buffer, frame.offset);
        self.state.lock().waits.end_read(length, clock::now());
        read.map(|()| Some(buffer.freeze()))
    }

    /// The copy of a piece that was requested from the origin, once it has arrived.
    fn take(&self, task: &StoredTask, number: u32, frame: &FrameLocation) -> Option<Bytes> {
        let mut state = self.state.lock();
        while let Some(until) = state.ranges.wait(task.pack(), number, || frame.is_cached(), clock::now()) {
            self.settled.wait_for(&mut state, until.since(clock::now()));
        }
        let piece = task.send_copy(number)?;
        state.waits.note_spared(clock::now());
        Some(piece.slice_ref(piece.get(..frame.length as usize)?))
    }

    /// Requests the ranges after a piece, as far as memory allows.
    fn request_after(self: &Arc<Self>, task: &Arc<StoredTask>, number: u32) {
        let Some(disk_bytes_per_second) = self.state.lock().waits.holding_up(clock::now()) else { return };
        let (Some(reader), Ok(chunks)) = (self.reader_of(task), task.chunks()) else { return };
        let (disk, mut state) = (self.reads.store.disk_state(), self.state.lock());
        let upload = ColdUpload {
            file: task.pack(),
            number,
            piece_count: task.chunk_count(),
            piece_bytes: chunks[0].bytes(),
            disk_bytes_per_second,
            buffer_bytes: disk.limit_bytes,
            room_bytes: disk.room_for_copies,
        };
        // A piece that is not stored needs its second read for the refill.
        let may_read = |piece| !self.reads.second_reads.has(task, piece) && task.readable().get(piece);
        while let Some(pieces) = state.ranges.begin(&upload, may_read, clock::now()) {
            self.reads.second_reads.note(task, pieces.clone());
            let fetch = self.clone().fetch(reader.clone(), task.clone(), pieces);
            self.parts.tasks.background("read a cold range", fetch);
        }
    }

    fn reader_of(&self, task: &StoredTask) -> Option<PieceReader> {
        // With several seeds, each would cost the origin a copy.
        let is_owner = || self.parts.seeds.is_owner(self.parts.identity.name(), task.digest());
        (self.reads.may_read_twice(task.reference()) && is_owner()).then_some(())?;
        let name = self.reads.names.of(task.reference()).into_iter().find(|name| name.refusal.is_none())?;
        let Content::File(file) = &name.content else { return None };
        let asker = if name.is_hearsay { Asker::Peer } else { Asker::Local };
        self.reads.named_by(asker).piece_reader(file, &name.access)
    }

    async fn fetch(self: Arc<Self>, reader: PieceReader, task: Arc<StoredTask>, pieces: Range<u32>) {
        let _turn = self.requests.acquire().await;
        let read = Box::pin(reader.read_verified(&task, pieces.clone())).await.inspect_err(|error| {
            tracing::info!(task = %task.digest(), %error, "failed to read a range from the origin; uploading it from the slow disk");
        });
        for (number, piece) in pieces.clone().zip(read.iter().flatten()) {
            self.reads.metrics.cold_origin_bytes.inc_by(piece.len() as u64);
            task.add_copy(number, piece);
        }
        if !self.state.lock().ranges.end(task.pack(), &pieces, read.is_err(), clock::now()) {
            // Copies that wait for an upload would keep others out of the buffer.
            pieces.for_each(|number| drop(task.send_copy(number)));
        }
        self.settled.notify_all();
    }
}
