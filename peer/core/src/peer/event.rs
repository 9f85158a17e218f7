//! Events: all that a peer's core learns of the world.

use std::sync::Arc;

use d7y_types::{Lane, Moment, OpenFailure, Span, TaskId};

use crate::bits::Bits;
use crate::disk::disk_waits::DiskBacklog;
use crate::origin::handover::Intake;
use crate::origin::kind::Kind;
use crate::peer::opening::{Refusal, Sign};
use crate::peer::readers::ReaderId;
use crate::peer::seeds::Seeds;
use crate::plan::{Parent, ParentId, Plan};
use crate::planner::supplied::SpanRead;

/// Something that has happened. One about a task, link or reader that the core does not know, or no longer, changes nothing.
#[derive(Debug)]
pub enum Event {
    /// Time has passed. Pieces are asked for and parents dialled on this alone, so that one follows each batch of other events.
    Tick,
    Session(SessionState),
    /// The seeds that are known without a scheduler have changed.
    Seeds(Seeds),
    /// The answer to [`TakeStock`](crate::Action::TakeStock), with every task that the core knows.
    Stock(Vec<(TaskId, Stock)>),
    /// Containers are starting on this node until this moment.
    StartsEnd(Moment),
    /// This peer's disk has fallen behind. `None` once it keeps up again.
    DiskBehind(Option<DiskBacklog>),
    /// These readers have given up.
    Left(Vec<ReaderId>),
    Link(ParentId, LinkEvent),
    Task(TaskId, TaskEvent),
}

/// The state of the session with the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SessionState {
    #[default]
    Ended,
    /// The scheduler is spoken to, and knows nothing yet.
    Begun,
    /// It has answered.
    Heard,
    /// Ended because this peer stops.
    Left,
}

/// An event of the connection to a parent.
#[derive(Debug)]
pub enum LinkEvent {
    /// It stands, to the peer of this id.
    Connected(Arc<str>),
    /// Dialling has failed, however often.
    Unreachable,
    Lost,
    /// The parent has said something; the other events of a standing link imply it.
    Heard,
    /// A frame has arrived, with this length on the wire.
    Received(u32),
    /// Its pieces now come over this many connections.
    Connections(u32),
    /// All that it holds of a task; nothing when it does not know the task.
    Holds(TaskId, Option<Bits>),
    /// Pieces that it holds besides.
    Have(TaskId, Vec<u32>),
    /// It does not have a piece that it was asked for.
    Missing(TaskId, u32),
}

/// An event of one task. Pieces are numbers in its table.
#[derive(Debug)]
pub enum TaskEvent {
    /// The scheduler's word on it.
    Assigned(Plan),
    /// Its table is wanted, and is not here. `has_room` is false when the store could not keep all of the task.
    Open { kind: Kind, has_room: bool },
    /// An event of that opening.
    Opening(Headway),
    /// Its holders are wanted: answered by [`Holders`](crate::Action::Holders).
    Inquire,
    /// Its table is here. `frame_bytes` has the transfer size of each piece, 0 for those of zeros.
    Stored { frame_bytes: Vec<u32>, present: Bits, layout: Layout },
    /// The place of each piece in its origin, and the pieces that its image says to fetch first, if it has a trace.
    Spans { places: Vec<Span>, prefetch: Option<Vec<u32>> },
    /// The store has let go of it.
    Evicted,
    /// These pieces are not on the disk after all.
    Absent(Vec<u32>),
    /// It is about to be read: its parents are to be at hand.
    Engaged,
    /// These pieces are wanted, and no reader waits.
    Wanted(Lane, Vec<u32>),
    /// An image of this node lacks some of it, and the disk has room. Repeated every [`COMPLETION_EVERY`](crate::policy::COMPLETION_EVERY).
    Incomplete,
    /// A reader waits for these pieces, none of which is on the disk.
    Read { reader: ReaderId, lane: Lane, pieces: Vec<u32> },
    /// The same of a reader that will take all pieces behind them in their order. Those are [`Self::Wanted`] in the same lane.
    Download { reader: ReaderId, lane: Lane, pieces: Vec<u32> },
    /// A reader will soon take it from its beginning, so its wanted pieces are fetched in their order. Repeated while that holds.
    InOrder,
    /// A preheat begins, or an image has the layer in another place: earlier failures are no reason to wait.
    Renewed,
    /// A preheat has waited for all of it since then; said again and again.
    Awaited(Moment),
    /// Its preheat was stopped, and no image, volume or other preheat of this peer needs it.
    Stopped,
    /// A piece has come from a parent, or without one from the origin.
    Arrived { piece: u32, from: Option<ParentId>, arrival: Arrival },
    /// Another peer wants these pieces, and takes this one for their supplier.
    WantedByAnother(Lane, Vec<u32>),
    /// This peer is to read the spans that it wants, whoever supplies them.
    ReadAlone,
    /// A read of a span has ended; its pieces that have not `failed` have arrived before, or have new places.
    SpanRead { read: SpanRead, failed: Vec<u32>, outcome: Result<(), OpenFailure> },
    /// The peer of this id has readers of pieces that no peer holds: answered by [`Reply`](crate::Action::Reply).
    AskedToRead { asker: Arc<str>, first: Option<u32>, stock: Stock },
    /// The end of [`Errand::Ask`](crate::Errand::Ask).
    Answered(Parent, Consent),
    /// The end of [`Errand::Gather`](crate::Errand::Gather).
    Gathered(Stock),
    /// The end of [`Errand::TakeSlot`](crate::Errand::TakeSlot).
    Slot { has_waited: bool, stock: Stock },
    /// The end of [`ReadOrigin`](crate::Action::ReadOrigin).
    OriginRead(Result<(), OpenFailure>, Stock),
    /// The other end of that action: no connection to the origin could be made.
    OriginUnreachable(OpenFailure),
}

/// An event of an opening, about the [`Order`](crate::Order) that it carries out.
#[derive(Debug)]
pub enum Headway {
    /// Another client has joined the opening, which makes it one of this kind.
    Became(Kind),
    /// The parent has greeted.
    Reached,
    Sign(Sign),
    /// The parent has said that it cannot give the task, in these words.
    Declined(String),
    /// Asking the parent has ended without a table.
    Refused(Refusal),
    /// The origin is being read.
    Intake(Intake),
    /// One of its replies was bad, and the next one is asked for.
    BadReply,
    /// Reading it has ended without a table.
    ReadFailed(OpenFailure),
    /// The number of peers that wait for the layer here. A seed reports it between two reads of a failing registry.
    Followers(u32),
    /// The opening is over, with a table or without.
    Ended,
}

/// The way in which a task's origin can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Layout {
    /// From some place on to its end.
    #[default]
    Stream,
    /// By spans.
    Spans,
    /// By spans of a pack that was published beside it, or as a stream.
    Published,
}

/// The fate of a piece that has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    Kept,
    /// Kept to be passed on, and not readable here.
    Frame,
    /// Verified, and not taken by the disk: its readers get it from memory.
    Uncached,
    /// It fails its digest.
    Rejected,
}

/// The answer of a peer that was asked to read an origin again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    SeesToIt,
    Refuses,
    /// It was not reached, or said nothing.
    Silent,
}

/// The store's account of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stock {
    /// Grows with everything that arrives.
    pub count: u32,
    /// All is here that a peer of this role keeps.
    pub is_whole: bool,
    /// Every piece can be sent to others.
    pub has_all_frames: bool,
    /// Some pieces may yet turn up on this disk: from an earlier boot, or in another task.
    pub has_unchecked: bool,
    /// This seed has discarded chunks of a layer for lack of memory, before its disk had taken them.
    pub has_discarded: bool,
}
