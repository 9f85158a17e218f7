//! The words of parents as events, and the way of a piece from its frame to its readers.

use bytes::Bytes;
use d7y_peer_core::{Arrival, Bits, Event, LinkEvent, ParentId, TaskEvent};
use d7y_store::StoredTask;
use d7y_transfer::{Event as Said, Reservation};
use d7y_types::PackId;

use super::handle::{Giver, ReadKind};
use super::{Entry, FetchLoop};
use crate::metrics::Source;
use crate::pipeline::{self, Settled};

impl FetchLoop {
    pub(super) fn said(&mut self, link: ParentId, said: Said, reservation: Reservation) {
        let event = match said {
            Said::Frame { wire_bytes, .. } => {
                self.verify(link, said, reservation);
                LinkEvent::Received(wire_bytes)
            }
            Said::Missing { pack, number } if self.entry_of(pack).is_some() => {
                LinkEvent::Missing(pack.layer, number)
            }
            Said::Have { pack, numbers } if self.entry_of(pack).is_some() => {
                LinkEvent::Have(pack.layer, numbers)
            }
            Said::Holding { pack, bits } => {
                let Some(entry) = self.entry_of(pack) else { return };
                LinkEvent::Holds(pack.layer, Bits::from_bytes(bits, entry.task.chunk_count()))
            }
            Said::Have { .. } => return,
            Said::Connections(count) => LinkEvent::Connections(count),
            // Asked before the task went, or came with another table.
            Said::Missing { .. } | Said::TakenBack => LinkEvent::Heard,
        };
        self.feed(Event::Link(link, event));
    }

    pub(super) fn settled(
        &mut self,
        from: Option<ParentId>,
        task: &StoredTask,
        piece: u32,
        outcome: Settled,
    ) {
        let (arrival, uncached) = match outcome {
            Settled::Rejected => (Arrival::Rejected, None),
            Settled::Uncached(data) => (Arrival::Uncached, Some(data)),
            // A seed may have kept its frame alone.
            Settled::Kept if task.has_spans() && !task.has_data(piece) => (Arrival::Frame, None),
            Settled::Kept => (Arrival::Kept, None),
        };
        match arrival {
            Arrival::Kept | Arrival::Frame if !task.may_announce(piece) => {}
            Arrival::Kept | Arrival::Frame => self.context.haves.announce(task.pack(), piece),
            Arrival::Uncached => {
                let (metrics, cause) =
                    (&self.context.parts.metrics, "the store is full or cannot be written");
                metrics.store_full.inc();
                metrics.tally.note_obstacle(task.digest(), cause.into(), false);
            }
            Arrival::Rejected => {}
        }
        let mut refused = Vec::new();
        for reader in self.core.readers_of(task.digest(), piece) {
            let Some(waiter) = self.waiters.get_mut(reader) else { continue };
            waiter.brought.uncached.extend(uncached.clone().map(|data| (piece, data)));
            waiter.brought.last_from = match from {
                None => Some(Giver::Origin),
                Some(link) => self.links.get(link).map(|link| Giver::Peer(link.parent.clone())),
            };
            if uncached.is_some() && matches!(waiter.kind, ReadKind::Stored(_)) {
                refused.push(*reader);
            }
        }
        self.tell(task.digest(), TaskEvent::Arrived { piece, from, arrival });
        if !refused.is_empty() {
            refused.iter().for_each(|reader| self.release(*reader));
            self.feed(Event::Left(refused));
        }
    }

    fn entry_of(&self, pack: PackId) -> Option<&Entry> {
        self.entries.get(&pack.layer).filter(|entry| entry.task.pack() == pack)
    }

    /// Verifies and keeps a frame on the blocking pool; nobody sees it before.
    fn verify(&self, link: ParentId, said: Said, reservation: Reservation) {
        let Said::Frame { pack, number, frame, wire_bytes } = said else { return };
        let wire_bytes = u64::from(wire_bytes);
        let (Some(entry), Some(from)) = (self.entry_of(pack), self.links.get(link)) else { return };
        let Some(chunk) = entry.chunks.get(number as usize).copied() else { return };
        if self.core.is_present(pack.layer, number) {
            return;
        }
        // One of another length is refused in its turn, and takes no memory until then.
        let frame = if frame.len() == chunk.frame_bytes as usize { frame } else { Bytes::new() };
        let source = if from.parent.seed { Source::seed } else { Source::node };
        // The job must not hold the context, which owns its queue.
        let (task, store) = (entry.task.clone(), self.context.store.clone());
        let (metrics, fetcher) = (self.context.parts.metrics.clone(), self.context.fetcher.clone());
        let is_far = self.core.is_far(pack.layer, link);
        self.context.reads.workers.take(!self.core.readers_of(pack.layer, number).is_empty(), move || {
            let outcome =
                pipeline::keep(&chunk, &frame, |data| store.keep_from_peer(&task, number, &frame, data));
            drop((frame, reservation));
            match outcome {
                Settled::Rejected => metrics.rejected(source),
                _ => {
                    metrics.received_chunk(task.digest(), source, wire_bytes);
                    metrics.cross_zone_bytes.inc_by(if is_far { wire_bytes } else { 0 });
                }
            }
            fetcher.settled(Some(link), task, number, outcome);
        });
    }
}
