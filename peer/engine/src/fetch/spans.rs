//! Spans of seekable layers, from their origin into the store.

use std::sync::Arc;

use d7y_image::{Chunk, Spans};
use d7y_peer_core::{SpanRead, TaskEvent};
use d7y_store::{Layer, Store};
use d7y_types::{FailureCode, Lane, OpenFailure, Role, TaskId};
use tokio::sync::mpsc;

use super::handle::{Command, SpanCommand};
use super::{Entry, FetchLoop};
use crate::failure::chain;
use crate::metrics::{Metrics, Source};
use crate::pipeline::{self, Settled};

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
            workers.take(read.lane == Lane::Demand, move || reply.settle(read, bytes));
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

impl Reply {
    fn settle(self, read: SpanRead, bytes: Result<Vec<u8>, OpenFailure>) {
        let mut failed = read.pieces.clone();
        let outcome = bytes.and_then(|bytes| {
            failed.retain(|number| !self.settle_chunk(*number, read.span.range.offset, &bytes));
            let (blob, offset) = (self.table.blobs[usize::from(read.span.blob)], read.span.range.offset);
            let problem = || format!("blob {blob} does not match the image's metadata after byte {offset}; push the image again");
            if failed.is_empty() { Ok(()) } else { Err(OpenFailure::new(FailureCode::BadReply, problem())) }
        });
        let _ = self
            .commands
            .blocking_send(Command::Spans(self.layer, SpanCommand::Ended { read, failed, outcome }));
    }

    /// False for bytes that are not the chunk's.
    fn settle_chunk(&self, number: u32, offset: u64, bytes: &[u8]) -> bool {
        let frame = self.table.frame(number, offset, bytes).unwrap_or_default();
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
