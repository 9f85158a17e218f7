//! Gets the missing chunks of content that has an index.
//!
//! [`downloader::Downloader`] is the group's owner. It looks for a chunk on this disk first (`dedup`, `recheck`), and otherwise asks the
//! loop in this file. The loop turns commands into events for the core, and carries out the core's actions (`exec`). It decides nothing.
//!
//! One task owns the core, the connections to parents and the ways back to all who wait. Commands come in over a bounded queue;
//! decoding, hashing and writing happen on the blocking pool, errands in tasks of their own, and both come back as commands. The
//! loop ends with the daemon; waiters then see their channel close.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_image::Chunk;
use d7y_peer_core::policy::LINK_COMPRESSION;
use d7y_peer_core::{
    Action, Bits, Core, Event, Headway, Layout, LinkEvent, Order, Parent, ReaderId, Seeds, TaskEvent,
};
use d7y_store::StoredTask;
use d7y_types::{Caller, Lane, Moment, OpenFailure, TaskId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use self::context::FetchContext;
pub(crate) use self::context::inventory_state;
pub(crate) use self::handle::Fetcher;
pub use self::handle::{Brought, FetchError, Giver, Uncached};
use self::handle::{Command, Interest, MAX_COMMANDS, ReadKind, Wanted, Work, unreadable};
use self::links::Links;
use self::spans::Seekable;
use crate::clock;
use crate::origin::slots::Slot;

struct FetchLoop {
    context: Arc<FetchContext>,
    core: Core,
    /// The tasks that the core knows.
    entries: HashMap<TaskId, Entry>,
    links: Links,
    waiters: HashMap<ReaderId, Waiter>,
    last_reader: u64,
    openings: HashMap<TaskId, mpsc::Sender<Order>>,
    inquirers: HashMap<TaskId, Vec<oneshot::Sender<Vec<Parent>>>>,
    /// An event has been applied since the last tick.
    is_to_tick: bool,
    /// Requests to origins; they end with the loop.
    span_reads: JoinSet<()>,
    begin: Begin,
    file_readers: FileReaders,
}

/// Starts a job in a task of its own.
type Begin = Box<dyn Fn(Arc<StoredTask>, Work) + Send>;

struct Entry {
    task: Arc<StoredTask>,
    chunks: Arc<[Chunk]>,
    seekable: Seekable,
}

/// When programs on this node last waited for the pieces of a file.
#[derive(Default)]
struct FileReaders {
    any: Option<Moment>,
    /// A program that reads sequentially, and does not wait for the whole file.
    sequential: Option<Moment>,
}

struct Waiter {
    task: TaskId,
    kind: ReadKind,
    brought: Brought,
    reply: oneshot::Sender<Result<Brought, FetchError>>,
    since: Moment,
    caller: Option<Caller>,
}

impl FetchLoop {
    fn new(context: Arc<FetchContext>, begin: Begin) -> Self {
        let (name, config) = (context.parts.identity.name().clone(), context.parts.config);
        Self {
            links: Links::new(context.clone()),
            core: Core::new(name, config.role(), config.policy()),
            context,
            entries: HashMap::new(),
            waiters: HashMap::new(),
            last_reader: 0,
            openings: HashMap::new(),
            inquirers: HashMap::new(),
            is_to_tick: false,
            span_reads: JoinSet::new(),
            begin,
            file_readers: FileReaders::default(),
        }
    }

    async fn run(mut self, mut commands: mpsc::Receiver<Command>, mut seeds: watch::Receiver<Seeds>) {
        seeds.mark_changed();
        let (mut batch, mut lag) = (Vec::new(), self.context.store.watch_disk());
        loop {
            let wake = if self.is_to_tick { Duration::ZERO } else { self.core.wake(clock::now()) };
            tokio::select! {
                biased;
                Ok(()) = seeds.changed() => {
                    let known = seeds.borrow_and_update().clone();
                    self.feed(Event::Seeds(known));
                }
                Ok(()) = lag.changed() => {
                    let lag = *lag.borrow_and_update();
                    self.disk_changed(lag);
                }
                _ = tokio::time::timeout(wake, commands.recv_many(&mut batch, MAX_COMMANDS)) => {}
            }
            batch.drain(..).for_each(|command| self.apply(command));
            self.tick();
        }
    }

    /// A tick may cause events, which want another one. It follows the commands that have come meanwhile.
    fn tick(&mut self) {
        self.is_to_tick = false;
        self.core.apply(Event::Tick, clock::now()).into_iter().for_each(|action| self.carry_out(action));
        self.context.parts.metrics.hedged_chunks.inc_by(self.core.take_hedged());
        self.context.parts.metrics.waiting_reads.set(self.waiters.len() as i64);
    }

    fn feed(&mut self, event: Event) {
        self.is_to_tick = true;
        self.core.apply(event, clock::now()).into_iter().for_each(|action| self.carry_out(action));
    }

    fn tell(&mut self, task: TaskId, event: TaskEvent) {
        self.feed(Event::Task(task, event));
    }

    fn apply(&mut self, command: Command) {
        match command {
            Command::Event(event) => {
                if let Event::Task(task, TaskEvent::Opening(Headway::Ended)) = &event {
                    self.openings.remove(task);
                }
                self.feed(event);
            }
            Command::Open { task, kind, has_room, orders } => {
                self.openings.insert(task, orders);
                self.tell(task, TaskEvent::Open { kind, has_room });
            }
            Command::Inquire { task, reply } => {
                self.inquirers.entry(task).or_default().push(reply);
                self.tell(task, TaskEvent::Inquire);
            }
            Command::Zone { task, reply } => drop(reply.send(self.core.zone(task))),
            Command::Add(layer, interest) => self.add(&layer, interest),
            Command::EnsureFetched { task: layer, wanted, reply } => {
                self.ensure_fetched(&layer, wanted, reply)
            }
            Command::Prefetch(chunks) => {
                for run in chunks.chunk_by(|one, next| one.0 == next.0) {
                    let pieces = run.iter().map(|(_, number)| *number).collect();
                    self.tell(run[0].0, TaskEvent::Wanted(Lane::Prefetch, pieces));
                }
            }
            Command::AskedToRead { task: layer, asker, first, reply } => {
                drop(reply.send(self.asked_to_read(layer, asker, first)))
            }
            Command::Ended(layer, event) if self.is_current(&layer) => self.tell(layer.digest(), event),
            Command::Slot { task: layer, slot, has_waited } if self.is_current(&layer) => {
                self.has_slot(layer, slot, has_waited)
            }
            Command::Spans(layer, command) if self.is_current(&layer) => {
                self.apply_to_spans(layer.digest(), command)
            }
            Command::Settled { from, task: layer, number, outcome } if self.is_current(&layer) => {
                self.settled(from, &layer, number, outcome);
            }
            // Evicted meanwhile, perhaps opened again: the one that is here now has nothing of it.
            Command::Ended(..) | Command::Slot { .. } | Command::Spans(..) | Command::Settled { .. } => {}
            Command::Dialled { link, parent, client } => {
                let peer = self.links.dialled(link, parent, client);
                self.feed(Event::Link(link, LinkEvent::Connected(peer)));
            }
            Command::Said { link, said, reservation } => self.said(link, said, reservation),
            Command::OriginFailure { task, since, reply } => {
                drop(reply.send(self.core.origin_failure(task, since)))
            }
        }
    }

    /// The core does not know a task that is whole, so its actions are for this very entry of the store.
    fn asked_to_read(
        &mut self,
        task: Arc<StoredTask>,
        asker: Arc<str>,
        first: Option<u32>,
    ) -> Result<(), OpenFailure> {
        let (stock, mut answer) = (self.context.stock(&task), Ok(()));
        if !stock.is_whole {
            // Without its table the core declines.
            let _ = self.know(&task);
        }
        let asked = TaskEvent::AskedToRead { asker, first, stock };
        for action in self.core.apply(Event::Task(task.digest(), asked), clock::now()) {
            match action {
                Action::Reply(reply) => answer = reply,
                Action::Errand(_, errand) => (self.begin)(task.clone(), Work::Errand(errand)),
                other => self.carry_out(other),
            }
        }
        answer
    }

    /// The slot is given back unless the core has the origin read.
    fn has_slot(&mut self, task: Arc<StoredTask>, slot: Slot, has_waited: bool) {
        let (event, mut wanted) = (TaskEvent::Slot { has_waited, stock: self.context.stock(&task) }, None);
        for action in self.core.apply(Event::Task(task.digest(), event), clock::now()) {
            match action {
                Action::ReadOrigin(_, pieces) => wanted = Some(pieces),
                other => self.carry_out(other),
            }
        }
        if let Some(pieces) = wanted {
            (self.begin)(task, Work::Read { slot, pieces });
        }
    }

    fn add(&mut self, task: &Arc<StoredTask>, interest: Interest) {
        let task_id = task.digest();
        let is_done = match interest {
            Interest::Engage { .. } => self.context.engaged.has(task),
            Interest::Another(..) | Interest::ReadAlone => !self.context.store.holds(task),
            _ => false,
        };
        if is_done || self.know(task).is_err() {
            return;
        }
        match interest {
            Interest::Engage { background } => {
                self.context.engaged.add(task);
                self.tell(task_id, TaskEvent::Engaged);
                self.recount(task, background);
            }
            Interest::Recount { background } => self.recount(task, background),
            Interest::Complete(lane, missing) => {
                self.recount(task, false);
                self.tell(task_id, TaskEvent::Wanted(lane, missing));
            }
            Interest::Refetch(lost) => {
                self.tell(task_id, TaskEvent::Absent(lost.clone()));
                self.tell(task_id, TaskEvent::Wanted(Lane::Background, lost));
            }
            Interest::Another(lane, pieces) => self.tell(task_id, TaskEvent::WantedByAnother(lane, pieces)),
            Interest::ReadAlone => self.tell(task_id, TaskEvent::ReadAlone),
        }
    }

    /// An earlier boot, or another task, may have promised more than the disk holds.
    fn recount(&mut self, task: &StoredTask, background: bool) {
        let absent = (0..task.chunk_count()).filter(|number| !self.context.counts_on(task, *number));
        self.tell(task.digest(), TaskEvent::Absent(absent.collect()));
        if background {
            let all = (0..task.chunk_count()).collect();
            self.tell(task.digest(), TaskEvent::Wanted(Lane::Background, all));
        }
    }

    fn ensure_fetched(
        &mut self,
        task: &Arc<StoredTask>,
        wanted: Wanted,
        reply: oneshot::Sender<Result<Brought, FetchError>>,
    ) {
        if let Err(error) = self.know(task) {
            return drop(reply.send(Err(error)));
        }
        let Wanted { mut pieces, kind, caller } = wanted;
        pieces.retain(|number| !task.has_data(*number));
        if pieces.is_empty() {
            return drop(reply.send(Ok(Brought::default())));
        }
        self.last_reader += 1;
        let (task_id, reader) = (task.digest(), ReaderId(self.last_reader));
        let waiter =
            Waiter { task: task_id, kind, brought: Brought::default(), reply, since: clock::now(), caller };
        self.waiters.insert(reader, waiter);
        let read = match kind {
            ReadKind::Pieces => TaskEvent::Read { reader, lane: Lane::Demand, pieces },
            ReadKind::Stored(lane) => TaskEvent::Read { reader, lane, pieces },
            ReadKind::Download(lane) => TaskEvent::Download { reader, lane, pieces },
        };
        self.note_reader(task, kind);
        self.order_if_ahead(task, kind);
        self.tell(task_id, read);
    }

    /// Makes the core know this very entry of the store.
    fn know(&mut self, task: &Arc<StoredTask>) -> Result<(), FetchError> {
        let task_id = task.digest();
        if self.is_current(task) {
            return Ok(());
        }
        self.tell(task_id, TaskEvent::Evicted);
        let chunks = task.chunks().map_err(unreadable).inspect_err(|error| {
            tracing::warn!(layer = %task_id, %error, "failed to start fetching a layer");
        })?;
        let shrinks_by = if task.is_uncompressed() { LINK_COMPRESSION } else { 1 };
        let frame_bytes = chunks.iter().map(|chunk| chunk.frame_bytes.div_ceil(shrinks_by)).collect();
        let mut present = Bits::new(task.chunk_count());
        (0..present.len())
            .filter(|number| self.context.counts_on(task, *number))
            .for_each(|number| present.set(number));
        let layout = match (task.has_spans(), task.reference().is_seekable()) {
            (false, _) => Layout::Stream,
            (true, true) => Layout::Spans,
            (true, false) => Layout::Published,
        };
        if layout != Layout::Stream {
            self.load_spans(task);
        }
        self.entries.insert(task_id, Entry { task: task.clone(), chunks, seekable: Seekable::default() });
        self.tell(task_id, TaskEvent::Stored { frame_bytes, present, layout });
        Ok(())
    }

    fn is_current(&self, task: &Arc<StoredTask>) -> bool {
        self.entries.get(&task.digest()).is_some_and(|entry| Arc::ptr_eq(&entry.task, task))
    }
}

mod context;
pub mod dedup;
mod disk;
pub mod downloader;
mod exec;
mod handle;
mod haves;
mod links;
mod pieces;
mod recheck;
mod spans;
#[cfg(test)]
mod tests;
