use std::fmt;

use bytes::Bytes;
use d7y_identity::Component;
use d7y_types::{Caller, Content, Lane, PackId, Sha256Digest, TableHash, is_zone_name};
use serde::{Deserialize, Serialize};

use crate::codec::{Header, Kind, Purpose, WireError, frame, numbers, numbers_for};
use crate::ticket::Ticket;

/// A task that is opened at another peer. The fields that are skipped travel in the header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Open {
    #[serde(flatten)]
    pub content: Content,
    #[serde(skip)]
    pub purpose: Purpose,
    /// The first piece that the asker does not have; for [`Purpose::BackToSource`] as [`Self::first_wanted`] reads it.
    #[serde(skip)]
    pub from: u32,
    /// Only ever said to a seed that has shown that it is one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grant: Option<Grant>,
    /// The `host:port` at which the asker passes on what it is sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub relay: Option<String>,
    /// The asker's zone, in a cluster that has several.
    #[serde(default, skip_serializing_if = "is_default")]
    pub zone: Option<String>,
    /// The asker is to be sent no pieces ahead of the index.
    #[serde(default, skip_serializing_if = "is_default")]
    pub index_only: bool,
    /// The asker will request the layer's blob too, so a peer that reads the layer from its registry keeps a copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keep_blob: bool,
    /// A preheat fetches the layer's blob too, so a peer that must build the layer reads that blob and not the registry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from_blob: bool,
    /// The manifest of the image for which the asker wants the layer. Each image has its own limit of downloads from a registry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: Option<Sha256Digest>,
    /// The asker can supply the layer's blob to a seed that cannot read the registry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub supplies: bool,
    /// A pod's author has chosen the URL, so the reader of the origin must not reach private networks for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub for_pod: bool,
    /// The asker wants only this many pieces of a file, before their turn. 0 for an ordinary opening.
    #[serde(default, skip_serializing_if = "is_default")]
    pub early: u32,
    /// [`OpenStream::connect_with`](crate::OpenStream::connect_with) makes it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ticket: Option<Ticket>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The asker waits for no piece before others.
const NO_PIECE: u32 = u32::MAX;

/// The right to read a layer's repository for some minutes, from an asker whose login opens it, for a seed that has none.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The value of an Authorization header; empty where the registry lets in whoever asks.
    pub authorization: String,
    pub seconds: u64,
}

/// Longer ones do not fit in a request beside a reference.
const MAX_GRANT_BYTES: usize = 12 << 10;

impl Grant {
    /// None where it is longer than any in use.
    pub fn new(authorization: &str, seconds: u64) -> Option<Self> {
        let fits = authorization.len() <= MAX_GRANT_BYTES;
        fits.then(|| Self { authorization: authorization.to_owned(), seconds })
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

impl Open {
    /// To have it from its first piece on.
    pub fn new(content: impl Into<Content>) -> Self {
        Self {
            content: content.into(),
            purpose: Purpose::Index,
            from: 0,
            grant: None,
            relay: None,
            zone: None,
            index_only: false,
            keep_blob: false,
            from_blob: false,
            image: None,
            supplies: false,
            for_pod: false,
            early: 0,
            ticket: None,
        }
    }

    /// To have it read again by whoever is asked, this piece as soon as can be.
    pub fn back_to_source(content: impl Into<Content>, first: Option<u32>) -> Self {
        Self { purpose: Purpose::BackToSource, from: first.unwrap_or(NO_PIECE), ..Self::new(content) }
    }

    /// The first piece that the readers of a peer wait for, which asks another one to go back to source.
    pub fn first_wanted(&self) -> Option<u32> {
        Some(self.from).filter(|from| *from != NO_PIECE)
    }

    /// The role that the server's certificate must have. Only a seed may see a grant.
    pub(crate) fn server_role(&self) -> Component {
        if self.grant.is_some() { Component::Seed } else { Component::Peer }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let payload = serde_json::to_vec(self).expect("a reference is plain data");
        frame(Header::new(Kind::Open, self.from, self.purpose as u32, payload.len()), &payload)
    }
}

/// A client's frame, parsed.
#[derive(Debug)]
pub(crate) enum Request {
    Open(Box<Open>),
    Bind { stream: u32, pack: PackId, ticket: Option<Ticket> },
    Get { chunks: Vec<u32>, caller: Option<Caller> },
    Cancel { stream: u32, chunks: Vec<u32> },
    Want { stream: u32, lane: Lane, chunks: Vec<u32> },
    Credit { bytes: u32 },
    Supply,
}

impl Request {
    pub fn parse(header: Header, payload: &[u8]) -> Result<Self, WireError> {
        let Header { stream, lane, .. } = header;
        match header.kind {
            Kind::Open => {
                let asked: Open = serde_json::from_slice(payload)
                    .map_err(|_| WireError::Protocol("a request that does not specify a layer or file"))?;
                let purpose = Purpose::from_repr(header.number)
                    .ok_or(WireError::Protocol("an open request with an unknown purpose"))?;
                let zone = asked.zone.filter(|zone| is_zone_name(zone));
                Ok(Self::Open(Box::new(Open { purpose, from: stream, zone, ..asked })))
            }
            Kind::Bind => {
                let (layer, table, ticket) = match payload.as_chunks::<32>() {
                    (&[layer, table], []) => (layer, table, None),
                    (&[layer, table, ticket], []) => (layer, table, Some(Ticket(ticket))),
                    _ => return Err(WireError::Protocol("not a pack's id")),
                };
                let pack = PackId { layer: Sha256Digest(layer), table: TableHash(table) };
                Ok(Self::Bind { stream, pack, ticket })
            }
            Kind::Get => Ok(Self::Get { chunks: numbers(payload)?, caller: None }),
            Kind::GetFor => {
                let (caller, chunks) = numbers_for(payload)?;
                Ok(Self::Get { chunks, caller })
            }
            Kind::Want => Ok(Self::Want { stream, lane, chunks: numbers(payload)? }),
            Kind::Cancel => Ok(Self::Cancel { stream, chunks: numbers(payload)? }),
            Kind::Supply => Ok(Self::Supply),
            Kind::Credit if payload.is_empty() => Ok(Self::Credit { bytes: header.number }),
            Kind::Credit => Err(WireError::Protocol("a flow control frame with a payload")),
            _ => Err(WireError::Protocol("a client sent a server's frame")),
        }
    }
}
