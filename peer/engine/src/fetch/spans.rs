//! Spans of seekable layers, from their origin into the store.

use std::sync::Arc;

use d7y_chassis::buffers::Buffer;
use d7y_image::{Chunk, Spans};
use d7y_peer_core::{SpanRead, TaskEvent};
use d7y_store::{Layer, Store};
use d7y_types::{FailureCode, Lane, OpenFailure, Role, TaskId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::handle::{Command, SpanCommand};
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
    pub(super) fn load_spans(&self, layer: &Arc<Layer>) {
        let (layer, commands) = (layer.clone(), self.commands.clone());
        self.context.workers.take(true, move || match layer.spans() {
            Ok(table) => drop(commands.blocking_send(Command::Spans(layer, SpanCommand::Table(table)))),
            Err(error) => tracing::warn!(layer = %layer.digest(), error = chain(&error), "failed to load the table that maps the layer's chunks to registry byte ranges; its chunks can come only from other peers"),
        });
    }

    pub(super) fn apply_to_spans(&mut self, task: TaskId, command: SpanCommand) {
        let Some(Entry { seekable, .. }) = self.entries.get_mut(&task) else { return };
        let event = match command {
            SpanCommand::Table(mut table) => {
                let (places, mut prefetch) = (table.places.clone(), std::mem::take(&mut table.prefetch));
                // A seed starts no container.
                prefetch.retain(|_| self.context.role == Role::Node);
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

    pub(super) fn read_span(&mut self, read: SpanRead) {
        let Some(entry) = self.entries.get(&read.task) else { return };
        let Some(table) = entry.seekable.table.clone() else { return };
        let (ranges, workers) = (self.context.ranges.clone(), self.context.workers.clone());
        let reply = Reply {
            layer: entry.layer.clone(),
            chunks: entry.chunks.clone(),
            store: self.context.store.clone(),
            metrics: self.context.metrics.clone(),
            commands: self.commands.clone(),
            table,
        };
        self.span_reads.spawn(async move {
            let blob = reply.table.blobs[usize::from(read.span.blob)];
            let bytes = ranges.read_anywhere(reply.layer.reference(), blob, read.span.range).await;
            match bytes {
                Ok(bytes) => reply.settle(read, bytes, &workers),
                Err(failure) => {
                    workers.take(true, move || reply.end(read.pieces.clone(), read, Err(failure)))
                }
            }
        });
    }
}

/// The way of an origin's answer into the store.
struct Reply {
    layer: Arc<Layer>,
    chunks: Arc<[Chunk]>,
    table: Arc<Spans>,
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    commands: mpsc::Sender<Command>,
}

/// A range whose chunks are with the workers. The worker that finishes last ends the read.
struct Settling {
    reply: Reply,
    read: SpanRead,
    bytes: Vec<u8>,
    /// The chunks that are not verified yet, or were rejected.
    failed: Mutex<Vec<u32>>,
}

impl Settling {
    fn settle(self: Arc<Self>, number: u32) {
        if self.reply.settle_chunk(number, self.read.span.range.offset, &self.bytes) {
            self.failed.lock().retain(|other| *other != number);
        }
        self.end_if_last();
    }

    fn end_if_last(self: Arc<Self>) {
        let Some(Self { reply, read, failed, .. }) = Arc::into_inner(self) else { return };
        let (failed, blob) = (failed.into_inner(), reply.table.blobs[usize::from(read.span.blob)]);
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
    /// Hands each chunk of a range to the workers, the most urgent first.
    fn settle(self, read: SpanRead, bytes: Vec<u8>, workers: &Workers) {
        let (is_awaited, failed) = (read.lane == Lane::Demand, Mutex::new(read.pieces.clone()));
        let settling = Arc::new(Settling { reply: self, read, bytes, failed });
        for &number in &settling.read.pieces {
            let settling = settling.clone();
            workers.take(is_awaited, move || settling.settle(number));
        }
        // Ending blocks, so the runtime's thread must not be the one that does it.
        workers.take(is_awaited, move || settling.end_if_last());
    }

    fn end(self, failed: Vec<u32>, read: SpanRead, outcome: Result<(), OpenFailure>) {
        let _ = self
            .commands
            .blocking_send(Command::Spans(self.layer, SpanCommand::Ended { read, failed, outcome }));
    }

    /// False for bytes that are not the chunk's.
    fn settle_chunk(&self, number: u32, offset: u64, bytes: &[u8]) -> bool {
        let frame = self.table.frame_in(number, offset, bytes, Buffer::new).unwrap_or_else(|| Buffer::new(0));
        let outcome = pipeline::keep(&self.store, &self.layer, number, &self.chunks[number as usize], &frame);
        if matches!(outcome, Settled::Rejected) {
            self.metrics.rejected(Source::origin);
            return false;
        }
        let _ = self.commands.blocking_send(Command::Settled {
            from: None,
            layer: self.layer.clone(),
            number,
            outcome,
        });
        true
    }
}
