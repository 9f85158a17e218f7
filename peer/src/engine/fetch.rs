//! The fetch loop: one task owns the planner, the connections to parents and everybody who waits for a chunk.
//!
//! Commands come in over a bounded queue and are applied one after the other; what the planner asks for goes out
//! over the connections; decoding, hashing and writing happen on the blocking pool and come back as commands. The
//! loop ends with the daemon; waiters then see their channel close.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_image::Chunk;
use d7y_peer_core::{Bits, Limits, Parent, ParentId, Planner, Request};
use d7y_store::Layer;
use d7y_transfer::{Client, Event};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Caller, Lane, Moment, PackId, Role, Sha256Digest};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

pub use self::context::{Engaged, FetchContext};
pub use self::handle::{Brought, FetchError, Fetcher, Giver, Uncached, unreadable};
use self::handle::{Command, Outcome};
use self::parents::{Connected, Parents};
use self::spans::Seekable;
use self::verify::Turns;
use crate::engine::clock;
use crate::engine::metrics::Source;

/// Also how often a parent is asked again about a layer that it did not know.
const TEND_EVERY: Duration = Duration::from_secs(1);

/// Commands that are applied before anything is asked for.
const MOST_AT_ONCE: usize = 4096;

/// The loop, for a task of its own, and the way to it.
pub fn start(context: FetchContext) -> (Fetcher, impl Future<Output = ()> + Send) {
    let (fetcher, commands) = Fetcher::new();
    let fetch_loop = FetchLoop::new(context, fetcher.commands());
    (fetcher, fetch_loop.run(commands))
}

struct FetchLoop {
    context: FetchContext,
    planner: Planner,
    layers: HashMap<Sha256Digest, LayerEntry>,
    parents: Parents,
    waiters: HashMap<u64, Waiter>,
    next_id: u64,
    tended: Instant,
    commands: mpsc::Sender<Command>,
    turns: Turns,
    /// Requests to origins; they end with the loop.
    span_reads: JoinSet<()>,
}

struct LayerEntry {
    layer: Arc<Layer>,
    chunks: Arc<[Chunk]>,
    parents: Vec<Parent>,
    waiting: HashMap<u32, Vec<u64>>,
    seekable: Seekable,
}

struct Waiter {
    missing: usize,
    brought: Brought,
    reply: oneshot::Sender<Result<Brought, FetchError>>,
    since: Moment,
    caller: Option<Caller>,
}

impl FetchLoop {
    fn new(context: FetchContext, commands: mpsc::Sender<Command>) -> Self {
        let me = NameHash::of(context.identity.name());
        Self {
            parents: Parents::new(&context, commands.clone()),
            context,
            planner: Planner::new(Limits::default(), me),
            layers: HashMap::new(),
            waiters: HashMap::new(),
            next_id: 0,
            tended: Instant::now(),
            commands,
            turns: Turns::new(),
            span_reads: JoinSet::new(),
        }
    }

    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        loop {
            let wake = self.planner.next_wake(clock::now());
            match tokio::time::timeout(wake, commands.recv()).await {
                Ok(Some(command)) => self.apply(command),
                Ok(None) => return,
                Err(_) => {}
            }
            // Not until there is none: parents that never stop would keep everybody else waiting.
            for _ in 0..MOST_AT_ONCE {
                let Ok(command) = commands.try_recv() else { break };
                self.apply(command);
            }
            self.tend();
            // Before anything is asked for: what the disk refused may be wanted from the same parent again.
            self.cancel_unwanted();
            let requests = self.planner.next_requests(clock::now());
            requests.into_iter().for_each(|request| self.send(request));
            self.supply();
            self.context.metrics.hedged_chunks.inc_by(self.planner.take_hedged());
            self.drop_hanging();
        }
    }

    fn apply(&mut self, command: Command) {
        match command {
            Command::AddLayer { layer, background } => self.add_layer(layer, background),
            Command::SetParents { layer, parents } => self.set_parents(layer, parents),
            Command::Ensure { layer, wanted, reply } => self.ensure(layer, wanted, reply),
            Command::Prefetch(chunks) => {
                let now = clock::now();
                for (layer, number) in chunks {
                    self.planner.want(layer, [number], Lane::Prefetch, now);
                }
            }
            Command::Complete { layer, missing } => {
                let digest = layer.digest();
                self.add_layer(layer, false);
                self.planner.want(digest, missing, Lane::Preheat, clock::now());
            }
            Command::Refetch { layer, lost } => self.refetch(&layer, lost),
            Command::Connected { id, parent, client } => self.connected(id, parent, client),
            Command::Event { parent, event } => self.event(parent, event),
            Command::Lost(parent) => self.lost(parent),
            Command::Settled { from, layer, number, outcome } => self.settled(from, &layer, number, outcome),
            Command::Orphans { lane, reply } => drop(reply.send(self.orphans(lane))),
            Command::Spans(layer, command) => self.apply_to_spans(&layer, command),
            Command::Look(look) => look(&mut self.planner),
            Command::Refuse { layer, failure } => self.refuse(layer, &failure),
        }
    }

    /// Now and then, however busy the loop is: what nobody tells it about.
    fn tend(&mut self) {
        if self.tended.elapsed() < TEND_EVERY {
            return;
        }
        self.tended = Instant::now();
        self.parents.note_ended();
        self.forget_gone_waiters();
        self.context.metrics.waiting_reads.set(self.waiters.len() as i64);
        self.drop_evicted();
        self.drop_whole();
        self.reconnect();
    }

    fn add_layer(&mut self, layer: Arc<Layer>, background: bool) {
        let now = clock::now();
        let digest = layer.digest();
        if self.know(&layer).is_err() {
            return;
        }
        // An earlier boot may have promised more than the disk holds.
        let numbers = 0..layer.chunk_count();
        for number in numbers.filter(|number| !self.context.counts_on(&layer, *number)) {
            if self.planner.is_present(digest, number) {
                self.planner.dropped(digest, number, now);
            }
        }
        if background {
            self.planner.want_rest(digest, now);
        }
    }

    fn refetch(&mut self, layer: &Arc<Layer>, lost: Vec<u32>) {
        let (digest, now) = (layer.digest(), clock::now());
        if self.know(layer).is_err() {
            return;
        }
        for number in &lost {
            if self.planner.is_present(digest, *number) {
                self.planner.dropped(digest, *number, now);
            }
        }
        self.planner.want(digest, lost, Lane::Background, now);
    }

    fn know(&mut self, layer: &Arc<Layer>) -> Result<(), FetchError> {
        let digest = layer.digest();
        if self.layers.get(&digest).is_some_and(|known| !Arc::ptr_eq(&known.layer, layer)) {
            self.drop_layer(digest);
        }
        if !self.layers.contains_key(&digest) {
            let chunks = layer.chunks().map_err(unreadable).inspect_err(|error| {
                tracing::warn!(layer = %digest, %error, "nothing of a layer can be fetched");
            })?;
            let sizes = chunks.iter().map(|chunk| chunk.frame_bytes).collect();
            let mut present = Bits::new(layer.chunk_count());
            (0..present.len())
                .filter(|number| self.context.counts_on(layer, *number))
                .for_each(|number| present.set(number));
            self.planner.add_layer(digest, sizes, &present);
            if layer.has_spans() {
                self.load_spans(layer);
            }
            let (parents, waiting, seekable) = Default::default();
            self.layers
                .insert(digest, LayerEntry { layer: layer.clone(), chunks, parents, waiting, seekable });
        }
        Ok(())
    }

    /// Lets go of layers that the store has evicted: open files would keep their space.
    fn drop_evicted(&mut self) {
        let gone = self.layers.iter().filter(|(_, entry)| !self.context.store.holds(&entry.layer));
        let gone: Vec<_> = gone.map(|(digest, _)| *digest).collect();
        gone.into_iter().for_each(|digest| self.drop_layer(digest));
    }

    /// Lets go of layers of which nothing is missing: who finds a loss brings them again.
    fn drop_whole(&mut self) {
        // Not what is only said to be here, or in another layer.
        let is_here = |layer: &Layer| {
            if self.context.devices { layer.readable().is_full() } else { layer.shareable().is_full() }
        };
        let is_whole = |(digest, entry): &(&Sha256Digest, &LayerEntry)| {
            entry.waiting.is_empty() && self.planner.is_complete(**digest) && is_here(&entry.layer)
        };
        let whole: Vec<_> = self.layers.iter().filter(is_whole).map(|(digest, _)| *digest).collect();
        whole.into_iter().for_each(|digest| self.drop_layer(digest));
    }

    /// Who waits asks again: for the layer that is here then. So do we, for what parents hold of it.
    fn drop_layer(&mut self, digest: Sha256Digest) {
        self.planner.remove_layer(digest);
        let Some(entry) = self.layers.remove(&digest) else { return };
        self.context.engaged.remove(&entry.layer);
        self.parents.unbind(entry.layer.pack());
        for id in entry.waiting.into_values().flatten() {
            self.waiters.remove(&id);
        }
    }

    fn set_parents(&mut self, layer: Sha256Digest, parents: Vec<Parent>) {
        let Some(entry) = self.layers.get_mut(&layer) else { return };
        let before = std::mem::replace(&mut entry.parents, parents);
        let left_alone = self.parents.left_alone(&entry.parents, clock::now());
        for parent in left_alone.iter().filter(|parent| !before.contains(parent)) {
            self.context.cluster.complain(layer, parent);
        }
        self.reconnect();
    }

    /// Binds unfinished layers at their parents, and dials those that are not there.
    fn reconnect(&mut self) {
        let unfinished = self.layers.iter().filter(|(digest, _)| !self.planner.is_complete(**digest));
        let named =
            unfinished.flat_map(|(_, entry)| entry.parents.iter().map(|parent| (parent, entry.layer.pack())));
        let gone = self.parents.tend(named, clock::now());
        self.parents.tell(&mut self.planner, gone, self.layers.iter().map(|(id, of)| (*id, &*of.parents)));
        self.name_suppliers();
        self.parents_changed();
    }

    fn connected(&mut self, id: ParentId, parent: Parent, client: Option<Client>) {
        let role = if parent.seed { Role::Seed } else { Role::Node };
        if client.is_none() {
            self.complain(&parent);
        }
        if self.parents.dialled(id, parent, client, clock::now())
            && let Some(parent) = self.parents.get(id)
        {
            self.planner.add_parent(id, role, NameHash::of(parent.client.peer_id()));
            self.reconnect();
        }
    }

    fn parents_changed(&self) {
        let metrics = &self.context.metrics;
        metrics.connected_parents.set(self.parents.len() as i64);
        metrics.tally.set_parents(self.parents.iter());
    }

    /// A parent's connection has ended, or is to end.
    fn lost(&mut self, parent: ParentId) {
        self.planner.remove_parent(parent);
        self.parents.remove(parent, clock::now());
        self.reconnect();
    }

    fn send(&mut self, request: Request) {
        let Some(entry) = self.layers.get(&request.layer) else { return };
        let (parent, pack) = (self.parents.get(request.parent), entry.layer.pack());
        let asked = parent.is_some_and(|to| match request.lane {
            Lane::Demand => self.ask_for_readers(to, entry, &request.chunks),
            lane => to.client.get(pack, lane, &request.chunks),
        });
        if !asked {
            self.lost(request.parent);
        }
    }

    /// Tells parents to leave what another one has brought.
    fn cancel_unwanted(&mut self) {
        for ((parent, layer), chunks) in self.planner.take_unwanted() {
            if let (Some(to), Some(entry)) = (self.parents.get(parent), self.layers.get(&layer)) {
                to.client.cancel(entry.layer.pack(), &chunks);
            }
        }
    }

    /// Asks for chunks and tells the parent which read waits for them; of several reads the first.
    fn ask_for_readers(&self, to: &Connected, entry: &LayerEntry, chunks: &[u32]) -> bool {
        let caller_of = |chunk: &u32| {
            let waiting = entry.waiting.get(chunk)?;
            waiting.iter().find_map(|id| self.waiters.get(id)?.caller)
        };
        let mut reads = chunks.chunk_by(|one, next| caller_of(one) == caller_of(next));
        reads.all(|chunks| {
            let caller = caller_of(&chunks[0]);
            if let Some(caller) = caller {
                let (request_id, parent) = (caller.request, &to.parent.address);
                tracing::debug!(%request_id, layer = %entry.layer.digest(), chunks = chunks.len(), first = chunks[0], %parent, "asks a parent for a read");
            }
            to.client.get_for(caller, entry.layer.pack(), Lane::Demand, chunks)
        })
    }

    fn event(&mut self, parent: ParentId, event: Event) {
        self.planner.heard(parent);
        match event {
            Event::Frame { pack, number, frame } => self.frame(parent, pack, number, frame),
            Event::Missing { pack, number } if self.is_current(pack) => {
                if self.planner.refused(pack.layer, number, parent)
                    && let Some(denier) = self.parents.get(parent)
                {
                    self.context.cluster.complain(pack.layer, &denier.parent);
                }
            }
            Event::Have { pack, numbers } if self.is_current(pack) => {
                self.planner.add_holding(pack.layer, parent, numbers);
            }
            Event::Holding { pack, bits } if self.is_current(pack) => {
                let len = self.layers[&pack.layer].layer.chunk_count();
                let bits = Bits::from_bytes(bits, len).unwrap_or_else(|| Bits::new(len));
                self.planner.set_holding(pack.layer, parent, bits);
            }
            // Asked before the layer went or came with another chunk table.
            _ => {}
        }
    }

    fn is_current(&self, pack: PackId) -> bool {
        self.layers.get(&pack.layer).is_some_and(|entry| entry.layer.pack() == pack)
    }

    /// Verifies and keeps a frame on the blocking pool; nobody sees it before.
    fn frame(&mut self, parent: ParentId, pack: PackId, number: u32, frame: Bytes) {
        let (Some(entry), Some(from)) = (self.layers.get(&pack.layer), self.parents.get(parent)) else {
            return;
        };
        if entry.layer.pack() != pack {
            return;
        }
        let Some(chunk) = entry.chunks.get(number as usize).copied() else { return };
        if self.planner.is_present(pack.layer, number) {
            return;
        }
        // One of another length is refused in its turn, and takes no memory until then.
        let frame = if frame.len() == chunk.frame_bytes as usize { frame } else { Bytes::new() };
        let source = if from.parent.seed { Source::seed } else { Source::node };
        let (layer, store, metrics) =
            (entry.layer.clone(), self.context.store.clone(), self.context.metrics.clone());
        let commands = self.commands.clone();
        self.turns.take(entry.waiting.contains_key(&number), move || {
            let outcome = verify::settle(&store, &layer, (number, &chunk), &frame);
            match outcome {
                Outcome::Rejected => metrics.rejected(source),
                _ => {
                    metrics.received_chunk(source, frame.len() as u64);
                    metrics.tally.received(layer.digest(), source, frame.len() as u64);
                }
            }
            let _ = commands.blocking_send(Command::Settled { from: Some(parent), layer, number, outcome });
        });
    }

    fn settled(&mut self, from: Option<ParentId>, layer: &Arc<Layer>, number: u32, outcome: Outcome) {
        let now = clock::now();
        let current = self.layers.get(&layer.digest());
        if !current.is_some_and(|entry| Arc::ptr_eq(&entry.layer, layer)) {
            // Evicted meanwhile, perhaps opened again: the one that is here now does not have the chunk.
            return;
        }
        let (pack, is_readable) = (layer.pack(), !layer.has_spans() || layer.readable().get(number));
        let layer = pack.layer;
        let giver = match from {
            None => Some(Giver::Origin),
            Some(id) => self.parents.get(id).map(|connected| Giver::Peer(connected.parent.clone())),
        };
        if let Some(id) = from.filter(|_| !matches!(outcome, Outcome::Rejected)) {
            self.parents.kept_its_word(id, &mut self.planner);
        }
        match outcome {
            Outcome::Kept => {
                self.planner.arrived(layer, number, now);
                self.context.haves.announce(pack, number);
                // A seed may have kept its frame alone; who waits for it there asks again.
                if is_readable {
                    self.release(layer, number, giver, None);
                } else {
                    self.dismiss(layer, number);
                }
            }
            Outcome::Uncached(data) => {
                self.context.metrics.store_full.inc();
                self.planner.lacks_room(layer, now);
                self.planner.dropped(layer, number, now);
                self.release(layer, number, giver, Some(data));
            }
            Outcome::Rejected => {
                let Some(parent) = from else { return };
                self.planner.refused(layer, number, parent);
                self.lied(parent, layer, number);
            }
        }
    }

    /// A parent sent a chunk that is not what it should be. That one is asked of another; a parent that goes on so is left.
    fn lied(&mut self, id: ParentId, layer: Sha256Digest, number: u32) {
        let left = self.parents.lied(id, &mut self.planner, clock::now());
        if let Some(liar) = self.parents.get(id) {
            let (address, peer) = (&liar.parent.address, liar.client.peer_id());
            tracing::warn!(%address, peer, %layer, number, left, "a parent sent a chunk that fails its digest");
        }
        if left {
            self.parents.get(id).into_iter().for_each(|liar| self.complain(&liar.parent));
            self.lost(id);
        }
    }

    /// The scheduler sees only that the parent is connected to it.
    fn complain(&self, parent: &Parent) {
        let unfinished = self.layers.iter().filter(|(digest, _)| !self.planner.is_complete(**digest));
        let named = unfinished.filter(|(_, entry)| entry.parents.contains(parent));
        named.for_each(|(digest, _)| self.context.cluster.complain(*digest, parent));
    }

    /// Lets go of parents whose connection stands but who do not answer: what only they hold must come from elsewhere.
    fn drop_hanging(&mut self) {
        for id in self.planner.take_hanging() {
            if let Some(parent) = self.parents.get(id) {
                let address = &parent.parent.address;
                tracing::warn!(%address, "a parent does not answer and is left alone for a while");
                self.complain(&parent.parent);
            }
            self.parents.hangs(id, clock::now());
            self.lost(id);
        }
    }
}

mod context;
mod handle;
mod parents;
mod spans;
#[cfg(test)]
mod tests;
mod verify;
mod waiting;
