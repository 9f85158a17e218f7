//! Peers and a scheduler as processes, and the layers that they read.

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use d7y_image::IndexSigner;
use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_types::{ByteRange, LayerRef};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::layer::TestLayer;
use crate::daemon::{PEER, SCHEDULER};
use crate::obstacles::free_address;
use crate::running::{Running, TIMEOUT, get};

/// For a peer that is to read the origin itself when its cluster fails it.
pub const QUICK_FALLBACK: &str = "fetch.originFallbackAfter=2s";
/// For a test of one copy, which has to hold with the default.
pub const DEFAULT_FALLBACK: &str = "fetch.originFallbackAfter=10s";
/// For a peer whose own retries are not to hide a fault of the registry.
pub const ONE_ATTEMPT: &str = "origin.retry.attempts=1";

pub const FROM_ORIGIN: &str = "d7y_peer_received_bytes_total{source=\"origin\"}";

const SEED_KEY: &str = "1111111111111111111111111111111111111111111111111111111111111111";
/// Each file is one chunk, and takes this much of the device.
const FILE_BYTES: usize = 52 << 10;

/// The way in which a peer finds the others.
#[derive(Clone, Copy)]
pub enum Knows<'a> {
    Seeds(&'a [SocketAddr]),
    Scheduler(&'a Scheduler),
}

pub const NOBODY: Knows<'_> = Knows::Seeds(&[]);

pub struct Peer {
    running: Running,
    /// As the node's snapshotter.
    pub client: LocalClient,
    pub address: SocketAddr,
    metrics: String,
    settings: Vec<String>,
    place: TempDir,
}

impl Peer {
    pub async fn seed(name: &str, knows: Knows<'_>, settings: &[&str]) -> Self {
        let key = format!("indexTrust.signingKey=\"{SEED_KEY}\"");
        Self::node(name, knows, &[&["role=seed", &key], settings].concat()).await
    }

    /// A registry, a layer of it, and a seed that has read that layer.
    pub async fn seed_with(files: usize, settings: &[&str]) -> (FakeRegistry, Layer, Self) {
        let registry = FakeRegistry::start().await;
        let layer = Layer::push(&registry, files);
        let seed = Self::seed("seed", NOBODY, settings).await;
        seed.open(&layer).await;
        (registry, layer, seed)
    }

    /// It fetches only what is read.
    pub async fn node(name: &str, knows: Knows<'_>, settings: &[&str]) -> Self {
        let trusted = hex::encode(IndexSigner::from_hex(SEED_KEY).unwrap().public_key());
        let mut all = vec![format!("peerId={name}"), format!("indexTrust.publicKeys=[\"{trusted}\"]")];
        match knows {
            Knows::Seeds(seeds) => all.extend(["standalone=true".to_owned(), seeds_setting(seeds)]),
            Knows::Scheduler(scheduler) => all.push(format!("scheduler.address={}", scheduler.address)),
        }
        let usual = [
            "fetch.background=false",
            "fetch.originFallbackAfter=600s",
            "store.scrub.rate=0",
            r#"origin.registries=[{host: "127.0.0.1"}]"#,
        ];
        all.extend(usual.iter().chain(settings).map(ToString::to_string));
        let peer = Self::start(tempfile::tempdir().unwrap(), all);
        if matches!(knows, Knows::Scheduler(_)) {
            peer.wait_for("d7y_peer_scheduler_connected", 1).await;
        }
        peer
    }

    fn start(place: TempDir, settings: Vec<String>) -> Self {
        let metrics = free_address();
        let listen = PEER.metrics_at(&metrics);
        let all: Vec<_> = settings.iter().chain([&listen]).map(String::as_str).collect();
        let running = Running::start(PEER.command(place.path(), &all));
        let (client, address) = (connect(&place), running.address("transfer="));
        Self { running, client, address, metrics, settings, place }
    }

    /// SIGKILL, and a new process with the same store.
    pub fn restart(self) -> Self {
        drop(self.running);
        Self::start(self.place, self.settings)
    }

    pub fn signal(&self, signal: Signal) {
        self.running.signal(signal);
    }

    /// A connection beside [`Self::client`].
    pub fn another_client(&self) -> LocalClient {
        connect(&self.place)
    }

    pub async fn open<'a>(&self, layer: &'a Layer) -> Device<'a> {
        let opened = self.client.open_layer(&layer.reference, TIMEOUT).await.expect("the layer is opened");
        Device { layer, path: opened.device_path.into() }
    }

    /// Reads these files as a container does, and compares them.
    pub async fn read(&self, device: &Device<'_>, files: Range<usize>) {
        let wanted = &device.layer.content.device[files.start * FILE_BYTES..files.end * FILE_BYTES];
        let range = ByteRange::new((files.start * FILE_BYTES) as u64, wanted.len() as u64);
        let ensured = self.client.ensure_range(device.layer.reference.task(), range, TIMEOUT).await;
        ensured.unwrap_or_else(|error| panic!("files {files:?} are not read: {error}"));
        let mut found = vec![0; wanted.len()];
        File::open(&device.path).unwrap().read_exact_at(&mut found, range.offset).unwrap();
        assert!(found == wanted, "files {files:?} have other bytes");
    }

    pub async fn pull(&self, layer: &Layer) {
        self.read(&self.open(layer).await, 0..layer.files).await;
    }

    /// One of the files that the store keeps of a layer.
    pub fn stored(&self, layer: &Layer, name: &str) -> PathBuf {
        self.place.path().join("store/layers").join(layer.reference.task().to_hex()).join(name)
    }

    pub fn rot_first_frame(&self, layer: &Layer) {
        let device = OpenOptions::new().write(true).open(self.stored(layer, "device")).unwrap();
        device.write_all_at(&[0xa5; 32], 200).unwrap();
    }

    /// The sum of a metric's samples, 0 when there is none.
    pub fn metric(&self, name: &str) -> u64 {
        let text = get(&self.metrics, "/metrics");
        let samples = text.lines().filter(|line| line.starts_with(name));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    pub async fn wait_for(&self, metric: &str, at_least: u64) {
        until(metric, || self.metric(metric) >= at_least).await;
    }
}

pub struct Scheduler {
    pub running: Running,
    address: SocketAddr,
}

impl Scheduler {
    pub fn start() -> Self {
        // It keeps nothing on disk.
        let running = Running::start(SCHEDULER.command("/nonexistent".as_ref(), &["settle=0s"]));
        Self { address: running.address("server="), running }
    }
}

/// A layer that a registry has.
pub struct Layer {
    pub reference: LayerRef,
    pub files: usize,
    content: TestLayer,
}

impl Layer {
    /// Layers with as many files are the same, and others have no chunk in common.
    pub fn push(registry: &FakeRegistry, files: usize) -> Self {
        let content = TestLayer::random(files.try_into().unwrap(), FILE_BYTES);
        Self { reference: content.push(registry), files, content }
    }
}

/// A layer that a peer has opened; it outlasts that peer's restarts, as a mount does.
pub struct Device<'a> {
    layer: &'a Layer,
    path: PathBuf,
}

/// Requests for blobs so far, whatever their answers were.
pub fn requests(registry: &FakeRegistry) -> usize {
    registry.seen().iter().filter(|seen| seen.target.contains("/blobs/")).count()
}

pub fn seeds_setting(seeds: &[SocketAddr]) -> String {
    format!("seeds={:?}", seeds.iter().map(ToString::to_string).collect::<Vec<_>>())
}

/// Lets the test's other futures run meanwhile.
pub async fn until(what: &str, is_there: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_there() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn connect(place: &TempDir) -> LocalClient {
    LocalClient::new(place.path().join("socket/peer.sock"))
}
