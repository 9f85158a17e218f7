//! Actions: all that a peer's core does to the world.

use std::ops::Range;

use d7y_types::{OpenFailure, TaskId};

use crate::origin::handover::Offer;
use crate::origin::kind::ReadTerms;
use crate::peer::readers::ReaderId;
use crate::plan::{Parent, ParentId};
use crate::planner::Request;
use crate::planner::supplied::SpanRead;

/// Something to be done, in the order given. None waits for another.
#[derive(Debug)]
pub enum Action {
    /// Has the scheduler name the task's parents, now and whenever they change.
    Want(TaskId),
    /// They are of no more interest.
    Forget(TaskId),
    /// Tells the scheduler of a parent that gives nothing of a task: it sees only that the parent is connected to it.
    Complain(TaskId, Parent),
    /// The same of one that does so against its own word.
    Accuse(TaskId, Parent, Charge),
    /// Tells the scheduler that this peer would rather not read the origin of a task whose lease it holds.
    Offer(TaskId, Offer),
    /// The answer to [`Inquire`](crate::TaskEvent::Inquire).
    Holders(TaskId, Vec<Parent>),
    /// Connects to a parent, which has this number from now on.
    Dial(ParentId, Parent),
    /// Ends a connection.
    Drop(ParentId),
    /// Says in the log what a parent has done.
    Blame(ParentId, Fault),
    /// Asks a parent what it holds of a task, now and from now on.
    Bind(ParentId, TaskId),
    /// Asks that anew: what it has said since may not have come.
    Rebind(ParentId, TaskId),
    Get(Request),
    /// Tells a parent to leave pieces that another one has brought.
    Cancel(ParentId, TaskId, Vec<u32>),
    /// Tells a supplier of pieces that are wanted and that nobody holds.
    Tell(Request),
    ReadSpan(SpanRead),
    /// The next thing for a task's opening to do.
    Opening(TaskId, Order),
    /// All that a reader waits for has come.
    Release(ReaderId),
    /// A reader is to ask again.
    Dismiss(ReaderId),
    /// No peer holds what a reader waits for, and its origin will not give it.
    Refuse(ReaderId, OpenFailure),
    /// To be answered by [`Stock`](crate::Event::Stock).
    TakeStock,
    /// The core has forgotten a task, because it is whole or evicted.
    LetGo(TaskId),
    /// The answer to [`AskedToRead`](crate::TaskEvent::AskedToRead): this peer sees to it, or says why not.
    Reply(Result<(), OpenFailure>),
    Errand(TaskId, Errand),
    /// Tells the scheduler that this peer cannot read the task for others, so that another one gets the lease.
    Resign(TaskId),
    /// Reads the origin again in the slot that was just taken. Without this the slot is given back.
    ReadOrigin(TaskId, Reread),
}

/// The pieces for which an origin is read again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reread {
    /// These come first, and then the missing ones before them.
    pub wanted: Range<u32>,
    /// Parents have all pieces outside of these.
    pub needed: Range<u32>,
}

/// The matter of an accusation, the lesser one first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Charge {
    /// It has just said that it does not have the task.
    Lacks,
    /// It keeps refusing the task's table.
    Denies,
    /// It keeps saying that it does not have the task.
    Disowns,
    /// Its own map keeps lacking pieces, while the scheduler knows of somebody who has all.
    Incomplete,
    /// It sent more corrupt bytes than a bad sector explains, or denied a piece that it had promised anew.
    Lies,
}

/// A parent's fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It sent a piece that fails its digest; `is_left` when it sends nothing else.
    Rotten { task: TaskId, piece: u32, is_left: bool },
    /// Its connection stands, and it does not answer.
    Hangs,
    /// It is to read the spans of a task, and brings none.
    SuppliesNothing(TaskId),
}

/// An order to an opening. `Ask` and `Read` are answered by [`Headway`](crate::Headway), and the next of the two comes after that.
#[derive(Debug)]
pub enum Order {
    /// Opens the task at this parent.
    Ask(Parent),
    Read(ReadTerms),
    /// Shows signs of life until the next order: followers are not to read the same sick origin.
    RideOut {
        /// Reports [`Followers`](crate::Headway::Followers) meanwhile.
        counts_followers: bool,
    },
    /// Tells those who wait that the task can be had.
    Supplied,
    /// Tells them that a peer which reads origins for others cannot read this one.
    Declined(String),
    /// Ends asking the parent: it gets nowhere.
    Leave,
    /// Ends reading the origin, or riding it out, without an answer: another peer has taken the lease.
    HandOver,
    GiveUp(OpenFailure),
}

/// Work for a task that no peer holds whole; each ends with the event that names it.
#[derive(Debug, PartialEq, Eq)]
pub enum Errand {
    /// Asks a peer to read the origin again, this piece first.
    Ask { peer: Parent, first: Option<u32> },
    /// Takes what this disk has of the task, and wants the rest.
    Gather,
    /// Waits for a turn at the origin.
    TakeSlot,
    /// Hashes all of the task, because somebody doubts it. No event follows.
    Recheck,
}
