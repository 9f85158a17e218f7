//! Carries out what the planner says of seekable layers: ranges are read from the origin, or a parent is told what is wanted.

use std::sync::Arc;

use d7y_image::{Chunk, Spans};
use d7y_peer_core::{SpanAction, SpanRead, Supplier};
use d7y_store::{Layer, Store};
use d7y_types::{FailureCode, Lane, OpenFailure};
use tokio::sync::{mpsc, oneshot};

use super::handle::{Command, Outcome, SpanCommand};
use super::{FetchLoop, verify};
use crate::engine::clock;
use crate::engine::failure::chain;
use crate::engine::metrics::{Metrics, Source};

/// The loop's knowledge of a seekable layer.
#[derive(Default)]
pub(super) struct Seekable {
    /// Once it has come from the disk.
    table: Option<Arc<Spans>>,
    /// Those who have had this peer read alone; they hear how the next read ends.
    curious: Vec<oneshot::Sender<Result<(), OpenFailure>>>,
    is_failing: bool,
}

impl FetchLoop {
    pub(super) fn load_spans(&self, layer: &Arc<Layer>) {
        let (layer, commands) = (layer.clone(), self.commands.clone());
        self.turns.take(true, move || match layer.spans() {
            Ok(table) => drop(commands.blocking_send(Command::Spans(layer, SpanCommand::Table(table)))),
            Err(error) => tracing::warn!(layer = %layer.digest(), error = chain(&error), "a layer can come from peers only"),
        });
    }

    pub(super) fn apply_to_spans(&mut self, layer: &Arc<Layer>, command: SpanCommand) {
        let (task, now) = (layer.digest(), clock::now());
        if matches!(command, SpanCommand::Wanted { .. } | SpanCommand::ReadAlone(_))
            && self.context.store.holds(layer)
        {
            let _ = self.know(layer);
        }
        let Some(entry) = self.layers.get_mut(&task).filter(|entry| Arc::ptr_eq(&entry.layer, layer)) else {
            return;
        };
        match command {
            SpanCommand::Table(mut table) => {
                self.planner.add_spans(task, table.places.clone(), self.context.policy, now);
                let prefetch =
                    std::mem::take(&mut table.prefetch).into_iter().filter(|_| self.context.devices);
                self.planner.want(task, prefetch, Lane::Prefetch, now);
                if !entry.seekable.curious.is_empty() {
                    self.planner.read_alone(task, now);
                }
                entry.seekable.table = Some(Arc::new(table));
                self.name_suppliers();
            }
            SpanCommand::Wanted { lane, chunks } => self.planner.want_for_another(task, &chunks, lane, now),
            SpanCommand::ReadAlone(reply) => {
                entry.seekable.curious.retain(|reply| !reply.is_closed());
                entry.seekable.curious.push(reply);
                self.planner.read_alone(task, now);
            }
            SpanCommand::Ended { read, failed, outcome } => {
                self.planner.span_read(&read, &failed, now);
                // Other peers say so again for as long as they wait.
                let of_others = failed
                    .iter()
                    .filter(|chunk| read.lane < Lane::Preheat && !entry.waiting.contains_key(chunk));
                of_others.for_each(|chunk| self.planner.demote(task, *chunk));
                if let (false, Err(failure)) =
                    (std::mem::replace(&mut entry.seekable.is_failing, outcome.is_err()), &outcome)
                {
                    tracing::warn!(layer = %task, error = failure.message, "the origin does not give a part of a layer");
                }
                entry.seekable.curious.drain(..).for_each(|reply| drop(reply.send(outcome.clone())));
            }
        }
    }

    pub(super) fn name_suppliers(&mut self) {
        for (task, _) in self.layers.iter().filter(|(_, entry)| entry.seekable.table.is_some()) {
            let Some(plan) = self.context.cluster.known_plan(*task) else { continue };
            let supplier = Supplier::of(&plan, |parent| self.parents.id_of(parent));
            self.planner.set_supplier(*task, supplier);
        }
    }

    pub(super) fn supply(&mut self) {
        while self.span_reads.try_join_next().is_some() {}
        for action in self.planner.next_span_actions(clock::now()) {
            match action {
                SpanAction::Read(read) => self.read_span(read),
                SpanAction::Tell(wanted) => {
                    if let (Some(to), Some(entry)) =
                        (self.parents.get(wanted.parent), self.layers.get(&wanted.layer))
                    {
                        to.client.want(entry.layer.pack(), wanted.lane, &wanted.chunks);
                    }
                }
                SpanAction::Complain(layer, parent) => {
                    let Some(supplier) = self.parents.get(parent) else { continue };
                    tracing::warn!(%layer, address = %supplier.parent.address, "a parent brings nothing from the origin");
                    self.context.cluster.complain(layer, &supplier.parent);
                }
            }
        }
    }

    fn read_span(&mut self, read: SpanRead) {
        let Some(entry) = self.layers.get(&read.layer) else { return };
        let Some(table) = entry.seekable.table.clone() else { return };
        let (ranges, turns) = (self.context.ranges.clone(), self.turns.clone());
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
            turns.take(read.lane == Lane::Demand, move || reply.settle(read, bytes));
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
        let mut failed = read.chunks.clone();
        let outcome = bytes.and_then(|bytes| {
            failed.retain(|number| !self.settle_chunk(*number, read.span.range.offset, &bytes));
            let (blob, offset) = (self.table.blobs[usize::from(read.span.blob)], read.span.range.offset);
            let problem = || format!("blob {blob} has other bytes after {offset} than the image's metadata says; push the image again");
            if failed.is_empty() { Ok(()) } else { Err(OpenFailure::new(FailureCode::BadReply, problem())) }
        });
        let _ = self
            .commands
            .blocking_send(Command::Spans(self.layer, SpanCommand::Ended { read, failed, outcome }));
    }

    /// False for bytes that are not the chunk's.
    fn settle_chunk(&self, number: u32, offset: u64, bytes: &[u8]) -> bool {
        let frame = self.table.frame(number, offset, bytes).unwrap_or_default();
        let outcome =
            verify::settle(&self.store, &self.layer, (number, &self.chunks[number as usize]), &frame);
        if matches!(outcome, Outcome::Rejected) {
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
