//! A member of the cluster without a login, who speaks the piece protocol himself.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use d7y_identity::{Component, Identity};
use d7y_image::LayerIndex;
use d7y_transfer::{
    AccessKey, Address, Asker, Channel, Feed, Holding, Open, OpenStream, Opened, Opening, Provider, Region,
    Served, ServerLimits, Stop, Ticket,
};
use d7y_types::{FailureCode, PackId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::SOON;
use crate::rig::{Peer, member};

/// With the cluster's secret he has any name.
pub struct Bob(Identity);

impl Bob {
    pub fn called(name: &str) -> Self {
        Self(member(name))
    }

    /// True when an Open brings him a piece, a seal or the index.
    pub async fn gets_by_open(&self, at: &Peer, open: &Open, key: Option<AccessKey>) -> bool {
        let stream = OpenStream::connect_with(at.running.transfer, &self.0, open, key, SOON);
        let mut stream = stream.await.unwrap();
        loop {
            match stream.next(SOON).await.unwrap() {
                Opened::Staged { .. } | Opened::Signature { .. } | Opened::Index(_) => return true,
                Opened::TicketWanted | Opened::Failed { .. } | Opened::Elsewhere(_) => return false,
                Opened::Working if open.purpose == d7y_transfer::Purpose::BackToSource => return false,
                _ => {}
            }
        }
    }

    /// True when a Bind and two Gets bring him a bit, a have or a frame.
    pub async fn gets_by_bind(&self, at: &Peer, pack: PackId, ticket: Option<Ticket>) -> bool {
        const MISSING: u8 = 21;
        let mut wire = at.running.transfer.dial(&self.0, Component::Peer).await.unwrap();
        let bind: Vec<u8> =
            [pack.layer.0, pack.table.0].into_iter().chain(ticket.map(|it| it.0)).flatten().collect();
        let get = frame(4, 0, &[0; 4]);
        let asked = [frame(1, 3, self.0.name().as_bytes()), frame(3, 0, &bind), get.clone(), get].concat();
        wire.write_all(&asked).await.unwrap();
        wire.flush().await.unwrap();
        let mut missing = 0;
        while missing < 2 {
            let mut header = [0; 16];
            tokio::time::timeout(SOON, wire.read_exact(&mut header)).await.unwrap().unwrap();
            let mut payload = vec![0; u32::from_le_bytes(*header.last_chunk().unwrap()) as usize];
            wire.read_exact(&mut payload).await.unwrap();
            if header[0] != 1 && !payload.is_empty() {
                return true;
            }
            missing += u32::from(header[0] == MISSING);
        }
        false
    }

    /// Asks all who dial him for tickets, until the guard is dropped.
    pub async fn listens(&self) -> (SocketAddr, watch::Receiver<Heard>, impl Drop + use<>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, end) = (listener.local_addr().unwrap(), CancellationToken::new());
        let (tell, heard) = watch::channel(Heard::default());
        let stop = Stop { closing: end.clone(), stopping: end.clone(), under_way: Arc::new(()) };
        let ear = Arc::new(Ear { name: self.0.name().to_string(), heard: tell });
        tokio::spawn(d7y_transfer::serve(listener, self.0.clone(), ear, ServerLimits::default(), stop));
        (address, heard, end.drop_guard())
    }
}

#[derive(Default, Clone, Copy)]
pub struct Heard {
    pub open: Option<Ticket>,
    pub bind: Option<(PackId, Ticket)>,
}

struct Ear {
    name: String,
    heard: watch::Sender<Heard>,
}

impl Provider for Ear {
    fn open(&self, open: Open, _asker: Asker) -> Feed {
        self.heard.send_modify(|heard| heard.open = heard.open.or(open.ticket));
        let answer = match open.ticket {
            None => Opening::TicketWanted,
            // The asker then reads the registry itself.
            Some(_) => Opening::Failed { code: FailureCode::Untrusted, message: "thank you".into() },
        };
        let (send, feed) = Feed::channel();
        tokio::spawn(async move { send.send(answer).await.is_ok() });
        feed
    }

    fn asks_for_tickets(&self) -> bool {
        true
    }

    fn admits(&self, pack: PackId, ticket: Option<Ticket>, _channel: Channel) -> bool {
        self.heard.send_modify(|heard| heard.bind = ticket.map(|ticket| (pack, ticket)));
        false
    }

    fn frame(&self, _pack: PackId, _number: u32) -> Option<Region> {
        None
    }

    fn holding(&self, _pack: PackId) -> Option<Holding> {
        None
    }

    fn uploaded(&self, _bytes: u64) {}

    fn served(&self, _served: &Served) {}

    fn peer_id(&self) -> String {
        self.name.clone()
    }
}

/// As every Bind names it.
pub fn pack_of(signed: &[u8]) -> PackId {
    d7y_rig::hostile::pack_of(&LayerIndex::decode(signed).unwrap())
}

/// The key of a layer's blob of which these are the parts.
pub fn key_of(parts: &[&[u8]]) -> AccessKey {
    let hashes: Vec<u8> = parts.iter().flat_map(|part| *blake3::hash(part).as_bytes()).collect();
    AccessKey(blake3::derive_key("d7y 2026-12-26 key of a blob", &hashes))
}

fn frame(kind: u8, number: u32, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u32;
    [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &number.to_le_bytes(), &length.to_le_bytes(), payload].concat()
}
