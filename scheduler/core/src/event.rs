use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{PeerId, Role, Sha256Digest};

/// How others reach a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    pub id: PeerId,
    pub role: Role,
    /// `host:port` of the piece protocol.
    pub address: String,
    /// The other end of its session, as the scheduler sees it.
    pub host: Option<IpAddr>,
    /// Its certificate has the id. All else but the host is the peer's own word.
    pub is_certified: bool,
}

/// What a peer says it has of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldState {
    None,
    /// The index and some chunks.
    Partial,
    /// The index and every chunk.
    Complete,
    /// Reads the layer from its origin; has no index yet.
    Ingesting,
    /// Gave up reading it: the origin refused or the blob was bad.
    Failed,
}

/// The matter of a complaint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grievance {
    /// It cannot be reached, hangs, or lacks what it should have.
    GivesNothing,
    /// It keeps refusing the task's index. No proof of a lie: a holder also refuses those whose registry does not show the layer.
    Denies,
    /// It has just said that it does not have the task, as an honest peer does between an eviction and its next inventory.
    Lacks,
    /// It keeps saying so: a lie, if it upholds that it has or reads the task.
    Disowns,
    /// Its own map of the task keeps lacking pieces: a lie, if it upholds that it has all.
    Incomplete,
    /// It sent what fails its digest, or denied a piece that it had promised anew.
    Lies,
}

#[derive(Debug, Clone)]
pub enum Event {
    /// A peer connected, or connected again: what it said before is forgotten.
    PeerAnnounced(PeerInfo),
    PeerGone {
        peer: PeerId,
    },
    /// A peer's topology labels, after its announcement and whenever they change. A peer that never sends them is not probed, and gets
    /// no [`Zoning`]. A label that is empty or longer than [`crate::MAX_LABEL_BYTES`] counts as missing.
    Located {
        peer: PeerId,
        zone: Option<Arc<str>>,
        rack: Option<Arc<str>>,
    },
    /// The answer to [`Action::Measure`]: the shortest of several round trips to each target that was reached.
    Measured {
        peer: PeerId,
        round_trips: Vec<(PeerId, Duration)>,
    },
    /// Bytes that a peer has sent to others since its start; said with every heartbeat.
    Uploaded {
        peer: PeerId,
        bytes_total: u64,
    },
    TaskOpened {
        peer: PeerId,
        task: Sha256Digest,
    },
    TaskClosed {
        peer: PeerId,
        task: Sha256Digest,
    },
    Inventory {
        peer: PeerId,
        task: Sha256Digest,
        state: HoldState,
    },
    /// Somebody who was named to `peer` for the task gave it nothing.
    Complained {
        peer: PeerId,
        task: Sha256Digest,
        /// Of whom.
        address: String,
        grievance: Grievance,
    },
    /// The holder of the lease of a task without an index gets nothing of use from the origin, or cannot keep it.
    LeaseOffered {
        peer: PeerId,
        task: Sha256Digest,
        /// Bytes do come, very slowly: that does not end by itself, so a node may try when no seed is left to.
        drips: bool,
    },
    TracePublished {
        peer: PeerId,
        image: Sha256Digest,
        body: Arc<[u8]>,
    },
    TraceWanted {
        peer: PeerId,
        image: Sha256Digest,
    },
    /// Every [`crate::TICK`].
    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Replaces every earlier assignment of the same task.
    Assign { to: PeerId, assignment: Assignment },
    /// `body` is empty when the cluster knows no trace.
    SendTrace { to: PeerId, image: Sha256Digest, body: Arc<[u8]> },
    /// Asks a peer without a zone label for its round trips to at most [`crate::MAX_PROBE_TARGETS`] others.
    Measure { to: PeerId, targets: Vec<Arc<PeerInfo>> },
    /// For the log: a quarantine has begun.
    Quarantined { peer: PeerId, reporters: [PeerId; 2], lasts: Duration },
    /// The event was not accepted.
    Refuse { to: PeerId, reason: Refusal },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub task: Sha256Digest,
    /// At most [`crate::choice::MAX_PARENTS`].
    pub parents: Vec<Arc<PeerInfo>>,
    pub index: IndexState,
    pub lease: Lease,
    /// The peer that has handed the lease over, and reads no more.
    pub former: Option<Arc<PeerInfo>>,
    /// Present when the cluster has several zones and the receiver is in one of them.
    pub zoning: Option<Zoning>,
}

/// The receiver's zone, and its part in bringing the task there. Peers are named by their addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zoning {
    pub zone: Arc<str>,
    /// The parents, the lease holder and the seeds that are in this zone. All other peers are far.
    pub near: Vec<String>,
    /// The peers that each fetch one share of the pieces from other zones. Empty unless the receiver is one of them.
    pub importers: Vec<String>,
    /// The receiver's index in `importers`.
    pub place: u32,
    /// The far parents from which it fetches its share. Other far parents are a reserve.
    pub sources: Vec<String>,
}

/// Whether anyone has the layer's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexState {
    Absent,
    Known,
}

/// Who reads the layer from its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lease {
    /// A connected peer holds the layer whole.
    Unneeded,
    Yourself(Arc<PeerInfo>),
    Peer(Arc<PeerInfo>),
    /// Everyone who could has failed lately, or the cluster is still gathering after a restart.
    Nobody,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the cluster already has its maximum of {} peers", crate::MAX_PEERS)]
    Peers,
    #[error("the scheduler already tracks its maximum of {} layers and files", crate::MAX_TASKS)]
    Tasks,
    #[error("one peer may report at most {} cached layers and files", crate::MAX_TASKS_PER_PEER)]
    TasksOfPeer,
    #[error("one peer may have at most {} layers and files in use at once", crate::MAX_OPEN_PER_PEER)]
    OpenTasks,
    #[error(
        "an image's recorded read order (access trace) may have at most {} bytes",
        crate::MAX_TRACE_BYTES
    )]
    TraceSize,
}
