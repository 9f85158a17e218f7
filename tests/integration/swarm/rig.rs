use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use d7y_chassis::config::ByteSize;
use d7y_chassis::{HumanDuration, Secret};
use d7y_identity::{ClusterConfig, Component, Identity};
use d7y_image::{BuildOptions, Chunk, ChunkSink, IndexSigner, build_layer};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::status::StatusView;
use d7y_peer::{Config, Role, Running};
use d7y_peer_client::LocalClient;
use d7y_transfer::{Open, OpenStream};
use d7y_types::{ByteRange, LayerRef};
use futures_util::future::join_all;

use crate::SOON;
use crate::daemon::Daemon;
use crate::endpoints::scripted::{self, Message};
use crate::layer::TestLayer;

/// What seeds sign with, and what nodes trust beside the keys that they make themselves: the README's configuration.
pub const SEED_KEY: &str = "1111111111111111111111111111111111111111111111111111111111111111";

pub const FROM_ORIGIN: &str = "d7y_peer_received_bytes_total{source=\"origin\"}";

/// A free port of loopback.
pub fn any() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// What makes all daemons of these tests one cluster.
pub fn in_cluster() -> ClusterConfig {
    let secret_file = concat!(env!("CARGO_MANIFEST_DIR"), "/integration/swarm/cluster.secret").into();
    ClusterConfig { secret_file, ..ClusterConfig::default() }
}

/// A peer of that cluster, for a test that speaks a protocol itself.
pub fn member(name: &str) -> Identity {
    Identity::open(&in_cluster(), name, &[Component::Peer], any().ip()).unwrap()
}

/// The public half of [`SEED_KEY`], as `indexTrust.publicKeys` lists it.
pub fn seed_keys() -> Vec<String> {
    vec![hex::encode(IndexSigner::from_hex(SEED_KEY).unwrap().public_key())]
}

/// The configuration of a seed, with this change.
pub fn seed_with(change: impl Fn(&mut Config)) -> impl Fn(&mut Config) {
    move |config| {
        change(config);
        config.role = Role::Seed;
    }
}

/// A peer that waits this long for the others before it reads the origin itself.
pub fn fallback_after(timeout: Duration) -> impl Fn(&mut Config) + Copy {
    move |config| config.fetch.origin_fallback_after = timeout.into()
}

/// Restores the fallback time of an installed peer, where a rig has changed it.
pub fn default_fallback(config: &mut Config) {
    config.fetch.origin_fallback_after = Config::default().fetch.origin_fallback_after;
}

/// Peers of one test, in one temporary directory.
pub struct Cluster {
    pub directory: tempfile::TempDir,
    origin_fallback_after: HumanDuration,
}

pub struct Peer {
    pub client: LocalClient,
    pub running: Running,
    daemon: Daemon,
    pub store: PathBuf,
}

impl Cluster {
    /// Its peers wait for each other as long as installed ones do, so a busy machine sends none of them to the origin.
    pub fn new() -> Self {
        let origin_fallback_after = Config::default().fetch.origin_fallback_after;
        Self { directory: tempfile::tempdir().unwrap(), origin_fallback_after }
    }

    /// For tests in which a peer has to give up on the others and read the origin.
    pub fn with_quick_fallback() -> Self {
        Self { origin_fallback_after: HumanDuration::from_millis(1500), ..Self::new() }
    }

    /// With a registry that has [`TestLayer::random`].
    pub async fn with_layer(self, files: u32, bytes: usize) -> (Self, FakeRegistry, TestLayer, LayerRef) {
        let (registry, layer) = (FakeRegistry::start().await, TestLayer::random(files, bytes));
        let reference = layer.push(&registry);
        (self, registry, layer, reference)
    }

    /// With an origin that has a file of this length.
    pub async fn with_file(self, bytes: usize) -> (Self, FakeRegistry, Vec<u8>, LayerRef) {
        let (origin, content) = (FakeRegistry::start().await, crate::files::content(bytes));
        let file = origin.add_blob("files", content.clone());
        (self, origin, content, file)
    }

    /// A seed that has read the layer before any node follows: a node that opens it later gets the index and no chunk.
    pub async fn seed_of(&self, layer: &LayerRef) -> Peer {
        let seed = self.start("seed", Role::Seed, &[]).await;
        seed.client.open_layer(layer, SOON).await.unwrap();
        seed
    }

    /// `seed`, and `node` that knows it.
    pub async fn seed_and_node(&self) -> (Peer, Peer) {
        let seed = self.start("seed", Role::Seed, &[]).await;
        let node = self.start("node", Role::Node, &[&seed]).await;
        (seed, node)
    }

    pub async fn start(&self, name: &str, role: Role, seeds: &[&Peer]) -> Peer {
        self.start_with(name, seeds, |config| config.role = role).await
    }

    /// A node that fetches only what is read.
    pub async fn start_lazy(&self, name: &str, seeds: &[&Peer]) -> Peer {
        self.start_with(name, seeds, |config| config.fetch.background = false).await
    }

    pub async fn start_with(&self, name: &str, seeds: &[&Peer], change: impl FnOnce(&mut Config)) -> Peer {
        let mut config = Config { peer_id: name.into(), standalone: true, ..Config::default() };
        config.store.directory = self.directory.path().join(name);
        // Tests must not depend on how full this machine's disk is.
        config.store.keep_free_percent = Some(0);
        config.local.socket = self.directory.path().join(format!("{name}.sock"));
        config.transfer.listen = any();
        config.observability.listen = vec![any()];
        config.cluster = in_cluster();
        config.index_trust.signing_key_file = self.directory.path().join("index.key");
        config.fetch.origin_fallback_after = self.origin_fallback_after;
        // Tests count what is found and fetched.
        config.store.scrub.rate = ByteSize::bytes(0);
        config.seeds = seeds.iter().map(|seed| seed.running.transfer.to_string()).collect();
        change(&mut config);
        // A cluster of a test's own names its keys itself.
        if config.cluster == in_cluster() {
            if config.role == Role::Seed && config.index_trust.signing_key.is_empty() {
                config.index_trust.signing_key = Secret::new(SEED_KEY);
            }
            config.index_trust.public_keys = seed_keys();
        }
        Peer::start(config).await
    }
}

impl Peer {
    /// Waits until the scheduler session is up.
    pub async fn wait_for_scheduler(&self) {
        until("it has a scheduler session", async || {
            self.client.status(SOON).await.unwrap().scheduler_connected
        })
        .await;
    }

    /// Waits until it ranks the seeds as its neighbours do.
    pub async fn wait_for_seeds(&self) {
        until("it knows all seeds", async || self.running.knows_seeds()).await;
    }

    async fn start(mut config: Config) -> Self {
        crate::daemon::reserve(&mut config.transfer.listen);
        let (socket, store) = (config.local.socket.clone(), config.store.directory.clone());
        let (daemon, running) = Daemon::start(config.shutdown.clone(), |tasks| async move {
            d7y_peer::start(config, tasks).await.expect("the peer starts")
        })
        .await;
        Self { client: LocalClient::new(&socket), running, daemon, store }
    }

    pub fn kill(&self) {
        self.begin_stop();
        // Without a drain: connections are cut as by a crash.
        self.daemon.tasks().shutdown().stopping().cancel();
    }

    /// As kill -9: what it was doing stops where it stands. Its address is free when this returns.
    pub async fn crash(mut self) -> SocketAddr {
        self.daemon.kill().await;
        self.running.transfer
    }

    /// Waits until a metric's samples add up to this.
    pub async fn wait_for_metric(&self, name: &str, at_least: f64) {
        wait_for_metric_at(self.running.observability[0], name, at_least).await;
    }

    /// A peer counts bytes and chunks a moment after they can be read, so this waits before it compares.
    #[track_caller]
    pub fn assert_metric(&self, name: &str, expected: f64) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        async move {
            self.wait_for_metric(name, expected).await;
            assert_eq!(self.metric(name).await, expected, "{name} at {caller}");
        }
    }

    /// Sends an Open of the piece protocol as this member.
    pub async fn opening(&self, asker: &str, open: &Open) -> OpenStream {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.running.transfer.port()));
        OpenStream::connect(address, &member(asker), open, SOON).await.unwrap()
    }

    /// As SIGTERM; [`Self::stop`] waits for the end.
    pub fn begin_stop(&self) {
        self.daemon.tasks().shutdown().begin("stopped by the test");
    }

    pub async fn stop(mut self) {
        self.daemon.stop().await;
    }

    /// Opens the layer, makes all of it readable piece by piece, and compares the device.
    pub async fn assert_reads(&self, reference: &LayerRef, layer: &TestLayer) {
        self.assert_reads_within(reference, layer, SOON).await;
    }

    pub async fn assert_reads_within(&self, reference: &LayerRef, layer: &TestLayer, deadline: Duration) {
        let opened = self.client.open_layer(reference, deadline.max(SOON)).await.expect("open");
        let device = fs::File::open(&opened.device_path).unwrap();
        let bytes = device.metadata().unwrap().len();
        assert_eq!(bytes, layer.device.len() as u64);
        for offset in (0..bytes).step_by(256 << 10) {
            let range = ByteRange::new(offset, (bytes - offset).min(256 << 10));
            let uncached = self.client.ensure_range(reference.task(), range, deadline).await.expect("ensure");
            let mut read = uncached.to_vec();
            if read.is_empty() {
                read.resize(range.length as usize, 0);
                device.read_exact_at(&mut read, offset).unwrap();
            }
            assert!(read == layer.device[offset as usize..range.end() as usize], "bytes differ at {offset}");
        }
    }

    pub fn file_of(&self, reference: &LayerRef, name: &str) -> PathBuf {
        self.store.join("layers").join(reference.task().to_hex()).join(name)
    }

    pub fn signed_index(&self, layer: &LayerRef) -> Vec<u8> {
        fs::read(self.file_of(layer, "index")).unwrap()
    }

    /// Stores a layer with compressed chunks and a pack, as 0.5.0 did with small ones.
    pub fn store_compressed(&self, reference: &LayerRef, layer: &TestLayer) {
        struct Collected(Vec<(u32, Vec<u8>, Vec<u8>)>);
        impl ChunkSink for Collected {
            fn chunk(&mut self, number: u32, _: &Chunk, frame: &[u8], data: &[u8]) -> std::io::Result<()> {
                self.0.push((number, frame.to_vec(), data.to_vec()));
                Ok(())
            }
        }
        let (store, mut chunks) = (&self.running.store, Collected(Vec::new()));
        let index = build_layer(reference, &*layer.blob, &mut chunks, &BuildOptions::default()).unwrap();
        let signed = IndexSigner::from_hex(SEED_KEY).unwrap().sign_index(&index).unwrap();
        let stored = store.commit(&store.stage(reference).unwrap(), &index, &signed).unwrap();
        for (number, frame, data) in chunks.0.iter().filter(|(_, frame, _)| !frame.is_empty()) {
            store.keep_compressed(&stored, *number, frame, data).unwrap();
        }
        store.mark_public(&stored).unwrap();
    }

    pub fn damage_pack(&self, reference: &LayerRef) {
        self.damage(reference, "pack");
    }

    pub fn damage_device(&self, reference: &LayerRef) {
        self.damage(reference, "device");
    }

    pub fn damage(&self, reference: &LayerRef, name: &str) {
        let file = fs::OpenOptions::new().write(true).open(self.file_of(reference, name)).unwrap();
        file.write_all_at(&[0xa5; 32], 200).unwrap();
    }

    /// What is on disk is of an earlier boot of the machine, as far as the next peer can tell.
    pub fn reboot(&self, reference: &LayerRef) {
        let layer = self.store.join("layers").join(reference.task().to_hex());
        fs::write(layer.join("boot"), "another boot").unwrap();
    }

    pub fn delete_store(&self) {
        fs::remove_dir_all(&self.store).unwrap();
    }

    /// Directories of the store that only its owner may enter.
    pub fn private_directories(&self) -> Vec<String> {
        let private = |entry: &fs::DirEntry| entry.metadata().unwrap().permissions().mode() & 0o777 == 0o700;
        let entries = fs::read_dir(&self.store).unwrap().map(Result::unwrap).filter(private);
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// How many tasks of this name run.
    pub fn running_tasks(&self, name: &str) -> usize {
        format!("{:?}", self.daemon.tasks()).matches(&format!("{name:?}")).count()
    }

    pub async fn wait_for_tasks(&self, name: &str, count: usize) {
        until(&format!("{count} tasks {name:?} run"), async || self.running_tasks(name) == count).await;
    }

    /// The sum of a metric's samples, 0 when there is none.
    pub async fn metric(&self, name: &str) -> f64 {
        metric_at(self.running.observability[0], name).await
    }

    /// What `d7y status` and the doctor read.
    pub async fn status(&self) -> StatusView {
        serde_json::from_slice(&get(self.running.observability[0], "/status").await.body).unwrap()
    }

    pub async fn wait_for_health(&self, healthy: bool) {
        let is_healthy = async || get(self.running.observability[0], "/healthy").await.status() == 200;
        until(&format!("its health is {healthy}"), async || is_healthy().await == healthy).await;
    }
}

/// Waits until the samples that a daemon has of a metric add up to this. Fails when they stop growing, not when they grow slowly.
pub async fn wait_for_metric_at(address: SocketAddr, name: &str, at_least: f64) {
    let (mut most, mut deadline) = (0.0, Instant::now() + SOON);
    loop {
        let now = metric_at(address, name).await;
        if now >= at_least {
            return;
        }
        if now > most {
            (most, deadline) = (now, Instant::now() + SOON);
        }
        assert!(Instant::now() < deadline, "{name} stays at {now}, below {at_least}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn metric_at(address: SocketAddr, name: &str) -> f64 {
    let text = get(address, "/metrics").await.text();
    let samples = text.lines().filter(|line| line.starts_with(name));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// The sum over these peers.
pub async fn total(peers: impl IntoIterator<Item = &Peer>, metric: &str) -> f64 {
    join_all(peers.into_iter().map(|peer| peer.metric(metric))).await.iter().sum()
}

pub async fn get(address: SocketAddr, path: &str) -> Message {
    scripted::ask(address, &format!("GET {path}\nHost: d7y")).await
}

pub async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    until_within(SOON, what, is_so).await;
}

pub async fn until_within(timeout: Duration, what: &str, is_so: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + timeout;
    while !is_so().await {
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// That not all of what these have came from the seed. How much each has already is a matter of time.
pub async fn assert_passed_on(nodes: &[Peer]) {
    let of_seed = total(nodes, "d7y_peer_received_bytes_total{source=\"seed\"}").await;
    let of_nodes = total(nodes, "d7y_peer_received_bytes_total{source=\"node\"}").await;
    assert!(of_nodes > of_seed / 2.0, "{of_nodes} bytes came from nodes, and {of_seed} from the seed");
}

/// For a manager, which reaches loopback, where the registries of these tests are, for nobody unless it is told to.
pub fn loopback_origin() -> d7y_origin::OriginConfig {
    d7y_origin::OriginConfig {
        docker_config: Some("/nonexistent".into()),
        registries: vec![d7y_origin::RegistryConfig::new("127.0.0.1")],
        ..d7y_origin::OriginConfig::default()
    }
}
