use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use d7y_image::MAX_INDEX_BYTES;
use d7y_types::{FailureCode, PackId, is_address};
use tokio::time::Instant;

use crate::codec::{
    Coding, DOWNLOADED, Header, Kind, MAX_BINDS, MAX_MESSAGE_BYTES, MAX_REQUEST_BYTES, ONE_CONNECTION,
    OTHER_ZONE, QUEUED, SUPPLIED, TICKETS, WireError,
};
use crate::compression::Chooser;
use crate::haves::decode_runs;
use crate::provider::Opened;

/// The bits of 8 million chunks; an index of [`MAX_INDEX_BYTES`] describes at most 3.3 million.
const MAX_HOLDING_BYTES: usize = 1 << 20;
/// Of all Holdings that are under way on one connection.
const MAX_UNFINISHED_BYTES: usize = 16 << 20;

/// A parent's word on a fetching connection.
#[derive(Debug)]
pub enum Event {
    Frame {
        pack: PackId,
        number: u32,
        frame: Bytes,
        /// Less than the frame's length if it travelled compressed.
        wire_bytes: u32,
    },
    Missing {
        pack: PackId,
        number: u32,
    },
    /// A chunk that was asked for and taken back.
    TakenBack,
    /// The bits of all that the parent holds; empty when it does not know the layer. Replaces what it said before.
    Holding {
        pack: PackId,
        bits: Vec<u8>,
    },
    Have {
        pack: PackId,
        numbers: Vec<u32>,
    },
    /// Bulk data now comes over this many connections.
    Connections(u32),
}

impl Event {
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Frame { frame, .. } => frame.len(),
            Self::Holding { bits, .. } => bits.capacity(),
            Self::Have { numbers, .. } => numbers.capacity() * size_of::<u32>(),
            Self::Missing { .. } | Self::TakenBack | Self::Connections(_) => 0,
        }
    }
}

/// The open questions of a fetching connection; an answer to anything else ends the connection, so
/// that a parent cannot fill this node's memory.
#[derive(Debug)]
pub(crate) struct Questions {
    by_pack: HashMap<PackId, u32>,
    streams: Vec<Stream>,
    unfinished_bytes: usize,
    /// Chunks that were asked for and are not answered yet.
    pub open_chunks: usize,
    chooser: Chooser,
}

impl Default for Questions {
    fn default() -> Self {
        let (by_pack, streams, chooser) = (HashMap::new(), Vec::new(), Chooser::new(Instant::now()));
        Self { by_pack, streams, unfinished_bytes: 0, open_chunks: 0, chooser }
    }
}

#[derive(Debug)]
struct Stream {
    pack: PackId,
    asked_to_bind: bool,
    chunks: HashMap<u32, Asked>,
    /// The parts of a Holding that is under way.
    holding: Vec<u8>,
}

/// The times that a chunk was asked for, and that this was taken back.
#[derive(Debug, Default)]
struct Asked {
    times: u32,
    cancelled: u32,
}

/// The step that is left to bind a layer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    Done,
    Ask(u32),
    /// The connection has as many layers as it may have.
    Full,
}

impl Questions {
    pub fn bind(&mut self, pack: PackId) -> Binding {
        if let Some(&number) = self.by_pack.get(&pack) {
            let stream = &mut self.streams[number as usize];
            return match std::mem::replace(&mut stream.asked_to_bind, true) {
                true => Binding::Done,
                false => Binding::Ask(number),
            };
        }
        if self.streams.len() >= MAX_BINDS {
            return Binding::Full;
        }
        let number = self.streams.len() as u32;
        self.by_pack.insert(pack, number);
        let stream = Stream { pack, asked_to_bind: true, chunks: HashMap::new(), holding: Vec::new() };
        self.streams.push(stream);
        Binding::Ask(number)
    }

    /// The next bind takes a new stream: on the old one the parent has said all that it will say of its own accord.
    pub fn unbind(&mut self, pack: PackId) {
        self.by_pack.remove(&pack);
    }

    pub fn stream_of(&self, pack: PackId) -> Option<u32> {
        self.by_pack.get(&pack).copied()
    }

    /// Notes that chunks are asked for, and returns the stream and the coding of the request; nothing when the layer is not bound.
    pub fn ask(&mut self, pack: PackId, chunks: &[u32]) -> Option<(u32, Coding)> {
        let number = self.stream_of(pack)?;
        if self.open_chunks == 0 {
            self.chooser.resume(Instant::now());
        }
        self.open_chunks += chunks.len();
        let asked = &mut self.streams[number as usize].chunks;
        chunks.iter().for_each(|chunk| asked.entry(*chunk).or_default().times += 1);
        Some((number, self.chooser.wanted()))
    }

    /// Notes that chunks are not wanted any more; those of them that have not come, if there are any.
    pub fn cancel(&mut self, pack: PackId, chunks: &[u32]) -> Option<(u32, Vec<u32>)> {
        let number = self.stream_of(pack)?;
        let asked = &mut self.streams[number as usize].chunks;
        let mut cancel = |chunk: &u32| {
            let asked = asked.get_mut(chunk).filter(|asked| asked.cancelled < asked.times);
            asked.map(|asked| asked.cancelled = asked.times).is_some()
        };
        let unanswered: Vec<u32> = chunks.iter().copied().filter(|chunk| cancel(chunk)).collect();
        (!unanswered.is_empty()).then_some((number, unanswered))
    }

    /// The event that a frame makes; nothing while more parts have to come. `header` is as it arrived, and `payload` is decoded.
    pub fn answer(&mut self, header: Header, payload: Bytes) -> Result<Option<Event>, WireError> {
        if matches!(header.kind, Kind::Frame | Kind::Missing) {
            self.open_chunks = self.open_chunks.saturating_sub(1);
            self.chooser.arrived(header.coding, header.length, payload.len() as u32, Instant::now());
        }
        let stream = self.streams.get_mut(header.stream as usize);
        let stream = stream.ok_or(WireError::Protocol("a response without a request"))?;
        let (pack, number) = (stream.pack, header.number);
        match header.kind {
            Kind::Frame => {
                stream.settle(number)?;
                Ok(Some(Event::Frame { pack, number, frame: payload, wire_bytes: header.length }))
            }
            Kind::Missing => Ok(Some(match stream.settle(number)? {
                true => Event::TakenBack,
                false => Event::Missing { pack, number },
            })),
            Kind::Have => Ok(Some(Event::Have { pack, numbers: decode_runs(&payload)? })),
            Kind::Holding if payload.is_empty() => {
                let bits = std::mem::take(&mut stream.holding);
                self.unfinished_bytes -= bits.len();
                // A layer that is unknown there now may be asked about again.
                stream.asked_to_bind = !bits.is_empty();
                Ok(Some(Event::Holding { pack, bits }))
            }
            Kind::Holding if stream.holding.len() + payload.len() > MAX_HOLDING_BYTES => {
                Err(WireError::Protocol("a chunk bitmap that is larger than any layer"))
            }
            Kind::Holding if self.unfinished_bytes + payload.len() > MAX_UNFINISHED_BYTES => {
                Err(WireError::Protocol("too many lists of available chunks without an end marker"))
            }
            Kind::Holding => {
                self.unfinished_bytes += payload.len();
                stream.holding.extend_from_slice(&payload);
                Ok(None)
            }
            _ => Err(WireError::Protocol("an unexpected response to a chunk request")),
        }
    }
}

impl Stream {
    /// Notes an answer; true when it is to a question that was taken back: they are answered in their order.
    fn settle(&mut self, chunk: u32) -> Result<bool, WireError> {
        let asked =
            self.chunks.get_mut(&chunk).ok_or(WireError::Protocol("a chunk that was not requested"))?;
        let was_cancelled = asked.cancelled > 0;
        (asked.times, asked.cancelled) = (asked.times - 1, asked.cancelled.saturating_sub(1));
        if asked.times == 0 {
            self.chunks.remove(&chunk);
        }
        Ok(was_cancelled)
    }
}

/// Puts the answers to an Open together.
#[derive(Debug, Default)]
pub(crate) struct OpenAnswers {
    index: BytesMut,
}

impl OpenAnswers {
    /// The answer that a frame completes; nothing while more parts have to come.
    pub fn answer(&mut self, header: Header, payload: Bytes) -> Result<Option<Opened>, WireError> {
        match header.kind {
            Kind::Staged => {
                let record = payload.first_chunk().copied();
                let record =
                    record.ok_or(WireError::Protocol("a streamed chunk without its length and hash"))?;
                let frame = payload.slice(record.len()..);
                Ok(Some(Opened::Staged { number: header.number, record, frame }))
            }
            Kind::Working => Ok(Some(match header.number {
                SUPPLIED => Opened::Supplied,
                QUEUED => Opened::Queued,
                DOWNLOADED => Opened::Downloaded { kib: header.stream },
                OTHER_ZONE => Opened::OtherZone,
                ONE_CONNECTION => Opened::OneConnection,
                _ => Opened::Working,
            })),
            Kind::Signature => match payload.as_array() {
                Some(signature) => {
                    Ok(Some(Opened::Signature { pieces: header.number, signature: *signature }))
                }
                None => Err(WireError::Protocol("a malformed signature")),
            },
            Kind::Following if payload.len() > MAX_REQUEST_BYTES as usize => {
                Err(WireError::Protocol("a list of peers over the limit"))
            }
            Kind::Following => match serde_json::from_slice(&payload) {
                Ok(peers) => Ok(Some(Opened::Following(peers))),
                Err(_) => Err(WireError::Protocol("not a list of peers")),
            },
            Kind::Elsewhere => {
                let address = std::str::from_utf8(&payload).ok().filter(|address| is_address(address));
                let address = address.ok_or(WireError::Protocol("not an address"))?.to_owned();
                Ok(Some(Opened::Elsewhere(address)))
            }
            // A frame that the parent's disk lost is skipped: the chunk is fetched later.
            Kind::Missing => Ok(None),
            Kind::Index if self.index.len() + payload.len() > MAX_INDEX_BYTES => {
                Err(WireError::Protocol("an index over the limit"))
            }
            Kind::Index => {
                self.index.extend_from_slice(&payload);
                Ok(None)
            }
            Kind::IndexEnd => Ok(Some(Opened::Index(std::mem::take(&mut self.index).freeze()))),
            Kind::Failed if payload.len() > MAX_MESSAGE_BYTES => {
                Err(WireError::Protocol("a failure's message over the limit"))
            }
            Kind::Failed if header.stream == TICKETS => Ok(Some(Opened::TicketWanted)),
            Kind::Failed => {
                let message = String::from_utf8_lossy(&payload).into_owned();
                Ok(Some(Opened::Failed { code: FailureCode::from_number(header.number), message }))
            }
            _ => Err(WireError::Protocol("an unexpected response to a request to open a layer")),
        }
    }
}
