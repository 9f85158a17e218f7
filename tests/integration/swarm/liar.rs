//! A hostile parent, behind the real server of the piece protocol.
#![allow(dead_code, reason = "each test executable uses its part")]

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use d7y_identity::Identity;
use d7y_image::{Chunk, Codec, LayerIndex};
use d7y_transfer::{Asker, Feed, Holding, Open, Opening, Provider, Region, Served, ServerLimits, Stop};
use d7y_types::{ChunkHash, PackId};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const ZEROS: [u8; 4096] = [0; 4096];

#[derive(Debug, Clone)]
pub enum Lie {
    /// It stages chunks that are not what their records say.
    Rotten,
    /// They are, and it is always the first one.
    Repeated,
    /// They are, in their order, and without end.
    Endless,
    /// It gives this sealed index, says that it has all, and answers each request with Missing and then Have.
    Fickle(Vec<u8>),
    /// The same, but it answers only with Missing.
    Denied(Vec<u8>),
}

pub struct Liar {
    pub address: SocketAddr,
    lie: Lie,
    openings: AtomicUsize,
    looks: AtomicUsize,
    zeros: Region,
    haves: d7y_transfer::HaveLog,
}

impl Liar {
    /// It serves as long as the test's runtime runs.
    pub async fn start(lie: Lie, identity: Identity) -> Arc<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let file: File = tempfile::tempfile().unwrap();
        file.set_len(ZEROS.len() as u64).unwrap();
        let liar = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            lie,
            openings: AtomicUsize::new(0),
            looks: AtomicUsize::new(0),
            zeros: Region {
                memory: None,
                file: Arc::new(file),
                offset: 0,
                length: ZEROS.len() as u32,
                is_compressible: false,
            },
            haves: d7y_transfer::HaveLog::new(1),
        });
        let never = CancellationToken::new();
        let stop = Stop { closing: never.clone(), stopping: never, under_way: Arc::new(()) };

        tokio::spawn(d7y_transfer::serve(listener, identity, liar.clone(), ServerLimits::default(), stop));
        liar
    }

    pub fn openings(&self) -> usize {
        self.openings.load(Ordering::Relaxed)
    }

    /// Openings, and searches of its server for a chunk.
    pub fn asked(&self) -> usize {
        self.openings() + self.looks.load(Ordering::Relaxed)
    }

    /// Chunks that it was asked for.
    pub fn denials(&self) -> usize {
        self.looks.load(Ordering::Relaxed).div_ceil(2)
    }
}

impl Provider for Liar {
    fn open(&self, _open: Open, _asker: Asker) -> Feed {
        self.openings.fetch_add(1, Ordering::Relaxed);
        let (feeder, feed) = Feed::channel();
        let (zeros, lie) = (self.zeros.clone(), self.lie.clone());
        let right = ChunkHash(*blake3::hash(&ZEROS).as_bytes());
        tokio::spawn(async move {
            for sent in 0.. {
                let next = match &lie {
                    Lie::Rotten => staged(sent, ChunkHash([7; 32]), &zeros),
                    Lie::Repeated => staged(0, right, &zeros),
                    Lie::Endless => staged(sent, right, &zeros),
                    Lie::Fickle(index) | Lie::Denied(index) => {
                        return drop(feeder.send(Opening::Index(index.clone().into())).await);
                    }
                };
                if feeder.send(next).await.is_err() {
                    return;
                }
            }
        });
        feed
    }

    /// The server looks again after it has said Missing, and says Have when the chunk is there by then.
    fn frame(&self, _pack: PackId, _number: u32) -> Option<Region> {
        let is_second_look = self.looks.fetch_add(1, Ordering::Relaxed) % 2 == 1;
        (is_second_look && matches!(self.lie, Lie::Fickle(_))).then(|| self.zeros.clone())
    }

    fn holding(&self, _pack: PackId) -> Option<Holding> {
        let (Lie::Fickle(index) | Lie::Denied(index)) = &self.lie else { return None };
        let chunks = LayerIndex::decode(index).unwrap().chunks.len();
        let mut bits = vec![0; chunks.div_ceil(8)];
        (0..chunks).for_each(|chunk| bits[chunk / 8] |= 1 << (chunk % 8));
        Some(Holding { bits, haves: self.haves.reader() })
    }

    fn uploaded(&self, _bytes: u64) {}

    fn served(&self, _served: &Served) {}

    fn peer_id(&self) -> String {
        "liar".to_owned()
    }
}

fn staged(number: u32, hash: ChunkHash, frame: &Region) -> Opening {
    let chunk = Chunk {
        device_block: number,
        blocks: 1,
        pack_offset: u64::from(number) * u64::from(frame.length),
        frame_bytes: frame.length,
        codec: Codec::Raw,
        hash,
    };
    Opening::Staged { number, record: chunk.encode(), frame: frame.clone() }
}
