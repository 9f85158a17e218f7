//! The core's actions, carried out. None of them waits.

use d7y_peer_core::{Action, Event, Fault, LinkEvent, ParentId, ReaderId, Request, TaskEvent};
use d7y_proto::scheduler::inventory::State;
use d7y_transfer::{AccessKey, Client};
use d7y_types::{Lane, PackId, TaskId};

use super::FetchLoop;
use super::handle::{FetchError, ReadKind, Work};
use crate::clock;

impl FetchLoop {
    pub(super) fn carry_out(&mut self, action: Action) {
        let cluster = &self.context.parts.cluster;
        match action {
            Action::Want(task) => cluster.want(task),
            Action::Forget(task) => cluster.forget(task),
            Action::Complain(task, parent) => cluster.complain(task, &parent, None),
            Action::Accuse(task, parent, charge) => cluster.complain(task, &parent, Some(charge)),
            Action::Offer(task, offer) => cluster.offer(task, offer),
            Action::Holders(task, parents) => {
                let inquirers = self.inquirers.remove(&task).into_iter().flatten();
                inquirers.for_each(|reply| drop(reply.send(parents.clone())));
            }
            Action::Dial(link, parent) => self.links.dial(link, parent),
            Action::Drop(link) => self.links.remove(link),
            Action::Blame(link, fault) => self.blame(link, fault),
            Action::Bind(link, task) => self.send(link, task, Self::bind),
            Action::Rebind(link, task) => self.send(link, task, |this, client, pack| {
                client.unbind(pack);
                this.bind(client, pack)
            }),
            Action::Get(request) => {
                self.tell_of_reader(&request);
                let Request { parent, task, lane, pieces } = request;
                self.send(parent, task, |this, client, pack| match lane {
                    Lane::Demand => this.get_for_readers(client, pack, &pieces),
                    _ => client.get_for(None, pack, lane, &pieces),
                })
            }
            Action::Cancel(link, task, pieces) => self.send(link, task, |_, client, pack| {
                client.cancel(pack, &pieces);
                true
            }),
            Action::Tell(Request { parent, task, lane, pieces }) => {
                self.send(parent, task, |_, client, pack| {
                    client.want(pack, lane, &pieces);
                    true
                })
            }
            Action::ReadSpan(read) => self.read_span(read),
            Action::Opening(task, order) => {
                // It has room for all that the core says without an answer; an opening that has ended needs none.
                let _ = self.openings.get(&task).map(|orders| orders.try_send(order));
            }
            Action::Release(reader) => self.release(reader),
            Action::Dismiss(reader) => drop(self.waiters.remove(&reader)),
            Action::Refuse(reader, failure) => {
                if let Some(waiter) = self.waiters.remove(&reader) {
                    let _ = waiter.reply.send(Err(FetchError::Refused(failure)));
                }
            }
            Action::TakeStock => self.take_stock(),
            Action::Resign(task) => {
                cluster.announce(task, State::Failed);
                if let Some(entry) = self.entries.get(&task) {
                    self.context.announce(&entry.task);
                }
            }
            Action::LetGo(task) => self.let_go(task),
            Action::Errand(task, errand) => {
                if let Some(entry) = self.entries.get(&task) {
                    (self.begin)(entry.task.clone(), Work::Errand(errand));
                }
            }
            // Taken where their events are fed, which have what they need.
            Action::Reply(_) | Action::ReadOrigin(..) => {}
        }
    }

    /// `say` is false when the connection is gone or clogged.
    fn send(&mut self, link: ParentId, task: TaskId, say: impl FnOnce(&Self, &Client, PackId) -> bool) {
        if let (Some(to), Some(entry)) = (self.links.get(link), self.entries.get(&task))
            && !say(self, &to.client, entry.task.pack())
        {
            self.feed(Event::Link(link, LinkEvent::Lost));
        }
    }

    /// Tells the parent which read waits for each piece; of several reads the first.
    fn get_for_readers(&self, client: &Client, pack: PackId, pieces: &[u32]) -> bool {
        let caller_of = |piece: &u32| {
            self.core
                .readers_of(pack.layer, *piece)
                .iter()
                .find_map(|reader| self.waiters.get(reader)?.caller)
        };
        pieces.chunk_by(|one, next| caller_of(one) == caller_of(next)).all(|pieces| {
            let caller = caller_of(&pieces[0]);
            if let Some(caller) = caller {
                let (request_id, parent) = (caller.request, client.peer_id());
                tracing::debug!(%request_id, layer = %pack.layer, chunks = pieces.len(), first = pieces[0], parent, "requesting data that a container is waiting for from another peer");
            }
            client.get_for(caller, pack, Lane::Demand, pieces)
        })
    }

    fn bind(&self, client: &Client, pack: PackId) -> bool {
        client.bind_with(pack, self.entries.get(&pack.layer).map(|entry| AccessKey(entry.task.table_key())))
    }

    pub(super) fn release(&mut self, reader: ReaderId) {
        let Some(waiter) = self.waiters.remove(&reader) else { return };
        // The wait for a whole file says nothing about the latency of reads.
        if !matches!(waiter.kind, ReadKind::Stored(_)) {
            self.context.parts.metrics.waited(clock::now().since(waiter.since).as_secs_f64());
        }
        let _ = waiter.reply.send(Ok(waiter.brought));
    }

    /// Tells the core what nobody reports: readers that have left, evictions, and the store's account of each task.
    fn take_stock(&mut self) {
        self.links.reap();
        while self.span_reads.try_join_next().is_some() {}
        let left =
            self.waiters.extract_if(|_, waiter| waiter.reply.is_closed()).map(|(reader, _)| reader).collect();
        self.feed(Event::Left(left));
        self.poll_disk();
        // Their open files would keep their space.
        let evicted = self.entries.iter().filter(|(_, entry)| !self.context.store.holds(&entry.task));
        let evicted: Vec<_> = evicted.map(|(task, _)| *task).collect();
        evicted.into_iter().for_each(|task| self.tell(task, TaskEvent::Evicted));
        let stocks = self.entries.iter().map(|(task, entry)| (*task, self.context.stock(&entry.task)));
        self.feed(Event::Stock(stocks.collect()));
    }

    fn let_go(&mut self, task: TaskId) {
        let Some(entry) = self.entries.remove(&task) else { return };
        self.context.engaged.remove(task);
        self.links.unbind(entry.task.pack());
        if self.context.store.holds(&entry.task) {
            self.context.announce(&entry.task);
        }
    }

    fn blame(&self, link: ParentId, fault: Fault) {
        let Some(blamed) = self.links.get(link) else { return };
        let (address, peer) = (&blamed.parent.address, blamed.client.peer_id());
        match fault {
            Fault::Rotten { task, piece, is_left } => {
                tracing::warn!(%address, peer, layer = %task, number = piece, left = is_left, "a parent peer sent a chunk that does not match its digest");
            }
            Fault::Hangs => {
                tracing::warn!(%address, "a parent peer does not respond; skipping it for a while")
            }
            Fault::SuppliesNothing(task) => {
                tracing::warn!(layer = %task, %address, "the peer that downloads from the origin for this node makes no progress");
            }
        }
    }
}
