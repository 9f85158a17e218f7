use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_types::{Caller, Lane};
use strum_macros::FromRepr;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The largest frame of a seekable layer fits; a peer that announces more is cut off.
pub const MAX_PAYLOAD_BYTES: u32 = 17 << 20;
/// A Get of [`GET_BATCH`] chunks and the longest layer reference fit; nothing larger is read from a client.
pub const MAX_REQUEST_BYTES: u32 = 16 << 10;
/// Chunk numbers in one Get.
pub(crate) const GET_BATCH: usize = 1024;
/// Layers that one connection may bind.
pub(crate) const MAX_BINDS: usize = 4096;
/// More of a failure's message than this helps nobody.
pub(crate) const MAX_MESSAGE_BYTES: usize = 4096;
pub(crate) const HEADER_BYTES: usize = 16;
pub(crate) const PROTOCOL_VERSION: u32 = 3;
/// An index and the bits of a Holding travel in parts of this size.
pub(crate) const PART_BYTES: usize = 256 << 10;

/// The number of a Working that says so; others have 0.
pub(crate) const SUPPLIED: u32 = 1;
/// The number of a Working frame that says that the server is in another zone.
pub(crate) const OTHER_ZONE: u32 = 2;
/// The number of a Working frame that has the server's [`Width`](crate::Opening::Width) in the place of the stream.
pub(crate) const WIDTH: u32 = 3;
/// The number of a Working frame that says [`OneConnection`](crate::Opening::OneConnection).
pub(crate) const ONE_CONNECTION: u32 = 4;
/// The same for [`Queued`](crate::Opening::Queued).
pub(crate) const QUEUED: u32 = 5;
/// The number of a Working frame that has the KiB of [`Downloaded`](crate::Opening::Downloaded) in the place of the stream.
pub(crate) const DOWNLOADED: u32 = 6;

/// The stream of a server's Hello that asks for tickets, and of a Failed for want of one. Peers that know none do not look there.
pub(crate) const TICKETS: u32 = 1;

/// The other bits of that stream number the connection, so that others can join it.
pub(crate) const MAX_CONNECTION_NUMBER: u32 = u32::MAX >> 1;
/// The numbers of a Join.
pub(crate) const LEFT: u32 = 0;
pub(crate) const JOINED: u32 = 1;

/// The reason for which a task is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, FromRepr)]
#[repr(u32)]
pub enum Purpose {
    /// To have it.
    #[default]
    Index = 0,
    /// The asker has the index, but no peer that it knows holds what its readers wait for: whoever is asked reads the
    /// task again from its origin, if that is for it to do. The first answer says whether.
    BackToSource = 1,
    /// To have a kept manifest or config, which comes in place of an index.
    Document = 2,
    /// The same from a seed, which first gets the document from a holder if it lacks it.
    KeepDocument = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, FromRepr)]
#[repr(u8)]
pub(crate) enum Kind {
    Hello = 1,
    Open = 2,
    Bind = 3,
    Get = 4,
    GetFor = 5,
    Cancel = 6,
    Want = 7,
    Credit = 8,
    Supply = 9,
    Join = 10,
    Staged = 16,
    Index = 17,
    IndexEnd = 18,
    Failed = 19,
    Frame = 20,
    Missing = 21,
    Holding = 22,
    Have = 23,
    Working = 24,
    Following = 25,
    Signature = 26,
    Elsewhere = 27,
    SupplyWanted = 28,
    Batch = 29,
}

/// How a chunk travels. A request has [`Self::Zstd`] or [`Self::Stored`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromRepr)]
#[repr(u8)]
pub(crate) enum Coding {
    /// As it is stored, whatever the client asks for.
    Stored = 0,
    /// Uncompressed, because the client did not ask for compression.
    Raw = 1,
    Zstd = 2,
    /// Uncompressed, because compression did not shrink it.
    Incompressible = 3,
}

impl Coding {
    /// The coding in which the server is to send a frame to a client that has asked for `self`.
    pub fn of_answer(self, is_compressible: bool) -> Self {
        match self {
            _ if !is_compressible => Self::Stored,
            Self::Zstd => Self::Zstd,
            _ => Self::Raw,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub kind: Kind,
    pub lane: Lane,
    pub coding: Coding,
    pub stream: u32,
    pub number: u32,
    pub length: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error("connection lost")]
    Io(#[from] std::io::Error),
    #[error("the remote side violated d7y's peer-to-peer protocol: {0}")]
    Protocol(&'static str),
    #[error(
        "the remote peer speaks version {0} of the piece protocol, but this peer speaks version {PROTOCOL_VERSION}; upgrade the older peer"
    )]
    Version(u32),
    #[error("timed out while sending to the remote peer")]
    Stalled,
}

impl Header {
    pub fn new(kind: Kind, stream: u32, number: u32, length: usize) -> Self {
        let length = u32::try_from(length).expect("payloads are built below MAX_PAYLOAD_BYTES");
        Self { kind, lane: Lane::Demand, coding: Coding::Stored, stream, number, length }
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[0] = self.kind as u8;
        out[1] = self.lane as u8;
        out[2] = self.coding as u8;
        out[4..8].copy_from_slice(&self.stream.to_le_bytes());
        out[8..12].copy_from_slice(&self.number.to_le_bytes());
        out[12..].copy_from_slice(&self.length.to_le_bytes());
        out
    }

    fn decode(raw: &[u8; HEADER_BYTES], most_bytes: u32) -> Result<Self, WireError> {
        let word = |at: usize| u32::from_le_bytes([raw[at], raw[at + 1], raw[at + 2], raw[at + 3]]);
        let kind = Kind::from_repr(raw[0]).ok_or(WireError::Protocol("unknown kind of frame"))?;
        let lane = Lane::ALL.get(usize::from(raw[1])).copied();
        let lane = lane.ok_or(WireError::Protocol("unknown lane"))?;
        let length = word(12);
        if length > most_bytes {
            return Err(WireError::Protocol("payload over the limit"));
        }
        let coding = Coding::from_repr(raw[2]).unwrap_or(Coding::Stored);
        Ok(Self { kind, lane, coding, stream: word(4), number: word(8), length })
    }
}

/// One frame, as bytes ready to send.
pub(crate) fn frame(header: Header, payload: &[u8]) -> Bytes {
    [&header.encode()[..], payload].concat().into()
}

/// Reads one frame with a payload of at most `most_bytes`. Cancelling it loses the place in the stream.
pub(crate) async fn read_frame(
    input: &mut (impl AsyncRead + Unpin),
    most_bytes: u32,
) -> Result<(Header, Bytes), WireError> {
    let mut raw = [0; HEADER_BYTES];
    input.read_exact(&mut raw).await?;
    let header = Header::decode(&raw, most_bytes)?;
    let mut payload = Buffer::new(header.length as usize);
    input.read_exact(&mut payload).await?;
    Ok((header, payload.freeze()))
}

/// Chunk numbers as they travel.
pub(crate) fn numbers(payload: &[u8]) -> Result<Vec<u32>, WireError> {
    match payload.as_chunks::<4>() {
        (whole, []) => Ok(whole.iter().map(|raw| u32::from_le_bytes(*raw)).collect()),
        _ => Err(WireError::Protocol("not a list of chunk numbers")),
    }
}

pub(crate) fn encode_numbers(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|n| n.to_le_bytes()).collect()
}

/// The payload of a GetFor.
pub(crate) fn encode_numbers_for(caller: Caller, numbers: &[u32]) -> Vec<u8> {
    let (request, span) = Caller::to_raw(Some(caller));
    let caller = [request.to_le_bytes(), span.to_le_bytes()].concat();
    caller.into_iter().chain(encode_numbers(numbers)).collect()
}

/// The caller and the chunks of a GetFor.
pub(crate) fn numbers_for(payload: &[u8]) -> Result<(Option<Caller>, Vec<u32>), WireError> {
    let (Some(raw), Some(rest)) = (payload.first_chunk::<16>(), payload.get(16..)) else {
        return Err(WireError::Protocol("a chunk request without a caller"));
    };
    let word = u128::from_le_bytes(*raw);
    Ok((Caller::from_raw(word as u64, (word >> 64) as u64), numbers(rest)?))
}
