//! Who waits for chunks, and what becomes of him.

use std::sync::Arc;

use bytes::Bytes;
use d7y_store::Layer;
use d7y_types::{Lane, OpenFailure, Sha256Digest};
use tokio::sync::oneshot;

use super::handle::{Brought, FetchError, Giver, Orphan, Wanted};
use super::{FetchLoop, LayerEntry, Waiter};
use crate::engine::clock;

impl FetchLoop {
    pub(super) fn ensure(
        &mut self,
        layer: Arc<Layer>,
        wanted: Wanted,
        reply: oneshot::Sender<Result<Brought, FetchError>>,
    ) {
        let (digest, now) = (layer.digest(), clock::now());
        if let Err(error) = self.know(&layer) {
            let _ = reply.send(Err(error));
            return;
        }
        let Wanted { chunks, lane, caller } = wanted;
        let missing: Vec<u32> = chunks.into_iter().filter(|n| !layer.readable().get(*n)).collect();
        for number in &missing {
            if self.planner.is_present(digest, *number) {
                self.planner.dropped(digest, *number, now);
            }
        }
        let id = self.next_id;
        self.next_id += 1;
        if missing.is_empty() {
            let _ = reply.send(Ok(Brought::default()));
            return;
        }
        let brought = Brought::default();
        let waiter = Waiter { missing: missing.len(), brought, reply, since: now, caller };
        self.waiters.insert(id, waiter);
        let entry = self.layers.get_mut(&digest).expect("added above");
        for number in &missing {
            entry.waiting.entry(*number).or_default().push(id);
        }
        self.planner.want(digest, missing, lane, now);
    }

    pub(super) fn orphans(&self, lane: Lane) -> Vec<Orphan> {
        // Who waits for all of a task waits, too.
        let least =
            |entry: &LayerEntry| if entry.waiting.is_empty() { lane } else { lane.max(Lane::Preheat) };
        let orphans = self.layers.iter().filter(|(layer, entry)| {
            self.planner.has_orphans(**layer, least(entry))
                && !self.planner.is_supplied(**layer, clock::now())
        });
        let orphan = |(layer, entry): (&Sha256Digest, &LayerEntry)| {
            let waiters = entry.waiting.values().flatten().filter_map(|id| self.waiters.get(id));
            let unheld = entry.waiting.keys().filter(|number| self.planner.is_orphan(*layer, **number));
            Orphan {
                layer: *layer,
                since: waiters.map(|waiter| waiter.since).min().unwrap_or_else(clock::now),
                first: unheld.min().copied(),
            }
        };
        orphans.map(orphan).collect()
    }

    /// Readers of what a parent holds go on waiting for it.
    pub(super) fn refuse(&mut self, layer: Sha256Digest, failure: &OpenFailure) {
        let Some(entry) = self.layers.get(&layer) else { return };
        let unheld = entry.waiting.iter().filter(|(number, _)| self.planner.is_orphan(layer, **number));
        let refused: Vec<u64> = unheld.flat_map(|(_, waiting)| waiting.iter().copied()).collect();
        for waiter in refused.iter().filter_map(|id| self.waiters.remove(id)) {
            let _ = waiter.reply.send(Err(FetchError::Refused(failure.clone())));
        }
        self.forget_waiters_of(layer);
    }

    /// Whoever asked has given up: nothing is owed any more. What is under way still arrives.
    pub(super) fn forget_gone_waiters(&mut self) {
        let before = self.waiters.len();
        self.waiters.retain(|_, waiter| !waiter.reply.is_closed());
        if self.waiters.len() == before {
            return;
        }
        let layers: Vec<_> = self.layers.keys().copied().collect();
        layers.into_iter().for_each(|layer| self.forget_waiters_of(layer));
    }

    /// Chunks of the layer for which nobody waits any more go behind all others.
    fn forget_waiters_of(&mut self, layer: Sha256Digest) {
        let Some(entry) = self.layers.get_mut(&layer) else { return };
        entry.waiting.values_mut().for_each(|ids| ids.retain(|id| self.waiters.contains_key(id)));
        let given_up = entry.waiting.extract_if(|_, ids| ids.is_empty());
        given_up.for_each(|(number, _)| self.planner.demote(layer, number));
    }

    pub(super) fn dismiss(&mut self, layer: Sha256Digest, number: u32) {
        let waiting = self.layers.get_mut(&layer).and_then(|entry| entry.waiting.remove(&number));
        waiting.into_iter().flatten().for_each(|id| drop(self.waiters.remove(&id)));
    }

    pub(super) fn release(
        &mut self,
        layer: Sha256Digest,
        number: u32,
        giver: Option<Giver>,
        uncached: Option<Bytes>,
    ) {
        let Some(waiting) = self.layers.get_mut(&layer).and_then(|entry| entry.waiting.remove(&number))
        else {
            return;
        };
        for id in waiting {
            let Some(waiter) = self.waiters.get_mut(&id) else { continue };
            waiter.missing -= 1;
            waiter.brought.uncached.extend(uncached.clone().map(|data| (number, data)));
            if waiter.missing == 0 {
                let mut waiter = self.waiters.remove(&id).expect("found above");
                waiter.brought.last_from.clone_from(&giver);
                self.context.metrics.waited(clock::now().since(waiter.since).as_secs_f64());
                let _ = waiter.reply.send(Ok(waiter.brought));
            }
        }
    }
}
