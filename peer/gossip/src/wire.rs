//! The format of a datagram. Numbers are big-endian.
//!
//! ```text
//! datagram = version:u8 run:u64 sequence:u64 from:id to count:u8 record{count} payload tag:[u8; 16]
//! to       = 0 | 1 id
//! id       = (4 ip:[u8; 4] | 6 ip:[u8; 16]) port:u16 generation:u64
//! record   = id incarnation:u16 state:u8
//! payload  = nothing | source:id incarnation:u16 destination:id kind:u8 [other:id] [probe:u8] [count:u16 record{count}]
//! ```
//!
//! A datagram without `to` is a greeting. One with `to` and without a payload is a welcome, the reply to a greeting. A payload is a SWIM
//! message. `authentication.rs` computes the tag.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use foca::{Header, Message, State};

use crate::Rejection;
use crate::node::{MemberRecord, NodeId, RankedAddress};
use crate::policy::ENVELOPE_RECORDS;

const VERSION: u8 = 1;

/// The part of a datagram before its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// A random number that the sender chose when it started.
    pub run: u64,
    /// Counts the datagrams of that run.
    pub sequence: u64,
    pub from: NodeId,
    pub to: Option<NodeId>,
    pub records: Vec<MemberRecord>,
}

impl Envelope {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.put_u64(self.run);
        out.put_u64(self.sequence);
        put_id(&mut out, &self.from);
        out.put_u8(self.to.is_some().into());
        self.to.iter().for_each(|to| put_id(&mut out, to));
        out.put_u8(self.records.len() as u8);
        self.records.iter().for_each(|record| put_record(&mut out, record));
        out
    }

    /// Returns the envelope and the payload.
    pub fn decode(mut data: &[u8]) -> Result<(Self, &[u8]), Rejection> {
        let input = &mut data;
        if input.try_get_u8()? != VERSION {
            return Err(Rejection::Malformed);
        }
        let (run, sequence, from) = (input.try_get_u64()?, input.try_get_u64()?, get_id(input)?);
        let to = match input.try_get_u8()? {
            0 => None,
            1 => Some(get_id(input)?),
            _ => return Err(Rejection::Malformed),
        };
        let count = usize::from(input.try_get_u8()?);
        if count > ENVELOPE_RECORDS {
            return Err(Rejection::Malformed);
        }
        let records = (0..count).map(|_| get_record(input)).collect::<Result<_, _>>()?;
        Ok((Self { run, sequence, from, to, records }, data))
    }
}

/// Encodes the parts of a payload for `foca`.
pub(crate) struct SwimCodec;

impl foca::Codec<NodeId> for SwimCodec {
    type Error = Rejection;

    fn encode_header(&mut self, header: &Header<NodeId>, buffer: impl BufMut) -> Result<(), Rejection> {
        let (kind, other, probe) = match &header.message {
            Message::Ping(probe) => (0, None, Some(probe)),
            Message::Ack(probe) => (1, None, Some(probe)),
            Message::PingReq { target, probe_number } => (2, Some(target), Some(probe_number)),
            Message::IndirectPing { origin, probe_number } => (3, Some(origin), Some(probe_number)),
            Message::IndirectAck { target, probe_number } => (4, Some(target), Some(probe_number)),
            Message::ForwardedAck { origin, probe_number } => (5, Some(origin), Some(probe_number)),
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Broadcast => (9, None, None),
            Message::TurnUndead => (10, None, None),
        };
        let mut out = Vec::new();
        put_id(&mut out, &header.src);
        out.put_u16(header.src_incarnation);
        put_id(&mut out, &header.dst);
        out.put_u8(kind);
        other.into_iter().for_each(|other| put_id(&mut out, other));
        out.extend(probe);
        put_if_room(buffer, &out)
    }

    fn decode_header(&mut self, mut buffer: impl Buf) -> Result<Header<NodeId>, Rejection> {
        let input = &mut buffer;
        let (src, src_incarnation, dst) = (get_id(input)?, input.try_get_u16()?, get_id(input)?);
        let message = match input.try_get_u8()? {
            0 => Message::Ping(input.try_get_u8()?),
            1 => Message::Ack(input.try_get_u8()?),
            2 => Message::PingReq { target: get_id(input)?, probe_number: input.try_get_u8()? },
            3 => Message::IndirectPing { origin: get_id(input)?, probe_number: input.try_get_u8()? },
            4 => Message::IndirectAck { target: get_id(input)?, probe_number: input.try_get_u8()? },
            5 => Message::ForwardedAck { origin: get_id(input)?, probe_number: input.try_get_u8()? },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            10 => Message::TurnUndead,
            _ => return Err(Rejection::Malformed),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, record: &MemberRecord, buffer: impl BufMut) -> Result<(), Rejection> {
        let mut out = Vec::with_capacity(32);
        put_record(&mut out, record);
        put_if_room(buffer, &out)
    }

    fn decode_member(&mut self, mut buffer: impl Buf) -> Result<MemberRecord, Rejection> {
        get_record(&mut buffer)
    }
}

impl From<bytes::TryGetError> for Rejection {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Malformed
    }
}

/// `foca` adds records to a message until this fails.
fn put_if_room(mut buffer: impl BufMut, bytes: &[u8]) -> Result<(), Rejection> {
    if buffer.remaining_mut() < bytes.len() {
        return Err(Rejection::Oversized);
    }
    buffer.put_slice(bytes);
    Ok(())
}

fn put_id(out: &mut Vec<u8>, id: &NodeId) {
    let socket = id.address.socket();
    match socket.ip() {
        IpAddr::V4(ip) => out.extend([4].into_iter().chain(ip.octets())),
        IpAddr::V6(ip) => out.extend([6].into_iter().chain(ip.octets())),
    }
    out.put_u16(socket.port());
    out.put_u64(id.generation);
}

fn get_id(input: &mut impl Buf) -> Result<NodeId, Rejection> {
    let ip = match input.try_get_u8()? {
        4 => IpAddr::V4(input.try_get_u32()?.into()),
        6 => IpAddr::V6(input.try_get_u128()?.into()).to_canonical(),
        _ => return Err(Rejection::Malformed),
    };
    let port = input.try_get_u16()?;
    if ip.is_unspecified() || ip.is_multicast() || port == 0 {
        return Err(Rejection::Malformed);
    }
    Ok(NodeId { address: RankedAddress::new(SocketAddr::new(ip, port)), generation: input.try_get_u64()? })
}

fn put_record(out: &mut Vec<u8>, record: &MemberRecord) {
    put_id(out, record.id());
    out.put_u16(record.incarnation());
    out.put_u8(match record.state() {
        State::Alive => 0,
        State::Suspect => 1,
        State::Down => 2,
    });
}

fn get_record(input: &mut impl Buf) -> Result<MemberRecord, Rejection> {
    let (id, incarnation) = (get_id(input)?, input.try_get_u16()?);
    let state = match input.try_get_u8()? {
        0 => State::Alive,
        1 => State::Suspect,
        2 => State::Down,
        _ => return Err(Rejection::Malformed),
    };
    Ok(MemberRecord::new(id, incarnation, state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authentication::TAG_BYTES;
    use crate::policy::{MAX_DATAGRAM_BYTES, MAX_PAYLOAD_BYTES};

    #[test]
    fn largest_envelope_fits_and_fails_when_truncated() {
        let id = NodeId { address: RankedAddress::new("[fd00::1]:4007".parse().unwrap()), generation: 7 };
        let records = vec![MemberRecord::new(id, 3, State::Suspect); ENVELOPE_RECORDS];
        let envelope = Envelope { run: 1, sequence: 2, from: id, to: Some(id), records };
        let bytes = envelope.encode();
        assert!(bytes.len() + MAX_PAYLOAD_BYTES + TAG_BYTES <= MAX_DATAGRAM_BYTES);
        assert_eq!(Envelope::decode(&bytes), Ok((envelope, &[][..])));
        for length in 0..bytes.len() {
            assert_eq!(Envelope::decode(&bytes[..length]), Err(Rejection::Malformed), "{length} bytes");
        }
    }
}
