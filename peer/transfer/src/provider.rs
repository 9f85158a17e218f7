//! The content behind a server.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use d7y_types::{FailureCode, Lane, PackId};
use tokio::sync::{broadcast, mpsc};

use crate::request::Open;
use crate::serving::Served;

/// A part of a file.
#[derive(Debug, Clone)]
pub struct Region {
    pub file: Arc<File>,
    pub offset: u64,
    pub length: u32,
}

/// A public key and its signature.
pub const SEAL_BYTES: usize = 96;

/// What opening a task yields: any number of pieces and signs of life, then the index or a failure. Frames are parts of files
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
    /// Of whom the server receives the task, of whom that peer receives it, and so on.
    Following(Vec<String>),
    /// The first so many staged pieces are what the origin has, by this signature.
    Seal {
        pieces: u32,
        seal: [u8; SEAL_BYTES],
    },
    Index(Bytes),
    /// At this `host:port` a peer is being sent the same, and passes it on.
    Elsewhere(String),
    /// The same, and the index comes from here.
    PiecesAt(String),
    Failed {
        code: FailureCode,
        message: String,
    },
}

pub type Opened = Opening<Bytes>;

/// What a peer holds of a task, now and from now on.
#[derive(Debug)]
pub struct Holding {
    pub bits: Vec<u8>,
    pub haves: broadcast::Receiver<u32>,
}

/// Who opens a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asker {
    /// As it says.
    pub peer_id: Arc<str>,
}

/// The content behind a server.
pub trait Provider: Send + Sync + 'static {
    /// Starts or joins the work that yields the task's index; dropping the receiver says that nobody asks any more.
    fn open(&self, open: Open, asker: Asker) -> mpsc::Receiver<Opening>;
    /// Where the frame of a chunk lies, at most [`MAX_PAYLOAD_BYTES`](crate::MAX_PAYLOAD_BYTES); nothing when it is not here.
    fn frame(&self, pack: PackId, number: u32) -> Option<Region>;
    /// Nothing when the task is unknown, or has another chunk table here.
    fn holding(&self, pack: PackId) -> Option<Holding>;
    /// A client wants chunks that none of its parents holds. Advice: it says so again while they do not come.
    fn wanted(&self, _pack: PackId, _lane: Lane, _chunks: Vec<u32>) {}

    /// Called after frames of this many bytes were handed to a socket.
    fn uploaded(&self, bytes: u64);
    /// Called when all that a client asked for in somebody's name was handed to a socket.
    fn served(&self, served: &Served);
    fn peer_id(&self) -> String;
}

/// Held by what the end of a server waits for; dropped when that is done.
pub type UnderWay = Arc<dyn Send + Sync>;
