//! The way to the loop, and the jobs that it hands out.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_image::Spans;
use d7y_peer_core::{Errand, Event, Kind, Order, Parent, ParentId, Reread, SpanRead, TaskEvent};
use d7y_store::{StoreError, StoredTask};
use d7y_transfer::Client;
use d7y_types::{Caller, Lane, Moment, OpenFailure, TaskId};
use tokio::sync::{mpsc, oneshot};

use crate::failure::chain;
use crate::origin::slots::Slot;
use crate::pipeline::Settled;

/// Commands that may wait for the loop; a full queue slows whoever sends.
pub(super) const MAX_COMMANDS: usize = 4096;
/// Orders that may wait for an opening: the core gives five at most before it needs an answer.
const MAX_ORDERS: usize = 8;
/// A read whose deadline has passed waits this long to hear why.
const CAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Chunks that could not be kept, for the one who asked.
pub type Uncached = Vec<(u32, Bytes)>;

/// The result of a wait for chunks.
#[derive(Debug, Default)]
pub struct Brought {
    pub uncached: Uncached,
    /// The source of the chunk that was waited for longest; nothing when none was waited for.
    pub last_from: Option<Giver>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Giver {
    /// Another layer on this node holds the same chunk.
    OtherLayer,
    Origin,
    Peer(Parent),
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    #[error("the peer is stopping")]
    Stopping,
    #[error("the download was cancelled, because its data was evicted from the cache")]
    Cancelled,
    #[error("the requested data did not arrive within the read's deadline")]
    Deadline,
    /// Of a layer that was not used for a while.
    #[error("the layer's index cannot be read from this node's disk: {0}")]
    Index(String),
    /// No peer holds it, and its origin says that it will not give it.
    #[error("{0}")]
    Refused(OpenFailure),
}

pub fn unreadable(error: StoreError) -> FetchError {
    FetchError::Index(chain(&error))
}

/// Work that the core wants done for a task, and that takes time.
pub enum Work {
    Errand(Errand),
    /// Reads the origin again.
    Read {
        slot: Slot,
        pieces: Reread,
    },
}

pub(super) enum Command {
    Event(Event),
    Open {
        task: TaskId,
        kind: Kind,
        has_room: bool,
        orders: mpsc::Sender<Order>,
    },
    Inquire {
        task: TaskId,
        reply: oneshot::Sender<Vec<Parent>>,
    },
    Zone {
        task: TaskId,
        reply: oneshot::Sender<Option<Arc<str>>>,
    },
    Add(Arc<StoredTask>, Interest),
    EnsureFetched {
        task: Arc<StoredTask>,
        wanted: Wanted,
        reply: oneshot::Sender<Result<Brought, FetchError>>,
    },
    /// Pieces in the order in which a container will touch them.
    Prefetch(Vec<(TaskId, u32)>),
    AskedToRead {
        task: Arc<StoredTask>,
        asker: Arc<str>,
        first: Option<u32>,
        reply: oneshot::Sender<Result<(), OpenFailure>>,
    },
    /// The end of a job.
    Ended(Arc<StoredTask>, TaskEvent),
    /// The end of [`Errand::TakeSlot`].
    Slot {
        task: Arc<StoredTask>,
        slot: Slot,
        has_waited: bool,
    },
    Spans(Arc<StoredTask>, SpanCommand),
    Settled {
        from: Option<ParentId>,
        task: Arc<StoredTask>,
        number: u32,
        outcome: Settled,
    },
    Dialled {
        link: ParentId,
        parent: Parent,
        client: Client,
    },
    Said {
        link: ParentId,
        said: d7y_transfer::Event,
        reservation: d7y_transfer::Reservation,
    },
    OriginFailure {
        task: TaskId,
        since: Moment,
        reply: oneshot::Sender<Option<OpenFailure>>,
    },
}

/// The reason for which a task is brought to the loop. `background`: all that is missing is fetched, behind everything else.
pub(super) enum Interest {
    Engage {
        background: bool,
    },
    /// The disk may hold less of the task than was thought.
    Recount {
        background: bool,
    },
    Complete(Lane, Vec<u32>),
    /// Frames that were here: fetched behind everything else, also where only what can be mounted counts.
    Refetch(Vec<u32>),
    Another(Lane, Vec<u32>),
    ReadAlone,
}

/// A command about a seekable layer.
pub(super) enum SpanCommand {
    Table { table: Spans, prefetch: Option<Vec<u32>> },
    Ended { read: SpanRead, failed: Vec<u32>, outcome: Result<(), OpenFailure> },
}

/// The pieces that a read needs, and the read's name.
pub(super) struct Wanted {
    pub pieces: Vec<u32>,
    pub kind: ReadKind,
    pub caller: Option<Caller>,
}

#[derive(Clone, Copy)]
pub(super) enum ReadKind {
    /// These pieces and no others, before all else.
    Pieces,
    /// These pieces, on the disk: the first that it refuses ends the wait, for all of them may not fit into memory.
    Stored(Lane),
    /// All pieces behind them follow, in their order.
    Download(Lane),
}

/// The way to the loop. Nothing is heard any more once the peer stops.
#[derive(Clone)]
pub struct Fetcher(mpsc::Sender<Command>);

impl Fetcher {
    pub(super) fn new() -> (Self, mpsc::Receiver<Command>) {
        let (send, commands) = mpsc::channel(MAX_COMMANDS);
        (Self(send), commands)
    }

    pub(super) fn commands(&self) -> &mpsc::Sender<Command> {
        &self.0
    }

    pub async fn feed(&self, event: Event) {
        self.send(Command::Event(event)).await;
    }

    pub async fn tell(&self, task: TaskId, event: TaskEvent) {
        self.feed(Event::Task(task, event)).await;
    }

    /// Begins the opening of a task, which gets its orders until it says that it has ended.
    pub async fn open(&self, task: TaskId, kind: Kind, has_room: bool) -> mpsc::Receiver<Order> {
        let (orders, ordered) = mpsc::channel(MAX_ORDERS);
        self.send(Command::Open { task, kind, has_room, orders }).await;
        ordered
    }

    /// The peers that may have a task, best first. Waits a moment for the scheduler.
    pub async fn holders(&self, task: TaskId) -> Vec<Parent> {
        self.ask(|reply| Command::Inquire { task, reply }).await.unwrap_or_default()
    }

    /// This peer's zone according to the task's scheduler, if the cluster has several zones.
    pub async fn zone(&self, task: TaskId) -> Option<Arc<str>> {
        self.ask(|reply| Command::Zone { task, reply }).await.unwrap_or_default()
    }

    /// The task is about to be read; with `background` all of it is fetched.
    pub async fn engage(&self, task: Arc<StoredTask>, background: bool) {
        self.send(Command::Add(task, Interest::Engage { background })).await;
    }

    /// Fetches the `missing` pieces of a task in this lane, without a waiter.
    pub async fn complete_in(&self, lane: Lane, task: Arc<StoredTask>, missing: Vec<u32>) {
        self.send(Command::Add(task, Interest::Complete(lane, missing))).await;
    }

    /// Another peer wants pieces of a seekable layer. Dropped when the loop is busy: it says so again.
    pub fn want_for_another(&self, task: Arc<StoredTask>, lane: Lane, pieces: Vec<u32>) {
        let _ = self.0.try_send(Command::Add(task, Interest::Another(lane, pieces)));
    }

    /// Has this peer read a seekable layer's origin, whoever is to.
    pub async fn read_alone(&self, task: Arc<StoredTask>) {
        self.send(Command::Add(task, Interest::ReadAlone)).await;
    }

    /// A piece was kept, or could not be. It came from the origin unless `from` names a parent. Blocks.
    pub(crate) fn settled(
        &self,
        from: Option<ParentId>,
        task: Arc<StoredTask>,
        number: u32,
        outcome: Settled,
    ) {
        let _ = self.0.blocking_send(Command::Settled { from, task, number, outcome });
    }

    /// The reason why nobody who has read the task's origin again since then has filled it.
    pub async fn origin_failure(&self, task: TaskId, since: Moment) -> Option<OpenFailure> {
        let asking = self.ask(|reply| Command::OriginFailure { task, since, reply });
        tokio::time::timeout(CAUSE_TIMEOUT, asking).await.ok()??
    }

    /// Waits until pieces are on this node. A caller that drops it has given up: nothing is owed any more.
    pub(super) async fn ensure_fetched(
        &self,
        task: &Arc<StoredTask>,
        pieces: Vec<u32>,
        kind: ReadKind,
        caller: Option<Caller>,
    ) -> Result<Brought, FetchError> {
        let wanted = Wanted { pieces, kind, caller };
        let answer = self.ask(|reply| Command::EnsureFetched { task: task.clone(), wanted, reply }).await;
        answer.unwrap_or(Err(if self.0.is_closed() { FetchError::Stopping } else { FetchError::Cancelled }))
    }

    pub(super) async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.send(command(reply)).await;
        answer.await.ok()
    }

    pub(super) async fn send(&self, command: Command) {
        let _ = self.0.send(command).await;
    }
}
