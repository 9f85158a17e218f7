use std::rc::Rc;

use d7y_peer_core::{Event, Headway, ParentId};
use d7y_types::Moment;

use crate::network::Delivery;

/// A thing that a peer has to do.
#[derive(Debug)]
pub enum Task {
    /// An event for its core.
    Feed(Box<Event>),
    /// The tick that its core has asked for at that moment.
    Wake(Moment),
    SpreadHaves,
    /// A session with the scheduler can be had again.
    Announce,
    /// The schedulers have changed.
    Reroute,
    /// Its probes for this scheduler have ended.
    Measured(usize, Box<d7y_scheduler_core::Event>),
    /// This follower is due to be lined up.
    LineUp(usize),
    /// The end of dialling a parent, after so many tries before.
    Dialled {
        id: ParentId,
        parent: usize,
        tries: usize,
    },
    /// A child's words on its link of this number.
    Serve {
        child: usize,
        id: ParentId,
        wish: Wish,
    },
    Receive(Box<Delivery<Load>>),
    /// The write buffer has space for a piece that was received earlier.
    Accept(Box<Load>),
    /// The disk has read a piece for uploads.
    DiskRead,
    /// A parent has more.
    Hear(ParentId, Rc<[u32]>),
    /// Another peer opens the task here.
    OpenFor(Asker),
    /// An answer to this peer's opening of that number at a parent; without headway it is the table.
    Opened(u32, Option<Box<Headway>>),
    /// That opening looks for signs of life.
    Follow(u32),
    /// Another peer, in this life of its own, asks that the origin is read again.
    AskedToRead {
        asker: usize,
        life: u32,
        first: Option<u32>,
    },
    /// The origin is to send this piece, and those before `end`, unless that read has ended. Requests are numbered from 1, and 0
    /// continues a response.
    Read {
        piece: u32,
        end: u32,
        attempt: u32,
        read: u32,
    },
    /// The core hears how a first read goes, of which so many bytes have come.
    Intake {
        bytes: u64,
        read: u32,
    },
    /// A sign of life between that read and the next one.
    RideOut(u32),
    /// The client's wait for a sign ends.
    ClientTimeout,
    /// The container reads its next piece.
    Touch,
}

impl Task {
    pub fn feed(event: Event) -> Self {
        Self::Feed(Box::new(event))
    }
}

#[derive(Debug)]
pub enum Wish {
    Bind,
    Get(Vec<u32>),
    Cancel(Vec<u32>),
}

/// One opening of a peer at a parent.
#[derive(Debug, Clone, Copy)]
pub struct Asker {
    pub peer: usize,
    pub number: u32,
}

/// A piece on its way from a parent.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    pub parent: usize,
    pub child: usize,
    pub id: ParentId,
    pub piece: u32,
    pub is_right: bool,
}
