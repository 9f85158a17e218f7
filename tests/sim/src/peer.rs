//! One peer: its core, its disk and its sockets.

use std::collections::BTreeMap;

use d7y_concurrency::{Limits, Width};
use d7y_peer_core::{Bits, Core, ParentId, Policy, Relay, Signs, Stock};
use d7y_scheduler_core::{HoldState, PeerInfo};
use d7y_types::{Moment, OpenFailure, Role};

use crate::disk::Queues;
use crate::incident::Condition;
use crate::network::Pipe;
use crate::task::{Asker, Task};

/// A connection to a parent.
#[derive(Debug, Clone, Copy)]
pub struct Uplink {
    pub parent: usize,
    pub pipe: Pipe,
}

/// A follower that gets pieces ahead of the table.
#[derive(Debug)]
pub struct Feed {
    pub child: usize,
    pub pipe: Pipe,
    pub next: u32,
}

#[derive(Debug)]
pub struct Peer {
    pub info: PeerInfo,
    pub condition: Condition,
    pub condition_since: Moment,
    /// Grows with every start: what was to come to an earlier process does not come.
    pub life: u32,
    /// The scheduler knows it.
    pub in_session: bool,
    /// The number of schedulers that it has announced itself to.
    pub sessions: usize,
    /// The schedulers that hear what it holds, the task's owner first.
    pub route: Vec<usize>,
    /// Round trips that it was asked to measure.
    pub probes: usize,
    /// What has come while it stood still.
    pub held_back: Vec<Task>,
    /// The table and the pieces on its disk.
    pub has_table: bool,
    pub pieces: Bits,
    pub piece_count: u32,
    pub complete_at: Option<Moment>,
    /// The moment at which its client got a failure, and stopped using it.
    pub failed_at: Option<Moment>,
    /// Reads of its container that are still to come.
    pub reads_left: u32,
    /// Its openings at parents so far, in all lives.
    pub asked: u32,
    pub process: Process,
}

/// The things that a peer loses when it dies.
#[derive(Debug)]
pub struct Process {
    pub core: Core,
    /// The core knows the task.
    pub is_known: bool,
    /// The core wants the scheduler's word.
    pub wants: bool,
    pub uplinks: BTreeMap<ParentId, Uplink>,
    /// The pipe from the peer before this one in the line.
    pub line: Option<Pipe>,
    pub origin_width: Box<Width>,
    /// One width covers all parents.
    pub parents_width: Box<Width>,
    /// When that width was last divided among the parents.
    pub decided_at: Moment,
    /// The peers that have a connection to this one, with their numbers for it.
    pub children: Vec<(usize, ParentId)>,
    /// Those of them that have bound the task.
    pub followers: Vec<(usize, ParentId)>,
    /// Pieces that followers have not heard of.
    pub haves: Vec<u32>,
    pub opening: Option<Opening>,
    /// The failure of the last opening, and the moment until which it is the answer.
    pub failure: Option<(OpenFailure, Moment)>,
    /// The number of pieces that have come ahead of the table.
    pub staged: u32,
    pub is_in_line: bool,
    pub relay: Box<Relay>,
    pub feeds: Vec<Feed>,
    /// Its container has waited for a piece since then.
    pub reads_since: Option<Moment>,
    /// A preheat has waited for all since then.
    pub awaited_since: Option<Moment>,
    /// Of the current read.
    pub origin_bytes: u64,
    /// Grows whenever a read of the origin, or the pause after one, ends early.
    pub ended_reads: u32,
    pub wake_at: Option<Moment>,
    /// The core has had an event since its last tick.
    pub is_to_tick: bool,
    pub disk: Box<Queues>,
}

/// A peer's way to the table.
#[derive(Debug, Default)]
pub struct Opening {
    /// Peers that wait for it.
    pub askers: Vec<Asker>,
    pub following: Option<Following>,
    pub reads_origin: bool,
    /// Since when the client has waited, and what it has heard.
    pub began: Moment,
    pub word: Signs,
    /// The core repeats a read that fails, so the origin's client does not.
    pub is_repeated: bool,
    /// The origin sends at present.
    pub is_flowing: bool,
    /// Reports its followers between two reads.
    pub counts_followers: bool,
    /// Grows while the origin is read, here or behind the parent that is followed.
    pub signs: u64,
    /// Another peer has asked that the origin is read again, once the table is here.
    pub is_promised: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Following {
    pub parent: usize,
    /// The parent's signs that were seen, and when the last one was.
    pub signs: u64,
    pub heard_at: Moment,
}

impl Process {
    pub fn new(info: &PeerInfo, policy: Policy) -> Self {
        Self {
            core: Core::new(info.id.as_str().into(), info.role, policy),
            is_known: false,
            wants: false,
            uplinks: BTreeMap::new(),
            line: None,
            origin_width: Box::new(Width::new(Limits::ORIGIN)),
            parents_width: Box::new(Width::new(Limits::PARENTS)),
            decided_at: Moment::START,
            children: Vec::new(),
            followers: Vec::new(),
            haves: Vec::new(),
            opening: None,
            failure: None,
            staged: 0,
            is_in_line: false,
            relay: Box::default(),
            feeds: Vec::new(),
            reads_since: None,
            awaited_since: None,
            origin_bytes: 0,
            ended_reads: 0,
            wake_at: None,
            is_to_tick: false,
            disk: Box::default(),
        }
    }
}

impl Peer {
    /// With all pieces it has the table too.
    pub fn new(info: PeerInfo, pieces: Bits, policy: Policy) -> Self {
        let is_whole = pieces.count() == pieces.len();
        Self {
            condition: Condition::Absent,
            condition_since: Moment::START,
            life: 0,
            in_session: false,
            sessions: 0,
            route: Vec::new(),
            probes: 0,
            held_back: Vec::new(),
            has_table: is_whole,
            piece_count: pieces.count(),
            complete_at: is_whole.then_some(Moment::START),
            failed_at: None,
            reads_left: 0,
            asked: 0,
            process: Process::new(&info, policy),
            pieces,
            info,
        }
    }

    pub fn is_there(&self) -> bool {
        !matches!(self.condition, Condition::Dead | Condition::Absent)
    }

    /// Whether what it says reaches others.
    pub fn is_heard(&self) -> bool {
        self.is_there() && !matches!(self.condition, Condition::Stopped | Condition::CutOff)
    }

    /// Whether the scheduler hears what it says.
    pub fn is_in_touch(&self) -> bool {
        self.is_heard() && self.condition != Condition::Apart
    }

    /// Whether the network between the two is whole.
    pub fn is_near(&self, other: &Self) -> bool {
        (self.condition == Condition::Apart) == (other.condition == Condition::Apart)
    }

    /// True for a node that does something, and lacks something.
    pub fn is_at_work(&self) -> bool {
        let is_awake = self.is_there() && self.condition != Condition::Stopped;
        self.info.role == Role::Node && is_awake && self.complete_at.is_none() && self.failed_at.is_none()
    }

    pub fn stock(&self) -> Stock {
        let is_whole = self.complete_at.is_some();
        Stock { count: self.piece_count, is_whole, has_all_frames: is_whole, ..Stock::default() }
    }

    pub fn hold_state(&self) -> HoldState {
        match &self.process.opening {
            _ if self.complete_at.is_some() || self.condition == Condition::Boasting => HoldState::Complete,
            _ if self.has_table => HoldState::Partial,
            Some(Opening { reads_origin: true, .. }) => HoldState::Ingesting,
            _ => HoldState::None,
        }
    }
}
