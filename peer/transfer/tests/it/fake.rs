//! A provider that answers from a table, and a server around it.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use d7y_identity::Identity;
use d7y_transfer::{
    Asker, Client, Event, Feed, Feeder, Holding, Open, OpenStream, Provider, Region, Served, ServerLimits,
    Stop, UnderWay, WireError, serve,
};
use d7y_types::{Compression, LayerRef, PackId, Sha256Digest, TableHash};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::wires::{Endpoint, Over};

/// Longer than anything here takes; a wait that reaches it has failed.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// A time-out under test, which only a paused clock reaches.
pub const LIMIT: Duration = Duration::from_secs(8);
pub const LAYER: Sha256Digest = Sha256Digest([7; 32]);
pub const PACK: PackId = PackId { layer: LAYER, table: TableHash([5; 32]) };
/// The same layer as another builder cut it up.
pub const UNKNOWN: PackId = PackId { layer: LAYER, table: TableHash([6; 32]) };
pub const FRAME_BYTES: u32 = 64 << 10;

/// Every chunk of [`PACK`] has a frame of [`FRAME_BYTES`] that begins with its number.
pub struct Fake {
    pub chunks: u32,
    pub openings: Mutex<Option<Feed>>,
    /// The last opening, and its asker.
    pub opened: watch::Sender<Option<(Open, Asker)>>,
    /// Bits of packs that are known.
    pub held: Mutex<HashMap<PackId, Vec<u8>>>,
    pub haves: d7y_transfer::HaveLog,
    /// Comes, and is announced, right after it was asked for.
    pub arrives: Mutex<Option<u32>>,
    pub asked_frames: watch::Sender<usize>,
    pub asked_holdings: watch::Sender<usize>,
    pub uploaded: AtomicU64,
    pub served: Mutex<Vec<Served>>,
    pub is_compressible: AtomicBool,
    file: Arc<File>,
}

impl Fake {
    pub fn new(chunks: u32) -> Arc<Self> {
        let file = tempfile::tempfile().unwrap();
        for number in 0..chunks {
            let at = u64::from(number) * u64::from(FRAME_BYTES);
            file.write_all_at(&number.to_le_bytes(), at).unwrap();
        }
        file.set_len(u64::from(chunks) * u64::from(FRAME_BYTES)).unwrap();
        let bits = vec![0xff; chunks.div_ceil(8) as usize];
        Arc::new(Self {
            chunks,
            openings: Mutex::default(),
            opened: watch::Sender::new(None),
            held: Mutex::new([(PACK, bits)].into()),
            haves: d7y_transfer::HaveLog::new(16),
            arrives: Mutex::default(),
            asked_frames: watch::Sender::new(0),
            asked_holdings: watch::Sender::new(0),
            uploaded: AtomicU64::new(0),
            served: Mutex::default(),
            is_compressible: AtomicBool::new(false),
            file: Arc::new(file),
        })
    }

    pub fn region(&self, number: u32) -> Region {
        let offset = u64::from(number) * u64::from(FRAME_BYTES);
        let is_compressible = self.is_compressible.load(Ordering::Relaxed);
        Region { file: self.file.clone(), offset, length: FRAME_BYTES, is_compressible, memory: None }
    }

    /// The provider's end of the next opening.
    pub fn will_open(&self) -> Feeder {
        let (send, receive) = Feed::channel();
        *self.openings.lock().unwrap() = Some(receive);
        send
    }
}

impl Provider for Fake {
    fn open(&self, open: Open, asker: Asker) -> Feed {
        self.opened.send_replace(Some((open, asker)));
        self.openings.lock().unwrap().take().unwrap_or_else(|| Feed::channel().1)
    }

    fn frame(&self, pack: PackId, number: u32) -> Option<Region> {
        self.asked_frames.send_modify(|n| *n += 1);
        if self.arrives.lock().unwrap().take_if(|arrives| *arrives == number).is_some() {
            self.haves.write(number);
            return None;
        }
        // The last one is claimed to be here, past the end of the file.
        (pack == PACK && number <= self.chunks).then(|| self.region(number))
    }

    fn holding(&self, pack: PackId) -> Option<Holding> {
        self.asked_holdings.send_modify(|n| *n += 1);
        let bits = self.held.lock().unwrap().get(&pack).cloned()?;
        Some(Holding { bits, haves: self.haves.reader() })
    }

    fn uploaded(&self, bytes: u64) {
        self.uploaded.fetch_add(bytes, Ordering::Relaxed);
    }

    fn served(&self, served: &Served) {
        self.served.lock().unwrap().push(served.clone());
    }

    fn peer_id(&self) -> String {
        "seed-1".to_owned()
    }
}

pub struct Server {
    pub address: Endpoint,
    pub closing: CancellationToken,
    pub stop: CancellationToken,
    /// Gone when all that was asked for before the close is on its way.
    pub under_way: Weak<dyn Send + Sync>,
    pub ended: JoinHandle<()>,
}

pub fn me() -> Identity {
    Identity::unencrypted("node-1")
}

pub async fn start(over: Over, fake: &Arc<Fake>, limits: ServerLimits) -> Server {
    let (listener, address) = over.listen().await;
    let (closing, stop) = (CancellationToken::new(), CancellationToken::new());
    let held: UnderWay = Arc::new(());
    let under_way = Arc::downgrade(&held);
    let steps = Stop { closing: closing.clone(), stopping: stop.clone(), under_way: held };
    let ended = tokio::spawn(serve(listener, Identity::unencrypted("seed-1"), fake.clone(), limits, steps));
    Server { address, closing, stop, under_way, ended }
}

/// A server with the default limits, for a pack of so many chunks.
pub async fn serving(over: Over, chunks: u32) -> (Arc<Fake>, Server) {
    let fake = Fake::new(chunks);
    let server = start(over, &fake, ServerLimits::default()).await;
    (fake, server)
}

impl Server {
    pub async fn open(&self) -> OpenStream {
        OpenStream::connect(self.at(), &me(), &reference(), TIMEOUT).await.unwrap()
    }

    /// A client that has bound [`PACK`] and received its bitmap.
    pub async fn bound(&self) -> Fetching {
        let mut fetching = Fetching::connect(self.at()).await;
        assert!(fetching.client.bind_with(PACK, None));
        assert!(matches!(fetching.event().await, Event::Holding { .. }));
        fetching
    }

    pub fn at(&self) -> Endpoint {
        self.address.clone()
    }

    /// As a daemon stops: first it closes, and when nothing is under way any more it ends.
    pub async fn drain(&self) {
        self.closing.cancel();
        until(|| self.under_way.strong_count() == 0).await;
        self.stop.cancel();
    }
}

/// A fetching client whose connection runs.
pub struct Fetching {
    pub client: Client,
    pub events: mpsc::Receiver<Event>,
    pub ended: JoinHandle<Result<(), WireError>>,
}

impl Fetching {
    pub async fn connect(address: Endpoint) -> Self {
        let (client, connection) = Client::connect(address, &me(), TIMEOUT).await.unwrap();
        let (send, events) = mpsc::channel(16);
        let ended = tokio::spawn(async move { connection.run(&send, |event, _| event).await });
        Self { client, events, ended }
    }

    pub async fn event(&mut self) -> Event {
        within(self.events.recv()).await.expect("the connection is up")
    }

    pub async fn end(self) -> WireError {
        within(self.ended).await.unwrap().expect_err("the connection broke")
    }
}

pub async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("it happens in time")
}

pub async fn until(holds: impl Fn() -> bool) {
    within(async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// The layer that clients open.
pub fn reference() -> Open {
    Open::new(LayerRef {
        registry: "registry.example:5000".to_owned(),
        repository: "library/python".to_owned(),
        digest: LAYER,
        diff_id: Sha256Digest([9; 32]),
        size: 1 << 20,
        compression: Compression::Gzip,
        format: d7y_types::Format::Tar,
    })
}
