//! The content behind a server.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use d7y_identity::Party;
use d7y_image::Signature;
use d7y_types::{FailureCode, Lane, PackId};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;

use crate::request::Open;
use crate::serving::Served;
use crate::supplier::{QUEUED, Requests, Supplier};
use crate::throttle::Throttles;
use crate::ticket::{Channel, Ticket};

/// A part of a file.
#[derive(Debug, Clone)]
pub struct Region {
    pub file: Arc<File>,
    pub offset: u64,
    pub length: u32,
    /// True for uncompressed data that is sent compressed to a client that asks for it.
    pub is_compressible: bool,
    /// Asked before the file is read, which does not always have the bytes.
    pub memory: Option<FromMemory>,
}

/// Returns the bytes of a [`Region`], or `None` if they are to be read from its file. It runs on a thread that may block.
#[derive(Clone)]
pub struct FromMemory(pub Arc<dyn Fn() -> std::io::Result<Option<Bytes>> + Send + Sync>);

impl std::fmt::Debug for FromMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FromMemory")
    }
}

/// An answer to the opening of a task: any number of pieces and signs of life, then the index or a failure. Frames are parts of files
/// where they are sent, and bytes where they have come.
#[derive(Debug)]
pub enum Opening<F = Region> {
    Staged {
        number: u32,
        record: [u8; 40],
        frame: F,
    },
    /// There is nothing to send for the moment, but the task is being read.
    Working,
    /// The same, and bytes of the task come from its origin.
    Supplied,
    /// The download waits behind others of its repository. Older clients take it for a sign of life.
    Queued,
    /// The peer that builds the index has downloaded this much of the layer. Older clients take it for a sign of life.
    Downloaded {
        kib: u32,
    },
    /// The server is not in the zone that the Open named.
    OtherZone,
    /// The layer has come over one connection to its registry, which was the limit. Older clients take it for a sign of life.
    OneConnection,
    /// The server needs this many connections to receive the task, so its client will too. 0 takes that back.
    /// An [`OpenStream`](crate::OpenStream) follows it, and does not return it. Older clients take it for a sign of life.
    Width(u32),
    /// The peer of which the server receives the task, the one of which that peer does, and so on.
    Following(Vec<String>),
    /// The first so many staged pieces are what the origin has, by this signature.
    Signature {
        pieces: u32,
        signature: Signature,
    },
    Index(Bytes),
    /// At this `host:port` a peer is being sent the same, and passes it on.
    Elsewhere(String),
    /// The task is private, and the Open had no ticket, or a wrong one. The last word, as a failure is.
    TicketWanted,
    Failed {
        code: FailureCode,
        message: String,
    },
}

pub type Opened = Opening<Bytes>;

/// The server's end of an opening. Dropped when nobody asks any more.
#[derive(Debug)]
pub struct Feed {
    pub(crate) pieces: mpsc::Receiver<Opening>,
    /// Everything that is neither piece nor seal.
    pub status: mpsc::Receiver<Opening>,
    pub(crate) supply: Option<Requests>,
    /// As [`Provider::upload_rates`].
    pub rates: Throttles,
}

/// The provider's end of an opening. Dropped without an outcome, the opening has failed.
#[derive(Debug)]
pub struct Feeder {
    pieces: mpsc::Sender<Opening>,
    status: mpsc::Sender<Opening>,
    supplier: Supplier,
}

impl Feeder {
    /// Pieces and seals wait for the client's credit once a few are queued; nothing else does. Fails when the asker is gone.
    pub async fn send(&self, opening: Opening) -> Result<(), SendError<Opening>> {
        match opening {
            Opening::Staged { .. } | Opening::Signature { .. } => self.pieces.send(opening).await,
            _ => self.status.send(opening).await,
        }
    }

    /// True when a piece would be taken at once. A provider that looks first is never kept from sending its index.
    pub fn has_room(&self) -> bool {
        self.pieces.capacity() > 0
    }

    /// Waits until a piece would be taken at once; false when the asker is gone.
    pub async fn room(&self) -> bool {
        self.pieces.reserve().await.is_ok()
    }

    /// The asker as a source of the blob. Use it only if its Open `supplies`.
    pub fn supplier(&self) -> Supplier {
        self.supplier.clone()
    }

    /// Waits until the asker is gone, or has been given the outcome.
    pub async fn closed(&self) {
        self.status.closed().await;
    }
}

impl Feed {
    pub fn channel() -> (Feeder, Self) {
        let [pieces, status] = [QUEUED; 2].map(mpsc::channel);
        let (supplier, supply) = mpsc::channel(1);
        let feed =
            Self { pieces: pieces.1, status: status.1, supply: Some(supply), rates: Throttles::default() };
        (Feeder { pieces: pieces.0, status: status.0, supplier: Supplier(supplier) }, feed)
    }
}

/// The pieces that a peer holds of a task, now and from now on.
#[derive(Debug)]
pub struct Holding {
    pub bits: Vec<u8>,
    pub haves: crate::HaveReader,
}

/// The peer that opens a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asker {
    /// As it says.
    pub peer_id: Arc<str>,
    /// As it is seen: the one to hold limits against.
    pub party: Party,
    /// The connection that its ticket has to be made for.
    pub channel: Channel,
}

/// The content behind a server.
pub trait Provider: Send + Sync + 'static {
    /// Starts or joins the work that yields the task's index; dropping the feed says that nobody asks any more.
    fn open(&self, open: Open, asker: Asker) -> Feed;
    /// The place of a chunk's frame, at most [`MAX_PAYLOAD_BYTES`](crate::MAX_PAYLOAD_BYTES); nothing when it is not here.
    fn frame(&self, pack: PackId, number: u32) -> Option<Region>;
    /// Nothing when the task is unknown, or has another chunk table here.
    fn holding(&self, pack: PackId) -> Option<Holding>;
    /// A client wants chunks that none of its parents holds. Advice: it says so again while they do not come.
    fn wanted(&self, _pack: PackId, _lane: Lane, _chunks: Vec<u32>) {}

    /// True when this server gives nothing private without a ticket. Clients show none to other servers.
    fn asks_for_tickets(&self) -> bool {
        false
    }
    /// True when a client that has bound the pack with this ticket may have its chunks and hear of them.
    fn admits(&self, _pack: PackId, _ticket: Option<Ticket>, _channel: Channel) -> bool {
        true
    }

    /// False for a layer, whose demanded chunks a container waits for.
    fn is_file(&self, _pack: PackId) -> bool {
        false
    }
    /// The rates that the pieces of a task keep to, besides the server's.
    fn upload_rates(&self, _pack: PackId) -> Throttles {
        Throttles::default()
    }
    /// Called after frames of this many bytes were handed to a socket.
    fn uploaded(&self, bytes: u64);
    /// Called when all that a client asked for in somebody's name was handed to a socket.
    fn served(&self, served: &Served);
    fn peer_id(&self) -> String;
}
