//! What the fetch loop is told and asked.

use std::sync::Arc;

use bytes::Bytes;
use d7y_image::Spans;
use d7y_peer_core::{Parent, ParentId, Planner, SpanRead};
use d7y_store::{Layer, StoreError};
use d7y_transfer::{Client, Event};
use d7y_types::{Caller, Lane, Moment, OpenFailure, Sha256Digest};
use tokio::sync::{mpsc, oneshot};

use crate::engine::failure::chain;

/// Commands that may wait for the loop; a full queue slows whoever sends.
const COMMAND_QUEUE: usize = 4096;
/// Chunks that could not be kept, for the one who asked.
pub type Uncached = Vec<(u32, Bytes)>;

/// What waiting for chunks brought.
#[derive(Debug, Default)]
pub struct Brought {
    pub uncached: Uncached,
    /// Where the chunk that was waited for longest came from; nothing when none was waited for.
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
    #[error("the data did not arrive within its deadline")]
    Deadline,
    /// Of a layer that was not used for a while.
    #[error("the layer's index cannot be read on this node's disk: {0}")]
    Index(String),
    /// No peer holds it, and its origin says that it will not give it.
    #[error("{0}")]
    Refused(OpenFailure),
}

pub fn unreadable(error: StoreError) -> FetchError {
    FetchError::Index(chain(&error))
}

pub(super) enum Command {
    AddLayer { layer: Arc<Layer>, background: bool },
    SetParents { layer: Sha256Digest, parents: Vec<Parent> },
    Ensure { layer: Arc<Layer>, wanted: Wanted, reply: oneshot::Sender<Result<Brought, FetchError>> },
    Prefetch(Vec<(Sha256Digest, u32)>),
    Complete { layer: Arc<Layer>, missing: Vec<u32> },
    Refetch { layer: Arc<Layer>, lost: Vec<u32> },
    Connected { id: ParentId, parent: Parent, client: Option<Client> },
    Event { parent: ParentId, event: Event },
    Lost(ParentId),
    Settled { from: Option<ParentId>, layer: Arc<Layer>, number: u32, outcome: Outcome },
    Orphans { lane: Lane, reply: oneshot::Sender<Vec<Orphan>> },
    Look(Box<dyn FnOnce(&mut Planner) + Send>),
    Refuse { layer: Sha256Digest, failure: OpenFailure },
    Spans(Arc<Layer>, SpanCommand),
}

/// Of a seekable layer.
pub(super) enum SpanCommand {
    Table(Spans),
    /// By another peer.
    Wanted {
        lane: Lane,
        chunks: Vec<u32>,
    },
    ReadAlone(oneshot::Sender<Result<(), OpenFailure>>),
    Ended {
        read: SpanRead,
        failed: Vec<u32>,
        outcome: Result<(), OpenFailure>,
    },
}

/// A layer of which somebody wants chunks that no parent holds.
#[derive(Debug, Clone, Copy)]
pub struct Orphan {
    pub layer: Sha256Digest,
    /// Since when the oldest reader has waited.
    pub since: Moment,
    /// The first chunk that readers wait for and nobody holds.
    pub first: Option<u32>,
}

/// Chunks that a read needs, and which read that is.
pub(super) struct Wanted {
    pub chunks: Vec<u32>,
    pub lane: Lane,
    pub caller: Option<Caller>,
}

/// What became of a chunk that arrived.
pub(super) enum Outcome {
    Kept,
    Uncached(Bytes),
    Rejected,
}

/// The way to the fetch loop.
#[derive(Clone)]
pub struct Fetcher(mpsc::Sender<Command>);

impl Fetcher {
    pub(super) fn new() -> (Self, mpsc::Receiver<Command>) {
        let (send, commands) = mpsc::channel(COMMAND_QUEUE);
        (Self(send), commands)
    }

    pub(super) fn commands(&self) -> mpsc::Sender<Command> {
        self.0.clone()
    }

    pub async fn add_layer(&self, layer: Arc<Layer>, background: bool) {
        let _ = self.0.send(Command::AddLayer { layer, background }).await;
    }

    pub async fn set_parents(&self, layer: Sha256Digest, parents: Vec<Parent>) {
        let _ = self.0.send(Command::SetParents { layer, parents }).await;
    }

    /// All that is missing of a layer, behind everything that somebody waits for.
    pub async fn complete(&self, layer: Arc<Layer>, missing: Vec<u32>) {
        let _ = self.0.send(Command::Complete { layer, missing }).await;
    }

    /// Frames that were here: fetched behind everything else, also where only what can be mounted counts.
    pub async fn refetch(&self, layer: Arc<Layer>, lost: Vec<u32>) {
        let _ = self.0.send(Command::Refetch { layer, lost }).await;
    }

    /// Chunks in the order in which a container will touch them.
    pub async fn prefetch(&self, chunks: Vec<(Sha256Digest, u32)>) {
        let _ = self.0.send(Command::Prefetch(chunks)).await;
    }

    /// Waits until chunks are on this node. Who drops it has given up: nothing is owed any more.
    pub async fn ensure(
        &self,
        layer: &Arc<Layer>,
        chunks: Vec<u32>,
        caller: Option<Caller>,
    ) -> Result<Brought, FetchError> {
        self.want(layer, Wanted { chunks, lane: Lane::Demand, caller }).await
    }

    /// The same for who wants all of a task and not one piece before the others.
    pub async fn ensure_all(
        &self,
        layer: &Arc<Layer>,
        chunks: Vec<u32>,
        lane: Lane,
    ) -> Result<Brought, FetchError> {
        self.want(layer, Wanted { chunks, lane, caller: None }).await
    }

    async fn want(&self, layer: &Arc<Layer>, wanted: Wanted) -> Result<Brought, FetchError> {
        let (reply, answer) = oneshot::channel();
        let command = Command::Ensure { layer: layer.clone(), wanted, reply };
        self.0.send(command).await.map_err(|_| FetchError::Stopping)?;
        answer.await.unwrap_or(Err(FetchError::Stopping))
    }

    /// Another peer wants chunks of a seekable layer. Dropped when the loop is busy: it says so again.
    pub fn want_for_another(&self, layer: Arc<Layer>, lane: Lane, chunks: Vec<u32>) {
        let _ = self.0.try_send(Command::Spans(layer, SpanCommand::Wanted { lane, chunks }));
    }

    /// Has this peer read a seekable layer's origin whoever is to; the receiver hears how the next read ends.
    pub async fn read_alone(&self, layer: &Arc<Layer>) -> oneshot::Receiver<Result<(), OpenFailure>> {
        let (reply, answer) = oneshot::channel();
        let _ = self.0.send(Command::Spans(layer.clone(), SpanCommand::ReadAlone(reply))).await;
        answer
    }

    /// A chunk that came from the origin was kept, or could not be.
    pub fn settled_from_origin(&self, layer: &Arc<Layer>, number: u32, uncached: Option<Bytes>) {
        let (layer, outcome) = (layer.clone(), uncached.map_or(Outcome::Kept, Outcome::Uncached));
        let _ = self.0.blocking_send(Command::Settled { from: None, layer, number, outcome });
    }

    /// The origin refuses a layer for good: who waits for chunks of it that no parent holds hears of it now.
    pub async fn refuse(&self, layer: Sha256Digest, failure: OpenFailure) {
        let _ = self.0.send(Command::Refuse { layer, failure }).await;
    }

    /// Layers of which readers wait for chunks that no parent holds.
    pub async fn orphans(&self) -> Vec<Orphan> {
        self.orphans_in(Lane::Demand).await
    }

    /// Whether no parent holds some of what is to be complete of a layer.
    pub async fn is_orphan(&self, layer: Sha256Digest) -> bool {
        self.orphans_in(Lane::Preheat).await.iter().any(|orphan| orphan.layer == layer)
    }

    /// Whether a chunk is not here, and no parent holds it.
    pub async fn is_unheld(&self, layer: Sha256Digest, chunk: u32) -> bool {
        self.look(move |planner| planner.is_nowhere(layer, chunk)).await.unwrap_or_default()
    }

    /// The last of those chunks.
    pub async fn last_unheld(&self, layer: &Layer) -> Option<u32> {
        let (digest, chunks) = (layer.digest(), layer.chunk_count());
        let last = move |planner: &mut Planner| (0..chunks).rfind(|chunk| planner.is_nowhere(digest, *chunk));
        self.look(last).await.flatten()
    }

    /// Seekable layers of which the supplier has brought nothing for long.
    pub async fn forgotten(&self, now: Moment) -> Vec<Sha256Digest> {
        self.look(move |planner| planner.take_forgotten(now)).await.unwrap_or_default()
    }

    /// Nothing when the peer is stopping.
    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&mut Planner) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let look = Box::new(|planner: &mut Planner| drop(reply.send(look(planner))));
        let _ = self.0.send(Command::Look(look)).await;
        answer.await.ok()
    }

    async fn orphans_in(&self, lane: Lane) -> Vec<Orphan> {
        let (reply, answer) = oneshot::channel();
        let _ = self.0.send(Command::Orphans { lane, reply }).await;
        answer.await.unwrap_or_default()
    }
}
