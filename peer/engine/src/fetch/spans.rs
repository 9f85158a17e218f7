//! Spans of seekable layers, from their origin into the store.

use std::sync::Arc;

use d7y_image::{Chunk, Spans};
use d7y_origin::BlobPart;
use d7y_peer_core::{SpanRead, TaskEvent};
use d7y_store::{Store, StoredTask};
use d7y_types::{FailureCode, Lane, OpenFailure, TaskId};
use parking_lot::Mutex;
use std::collections::BTreeSet;

use super::handle::{Command, Fetcher, SpanCommand};
use super::{Entry, FetchLoop};
use crate::failure::chain;
use crate::metrics::{Metrics, Source};
use crate::pipeline::{self, Settled, Workers};

/// The loop's knowledge of a seekable layer.
#[derive(Default)]
pub(super) struct Seekable {
    /// Once it has come from the disk.
    table: Option<Arc<Spans>>,
    is_failing: bool,
}

impl FetchLoop {
    pub(super) fn load_spans(&self, task: &Arc<StoredTask>) {
        let (task, commands) = (task.clone(), self.context.fetcher.commands().clone());
        self.context.reads.workers.take(true, move || match task.spans() {
            Ok(mut table) => {
                let trace = task.published_trace();
                let has_trace = trace.is_recorded() || !table.prefetch.is_empty();
                let prefetch = has_trace.then(|| [trace.chunks, std::mem::take(&mut table.prefetch)].concat());
                drop(commands.blocking_send(Command::Spans(task, SpanCommand::Table { table, prefetch })));
            }
            Err(error) => tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to load the table that maps the layer's chunks to registry byte ranges; its chunks can come only from other peers"),
        });
    }

    pub(super) fn apply_to_spans(&mut self, task: TaskId, mut command: SpanCommand) {
        if let SpanCommand::Ended { read, failed, outcome: outcome @ Err(_) } = &mut command
            && self.leave_start_pack(task, read.span.blob)
        {
            // The chunks stay wanted in their lane, and are read again at once.
            (*failed, *outcome) = (Vec::new(), Ok(()));
        }
        let Some(Entry { seekable, .. }) = self.entries.get_mut(&task) else { return };
        let event = match command {
            SpanCommand::Table { table, prefetch } => {
                let places = table.places.clone();
                seekable.table = Some(Arc::new(table));
                TaskEvent::Spans { places, prefetch }
            }
            SpanCommand::Ended { read, failed, outcome } => {
                if let (false, Err(failure)) =
                    (std::mem::replace(&mut seekable.is_failing, outcome.is_err()), &outcome)
                {
                    tracing::warn!(layer = %task, error = failure.message, "failed to read a range of a layer from the origin");
                }
                TaskEvent::SpanRead { read, failed, outcome }
            }
        };
        self.tell(task, event);
    }

    /// Returns true if the blob that has failed is a start pack, which a newer trace may have replaced. Its chunks then come from the
    /// layer's own blob.
    fn leave_start_pack(&mut self, task: TaskId, blob: u16) -> bool {
        let Some(Entry { seekable, chunks, .. }) = self.entries.get(&task) else { return false };
        let Some(table) = seekable.table.as_ref().filter(|table| table.is_start_pack(blob)) else {
            return false;
        };
        if table.has_start_pack() {
            tracing::info!(layer = %task, "failed to read a layer's start pack; reading the layer itself");
            let table = table.without_start_pack(chunks);
            self.apply_to_spans(task, SpanCommand::Table { table, prefetch: None });
        }
        true
    }

    pub(super) fn read_span(&mut self, mut read: SpanRead) {
        let Some(entry) = self.entries.get(&read.task) else { return };
        let Some(table) = entry.seekable.table.clone() else { return };
        let (offset, bytes) = (read.span.range.offset, read.span.range.length);
        tracing::debug!(layer = %read.task, lane = ?read.lane, offset, bytes, "reading a range of a layer from the origin");
        let (task, chunks, context) = (entry.task.clone(), entry.chunks.clone(), self.context.clone());
        let (store, metrics) = (context.store.clone(), context.parts.metrics.clone());
        let reply = Reply { task, chunks, table, store, metrics, fetcher: context.fetcher.clone() };
        self.span_reads.spawn(async move {
            let blob = reply.table.blobs[usize::from(read.span.blob)];
            match context.reads.read_anywhere(reply.task.reference(), blob, read.span.range).await {
                Ok(BlobPart { bytes, is_from_storage }) => {
                    read.is_from_storage = is_from_storage;
                    reply.settle(read, bytes, &context.reads.workers);
                }
                Err(failure) => {
                    let end = move || reply.end(read.pieces.clone(), read, Err(failure));
                    context.reads.workers.take(true, end)
                }
            }
        });
    }
}

/// The way of an origin's answer into the store.
struct Reply {
    task: Arc<StoredTask>,
    chunks: Arc<[Chunk]>,
    table: Arc<Spans>,
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    fetcher: Fetcher,
}

/// A range whose chunks are with the workers. The worker that finishes last ends the read.
struct Settling {
    reply: Reply,
    read: SpanRead,
    bytes: Vec<u8>,
    /// The chunks that are not verified yet, or were rejected.
    failed: Mutex<BTreeSet<u32>>,
}

impl Settling {
    fn settle(self: Arc<Self>, unit: u32) {
        self.reply.table.decode_unit(unit, self.read.span.range.offset, &self.bytes, |number, frame| {
            let is_requested = self.failed.lock().contains(&number);
            if is_requested && self.reply.settle_chunk(number, frame) {
                self.failed.lock().remove(&number);
            }
        });
        self.end_if_last();
    }

    fn end_if_last(self: Arc<Self>) {
        let Some(Self { reply, read, failed, .. }) = Arc::into_inner(self) else { return };
        let (failed, blob) =
            (Vec::from_iter(failed.into_inner()), reply.table.blobs[usize::from(read.span.blob)]);
        let offset = read.span.range.offset;
        let problem = || {
            format!(
                "blob {blob} does not match the image's metadata after byte {offset}; push the image again"
            )
        };
        let outcome =
            if failed.is_empty() { Ok(()) } else { Err(OpenFailure::new(FailureCode::BadReply, problem())) };
        reply.end(failed, read, outcome);
    }
}

impl Reply {
    /// Hands the chunks of a range to the workers, the most urgent first. Those of one segment are decoded together.
    fn settle(self, read: SpanRead, bytes: Vec<u8>, workers: &Workers) {
        let (is_awaited, mut seen) = (read.lane <= Lane::Prefetch, BTreeSet::new());
        let failed = Mutex::new(read.pieces.iter().copied().collect());
        let settling = Arc::new(Settling { reply: self, read, bytes, failed });
        let units = settling.read.pieces.iter().map(|number| settling.reply.table.unit_of(*number));
        for unit in units.filter(|unit| seen.insert(*unit)) {
            let settling = settling.clone();
            workers.take(is_awaited, move || settling.settle(unit));
        }
        // Ending blocks, so the runtime's thread must not be the one that does it.
        workers.take(is_awaited, move || settling.end_if_last());
    }

    fn end(self, failed: Vec<u32>, read: SpanRead, outcome: Result<(), OpenFailure>) {
        let ended = Command::Spans(self.task, SpanCommand::Ended { read, failed, outcome });
        let _ = self.fetcher.commands().blocking_send(ended);
    }

    /// False for bytes that are not the chunk's.
    fn settle_chunk(&self, number: u32, frame: &[u8]) -> bool {
        let Self { task: layer, store, metrics, fetcher, .. } = self;
        let keep = |data: &[u8]| store.keep(layer, number, frame, data);
        let outcome = pipeline::keep(&self.chunks[number as usize], frame, keep);
        if matches!(outcome, Settled::Rejected) {
            metrics.rejected(Source::origin);
            return false;
        }
        fetcher.settled(None, layer.clone(), number, outcome);
        true
    }
}
