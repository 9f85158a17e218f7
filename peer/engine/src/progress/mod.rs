//! The progress of an opening, for those who wait for it.
//!
//! The worker of an opening writes a [`Progress`] through its `Reporter`, and each waiter watches it. The `Meter` measures the worker's
//! reads of the origin.

pub(crate) mod early;
pub(crate) mod meter;
pub(crate) mod reporter;

use std::collections::BTreeMap;
use std::sync::Arc;

use d7y_image::Signature;
use d7y_peer_core::Relay;
pub use d7y_peer_core::policy::WORKING_EVERY;
use d7y_store::{Staging, StoredTask};
use d7y_types::Content;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::early::EarlyPieces;
use self::meter::Meter;
use crate::failure::{OpenFailure, unavailable};

#[derive(Debug, Clone)]
pub enum Outcome {
    Ready(Arc<StoredTask>),
    Failed(OpenFailure),
}

/// The state of an opening as seen from outside.
#[derive(Clone, Default)]
pub struct Progress {
    /// The peer that the layer is received from at present, the one that it receives it from, and so on.
    pub chain: Arc<[String]>,
    /// Grows whenever whoever reads the origin shows that it is at work, through whatever peers in between. A peer
    /// adds nothing of its own to what it only waits for: peers that waited for each other would wait for ever.
    pub signs: u64,
    /// Those of them that said that pieces have come to a parent, which has sent none here.
    pub supplies: u64,
    /// The staging area of the chunks, once there is one; replaced when another source is tried.
    pub(crate) staging: Option<Arc<Staging>>,
    pub staged_chunks: u32,
    pub(crate) meter: Arc<Meter>,
    /// The bytes of a layer that have reached the peer which builds its index. None of them comes here before the index.
    pub parent_bytes: u64,
    /// Of a large file, if its source gives pieces before their turn. A new staging area resets it.
    pub(crate) early: Option<Arc<EarlyPieces>>,
    /// Of the staged chunks. Until it is known, a peer that asks for tickets gives them to nobody.
    pub provenance: Option<Arc<Provenance>>,
    /// The line of followers that pass the task on to each other.
    pub relay: Arc<Mutex<Relay>>,
    /// The address of the peer that this one was last lined up behind.
    pub(crate) placed_behind: Option<Arc<str>>,
    /// The connections that this peer needs to receive the pieces from a parent or from storage, or 0. Its followers begin with as many.
    pub width: u32,
    /// Of a file: by whose word its first so many pieces are proven. All of them, for who follows far behind.
    pub signatures: Arc<Mutex<BTreeMap<u32, Signature>>>,
    /// Nothing more is staged: the store has no room.
    pub is_full: bool,
    /// True when bytes of the layer have come: from the origin, or from a peer that gets them from there.
    pub supplied: bool,
    /// Since the last refusal, the download has waited behind others of its repository.
    pub is_queued: bool,
    /// The layer has come over one connection to its registry, which was the limit.
    pub had_one_connection: bool,
    /// The number of refusals by peers that read the origin for others, and the text of the last one.
    pub refused: (u32, Arc<str>),
    pub outcome: Option<Outcome>,
}

/// The way by which staged pieces have come, which decides who is given them.
#[derive(Debug)]
pub enum Provenance {
    /// Without a ticket, from a peer that asks for tickets.
    Free,
    /// From the registry of this name, or for a ticket that was made of its answer.
    Registry(Content),
    /// Under this name, from a peer that asks for no tickets, or in part from an earlier attempt.
    Unknown(Content),
}

impl Progress {
    /// Grows with the pieces that come here, or to a parent.
    pub fn headway(&self) -> u64 {
        u64::from(self.staged_chunks) + self.supplies
    }

    /// The bytes of the blob or file that have reached this peer.
    pub fn done_bytes(&self) -> u64 {
        let file = self.staging.as_ref().filter(|staging| staging.reference().is_verbatim());
        self.meter.position().max(file.map_or(0, |file| file.end()))
    }

    /// True when this peer itself is reading the layer from its origin.
    pub fn reads_origin(&self) -> bool {
        self.staging.is_some() && self.chain.is_empty()
    }
}

/// A running opening, for people.
#[derive(Debug)]
pub struct RunningOpening {
    pub content: Content,
    pub done_bytes: u64,
    pub total_bytes: Option<u64>,
}

impl RunningOpening {
    pub(crate) fn new(content: Content, progress: &Progress) -> Self {
        let (done_bytes, total_bytes) = (progress.done_bytes(), content.bytes());
        Self { content, done_bytes: done_bytes.min(total_bytes.unwrap_or(u64::MAX)), total_bytes }
    }
}

/// The availability of a layer, as far as its opening shows.
#[derive(Debug, Clone)]
pub enum Supply {
    Shown,
    Failed(OpenFailure),
    /// Nobody has given any of it, for this reason.
    NotShown(Arc<str>),
}

/// Waits for the outcome of an opening.
pub async fn outcome(mut progress: watch::Receiver<Progress>) -> Result<Arc<StoredTask>, OpenFailure> {
    let ended = progress.wait_for(|progress| progress.outcome.is_some()).await;
    match ended.ok().and_then(|progress| progress.outcome.clone()) {
        Some(Outcome::Ready(task)) => Ok(task),
        Some(Outcome::Failed(failure)) => Err(failure),
        None => Err(unavailable("the peer is stopping; try again")),
    }
}

/// A task that is here, or its opening.
pub enum Open {
    Ready(Arc<StoredTask>),
    Following(watch::Receiver<Progress>),
}

impl Open {
    /// Waits for the task's table.
    pub async fn ready(self) -> Result<Arc<StoredTask>, OpenFailure> {
        match self {
            Self::Ready(task) => Ok(task),
            Self::Following(progress) => outcome(progress).await,
        }
    }
}
