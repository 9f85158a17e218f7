use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::config::ConfigError;
use d7y_chassis::listen;
use d7y_chassis::metrics::{self, Health};
use d7y_chassis::obstacle::{self, Obstacle};
use d7y_chassis::spans::{SpanCounts, Spans};
use d7y_chassis::tasks::{OnEnd, Starting, Tasks};
use d7y_chassis::{Preflight, Reloads};
use d7y_fuse::inherited;
use d7y_identity::Identity;
use d7y_manager_client::Discovered;
use d7y_origin::{Origin, OriginConfig};
use d7y_peer_engine::cache::CHECK_STORE_EVERY;
use d7y_store::{Store, StoreError, StoreOptions};
use d7y_transfer::ServerLimits;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;

use crate::cluster::control::Control;
use crate::cluster::gossip::Gossip;
use crate::cluster::gossip::metrics::GossipMetrics;
use crate::config::{Config, DAEMON, FileTrust, IndexTrustConfig, PrivateContent, Role, origin_faults};
use crate::endpoints::fd_store::FdStore;
use crate::endpoints::listeners::Listeners;
use crate::endpoints::local::LocalService;
use crate::endpoints::proxy::Proxy;
use crate::endpoints::status;
use crate::endpoints::users::{self, UserService};
use crate::jobs::preheat::Preheater;
use crate::maintenance::scrub::Scrubber;
use crate::maintenance::{erofs_cache, load, memory, reboot, written};
use crate::reloadable::Reloadable;
use crate::services::Services;
use d7y_peer_engine::access::logins::Logins;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::cluster::seeds::SeedBook;
use d7y_peer_engine::failure::chain;
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::trust::{Trust, TrustConfig, TrustSetupError, key_in};
use d7y_peer_engine::{Engine, EngineConfig, EngineParts};

/// The configuration key of the store's place.
const STORE: &str = "store.directory";
/// The time for which the disk must accept every chunk before the alarm ends: reads come in bursts, and each burst is not an alarm of its
/// own.
const STORE_CALM: Duration = Duration::from_secs(10);

/// A started peer, with the addresses at which it can be reached.
#[derive(Debug, Clone)]
pub struct Running {
    pub transfer: SocketAddr,
    pub observability: Vec<SocketAddr>,
    pub mirror: Option<SocketAddr>,
    pub proxy: Option<SocketAddr>,
    pub hub: Option<SocketAddr>,
    pub s3: Option<SocketAddr>,
    /// The address at which other members reach this peer by gossip.
    pub gossip: Option<SocketAddr>,
    /// The key that this peer signs its indexes with, in hex: what others put under indexTrust.publicKeys.
    pub public_key: String,
    pub store: Arc<Store>,
    reloadable: Reloadable,
    discovered: Option<watch::Receiver<Discovered>>,
    known: watch::Receiver<Discovered>,
    seeds: Arc<SeedBook>,
}

impl Running {
    /// True when every seed has told its id. Until then this peer may ask a different seed first than its neighbours do.
    pub fn knows_seeds(&self) -> bool {
        self.seeds.are_known()
    }

    /// The schedulers that the manager or gossip has named, as host:port.
    pub fn schedulers(&self) -> Vec<String> {
        self.known.borrow().schedulers.clone()
    }

    /// Takes over the reloadable keys whenever the configuration is read again.
    pub fn follow(&self, tasks: &Tasks, mut reloads: Reloads<Config>) {
        if let Some(discovered) = self.discovered.clone() {
            let settings = d7y_manager_client::settings(discovered, reloads.manager());
            tasks.supervise("managed settings", settings);
        }
        let reloadable = self.reloadable.clone();
        tasks.supervise("reloads", async move {
            while reloads.changed().await.is_ok() {
                let config = reloads.borrow_and_update().clone();
                reloadable.take_over(&config).await;
            }
            // The sender lives as long as the process.
            std::future::pending().await
        });
    }
}

/// Binds every socket, then spawns the peer's tasks.
pub fn start(config: Config, tasks: Tasks) -> Starting<'static, Running> {
    Box::pin(bind_and_spawn(config, tasks))
}

async fn bind_and_spawn(config: Config, tasks: Tasks) -> anyhow::Result<Running> {
    d7y_chassis::raise_descriptor_limit();
    let Sockets { transfer, local, users, observability, endpoints, gossip } = bind(&config).await?;
    let addresses = observability.iter().map(|listener| listener.local_addr()).collect::<Result<_, _>>()?;
    let identity = identity(&config)?;
    let (mut registry, peer_metrics, spans) = observed(&config, &identity, &tasks)?;
    let store = open_store(&config).await?;
    peer_metrics.kept(&store.usage());
    let address = transfer.local_addr()?;
    let trust = Arc::new(trust(&config, &identity).map_err(trust_obstacle)?);
    tasks.supervise("cluster secret", identity.clone().watch());
    let (cluster, control) =
        (Arc::new(Cluster::new(peer_metrics.clone())), Control::new(&config, &identity, address));
    let public_key = trust.public_key_hex();
    tracing::info!(peer = %identity.name(), transfer = %address, public_key, "peer starts");
    let origin = Arc::new(open_origin(&config)?);
    let logins = Arc::new(Logins::open(store.directory(), &trust.encryption_key, origin.clone()));
    let parts = EngineParts {
        config: engine_config(&config),
        identity,
        trust,
        origin,
        cluster,
        seeds: control.seeds.clone(),
        metrics: peer_metrics.clone(),
        rates: Arc::default(),
        tasks: tasks.clone(),
    };
    let (engine, fetch_loop) = Engine::new(&store, &parts, spans.clone())?;
    let services = Services::new(engine, parts, &config);
    let reloadable = Reloadable::new(&services, &store, &config);
    let running = Running {
        transfer: address,
        observability: addresses,
        mirror: endpoints.bound(config.mirror.listen),
        proxy: endpoints.bound(config.proxy.listen),
        hub: endpoints.bound(config.hub.listen),
        s3: endpoints.bound(config.s3.listen),
        gossip: gossip.as_ref().map(Gossip::address),
        public_key,
        store: store.clone(),
        reloadable,
        discovered: config.manager.is_set().then(|| control.known()),
        known: control.known(),
        seeds: control.seeds.clone(),
    };
    let servers = endpoints.open(&services)?;
    let views = status::views(services.clone(), gossip.as_ref().map(Gossip::view));
    // After the last step that can refuse the start, and before the first task that stores anything.
    store.raise_format().map_err(store_obstacle)?;

    tasks.supervise("fetch loop", fetch_loop);
    tasks.supervise("snapshotter", crate::cluster::report::watch_snapshotter(services.clone()));
    let gossip = gossip.map(|gossip| (gossip, GossipMetrics::register(&mut registry)));
    let orders = control.begin(&services, gossip).await;
    tasks.supervise("preheater", Preheater::new(services.clone(), store.clone()).run(orders));
    start_maintenance(&services, &store, &running.reloadable);
    tasks.supervise("store watch", watch(services.clone(), store));
    serve_peers(transfer, &services);
    servers.into_iter().for_each(|serving| tasks.supervise("HTTP endpoint", serving));
    let fd_store = Arc::new(FdStore::new(inherited::take(), peer_metrics));
    tasks.supervise("statfs", fd_store.clone().answer_statfs());
    if let Some(users) = users {
        serve_socket(&tasks, users, UserService(services.clone()));
    }
    serve_socket(&tasks, local, LocalService { services: services.clone(), logins, fd_store, spans });
    // Last: who asks whether the peer is healthy wants to use it.
    metrics::serve_views(&tasks, observability, Arc::new(registry), services.health.clone(), views);
    Ok(running)
}

fn start_maintenance(services: &Arc<Services>, store: &Arc<Store>, reloadable: &Reloadable) {
    let (engine, tasks) = (&services.engine, &services.tasks);
    let (scrub, shedding) = (reloadable.scrub.subscribe(), reloadable.shedding.subscribe());
    tasks.supervise("inventory", engine.cache.clone().keep_inventory(engine.documents.clone()));
    tasks.supervise("completion", engine.completer.clone().run());
    tasks.supervise("proofs", engine.access.clone().keep_proofs());
    tasks.supervise("dedup", crate::maintenance::dedup::run(services.clone(), store.clone()));
    tasks.supervise("verify images", reboot::verify_images(services.clone(), store.clone()));
    tasks.supervise("scrub", Scrubber::new(services.clone(), store.clone(), scrub).run());
    tasks.supervise("write buffer", memory::follow_memory(services.clone(), store.clone()));
    tasks.supervise("load", load::watch(services.clone(), shedding));
    tasks.supervise("written", written::watch(services.clone(), store.clone()));
    tasks.supervise("erofs cache", erofs_cache::keep(services.clone(), store.clone()));
}

/// The steps of [`start`] that can fail, without writing: the peer's part of `--check-config`.
pub fn preflight(config: &Config, checks: &mut Preflight<'_>) {
    checks.socket(&config.local.socket, "local.socket");
    if checks.require(users::group(config)).flatten().is_some() {
        checks.socket(&config.local.user_socket, "local.userSocket");
    }
    checks.address(config.transfer.listen, "transfer.listen");
    if config.gossip.is_enabled() {
        checks.address(config.gossip.listen, "gossip.listen");
    }
    checks.require(config.check_layer_trust());
    for address in &config.observability.listen {
        checks.address(*address, "observability.listen");
    }
    for (key, address) in Listeners::addresses(config) {
        checks.address(address, key);
    }
    checks.require(identity(config));
    if checks.directory(&config.store.directory, STORE) {
        checks.require(d7y_store::stored_format(&config.store.directory).map_err(store_obstacle));
    }
    if config.index_trust.signing_key.is_empty() {
        checks.require(key_in(&config.index_trust.signing_key_file).map_err(trust_obstacle));
    }
    checks.require(open_origin(config));
    checks.require(Proxy::check(config));
}

/// Opens the origins. A problem that the check missed, such as a file that has gone since, is a configuration fault too.
fn open_origin(config: &Config) -> Result<Origin, ConfigError> {
    let origins = OriginConfig { uses_kubelet_providers: true, ..config.origins() };
    let origin = Origin::new(origins).map_err(|error| ConfigError::Faults(origin_faults(&error.0)))?;
    // What a seed reads, others have named; so have the clients of a mirror that other machines reach.
    let has_open_mirror = config.mirror.listen.is_some_and(|address| !address.ip().is_loopback());
    let reads_for_others = has_open_mirror || (config.role == Role::Seed && is_reachable(config));
    Ok(if reads_for_others { origin.for_strangers() } else { origin })
}

fn is_reachable(config: &Config) -> bool {
    !config.transfer.listen.ip().is_loopback()
}

/// The peer's observability: the metrics registry, its own metrics, and the exporter of spans.
fn observed(
    config: &Config,
    identity: &Identity,
    tasks: &Tasks,
) -> anyhow::Result<(metrics::Registry, Arc<Metrics>, Spans)> {
    let mut registry = metrics::registry(DAEMON.name, DAEMON.version);
    let peer_metrics = Arc::new(Metrics::register(&mut registry));
    peer_metrics.standalone.set(config.standalone.into());
    let counts = SpanCounts::register(&mut registry);
    identity.register(&mut registry);
    let spans = Spans::start(&config.tracing, &DAEMON, identity.name(), counts, tasks)?;
    Ok((registry, peer_metrics, spans))
}

struct Sockets {
    transfer: TcpListener,
    local: UnixListener,
    users: Option<UnixListener>,
    observability: Vec<TcpListener>,
    endpoints: Listeners,
    gossip: Option<Gossip>,
}

async fn bind(config: &Config) -> anyhow::Result<Sockets> {
    // First the socket that only another peer of this node answers on: "runs already" says more than "port taken".
    let local = listen::bind_unix(&config.local.socket, "local.socket")?;
    let users = users::listen(config)?;
    let transfer = listen::covering(config.transfer.listen, config.transfer.advertise.parse().ok());
    let transfer = listen::bind(transfer, "transfer.listen").await?;
    let mut observability = Vec::new();
    for address in &config.observability.listen {
        observability.push(listen::bind(*address, "observability.listen").await?);
    }
    let endpoints = Listeners::bind(config).await?;
    let gossip = Gossip::bind(config).await?;
    Ok(Sockets { transfer, local, users, observability, endpoints, gossip })
}

fn serve_peers(listener: TcpListener, services: &Services) {
    let (config, engine, tasks) = (&services.config, &services.engine, &services.tasks);
    let (stop, kernel_tls) = (tasks.shutdown().server_stop(), config.transfer.kernel_tls);
    let (upload, memory) = (services.rates.upload.clone(), services.origin.memory().clone());
    let limits = ServerLimits { upload, memory, kernel_tls, ..ServerLimits::default() };
    let (identity, uploads) = (services.identity.clone(), engine.uploads.clone());
    let serving = d7y_transfer::serve(listener, identity, uploads, limits, stop);
    tasks.run("transfer server", OnEnd::Fatal, serving);
}

fn serve_socket(tasks: &Tasks, listener: UnixListener, service: impl d7y_peer_client::Handler) {
    let serving = d7y_peer_client::serve(listener, Arc::new(service), tasks.shutdown().server_stop());
    tasks.run("local server", OnEnd::Fatal, serving);
}

/// The identity that this peer presents to others.
fn identity(config: &Config) -> anyhow::Result<Identity> {
    let identity = config.identity(&config.name()?).map_err(Obstacle::configured)?;
    if !config.peer_id.is_empty() && **identity.name() != config.peer_id {
        tracing::warn!(
            name = &**identity.name(),
            "ignoring peerId because this host's certificate has a different name"
        );
    }
    Ok(identity)
}

fn trust(config: &Config, identity: &Identity) -> Result<Trust, TrustSetupError> {
    let IndexTrustConfig { signing_key, signing_key_file, public_keys, files, published_at } =
        &config.index_trust;
    let files_of_anybody = *files == FileTrust::Cluster;
    let trust = TrustConfig {
        signing_key: signing_key.expose(),
        signing_key_file,
        public_keys,
        files_of_anybody,
        published: published_at,
    };
    Trust::set_up(&trust, identity.clone(), &config.store.directory)
}

fn trust_obstacle(error: TrustSetupError) -> anyhow::Error {
    match error {
        TrustSetupError::Key(_) | TrustSetupError::KeyFile(_) => Obstacle::configured(error).into(),
        TrustSetupError::File(..) => error.into(),
    }
}

/// Five points above the kubelet's default threshold for evicting pods.
const KEEP_FREE_PERCENT: u8 = 20;

async fn open_store(config: &Config) -> anyhow::Result<Arc<Store>> {
    let (wanted, devices) = (config.store.clone(), config.role == Role::Node);
    let opened = tokio::task::spawn_blocking(move || {
        obstacle::writable_directory(&wanted.directory, STORE)?;
        let (limit_bytes, spares_images) = (wanted.limit_bytes(), devices && wanted.spares_images());
        let options = StoreOptions { directory: wanted.directory, limit_bytes, devices };
        let store = Store::open(options).map_err(store_obstacle)?;
        store.budget().spare_images(spares_images);
        let usual_percent = if devices { KEEP_FREE_PERCENT } else { 0 };
        store.budget().keep_free(wanted.keep_free_percent.unwrap_or(usual_percent));
        anyhow::Ok(store)
    });
    Ok(Arc::new(opened.await??))
}

fn store_obstacle(error: StoreError) -> anyhow::Error {
    match error {
        StoreError::Locked(path) => Obstacle::Twice { path, key: STORE }.into(),
        StoreError::Io { path, source } => Obstacle::Directory { path, key: STORE, source }.into(),
        StoreError::Version { path, found, expected } => Obstacle::Version { path, found, expected }.into(),
        other => other.into(),
    }
}

fn engine_config(config: &Config) -> EngineConfig {
    let seed = config.role == Role::Seed;
    EngineConfig {
        seed,
        reachable: is_reachable(config),
        // A seed is there to have everything.
        background: config.fetch.background || seed,
        origin_fallback_after: config.fetch.origin_fallback_after.get(),
        zstd_level: config.fetch.zstd_level,
        layer_connections: config.fetch.layer_connections.map(usize::from),
        asks_for_tickets: config.access.private_content == PrivateContent::Proven,
        proof_lifetime: config.access.proof_lifetime.get(),
    }
}

/// Raises one clear alarm while chunks cannot be kept, and takes it back; keeps the metrics of store and origins true.
async fn watch(services: Arc<Services>, store: Arc<Store>) {
    let (origin, metrics, health) = (&services.origin, &services.metrics, &services.health);
    let mut refused_before = 0;
    let mut alarm: Option<Instant> = None;
    let mut lost = false;
    loop {
        tokio::time::sleep(CHECK_STORE_EVERY).await;
        // Not while buffers are in use, so that a running transfer takes no new page faults.
        if d7y_chassis::buffers::release_unused() {
            d7y_chassis::heap::trim();
        }
        metrics.kept(&store.usage());
        metrics.asked_of_origins(&origin.stats(), origin.budgets().waited());
        lost = look_at_directories(&store, health, lost).await;
        let refused = metrics.store_full.get();
        // A disk that takes nothing is another matter than one without room.
        let full = !store.budget().only_preheats_lacked_room() && refused > refused_before && !lost;
        if full && alarm.is_none() {
            let remedy = store.budget().last_shortage().remedy();
            tracing::error!("the store is full, so reads continue uncached; {remedy}");
            health.fail("store", format!("full, so reads continue uncached; {remedy}"));
        }
        if full {
            alarm = Some(Instant::now());
        } else if alarm.is_some_and(|last| last.elapsed() >= STORE_CALM) {
            alarm = None;
            tracing::info!("the peer's cache has free space again");
            health.recover("store");
        }
        refused_before = refused;
    }
}

/// Raises an alarm when nothing can be kept at all, and takes it back. `lost` is whether it was raised before.
async fn look_at_directories(store: &Arc<Store>, health: &Health, lost: bool) -> bool {
    let looked = store.clone();
    let found = tokio::task::spawn_blocking(move || {
        looked.budget().relieve_disk();
        looked.check_directories()
    });
    // The task fails only while the process ends.
    let Ok(found) = found.await else { return lost };
    let cause = found.err().map(|error| chain(&error));
    match (&cause, lost) {
        (Some(cause), false) => {
            tracing::error!("the store cannot be written, so no new data is cached: {cause}")
        }
        (None, true) => tracing::info!("the peer's cache can be written again"),
        _ => {}
    }
    cause.as_ref().map_or_else(|| health.recover(STORE), |cause| health.fail(STORE, cause));
    cause.is_some()
}
