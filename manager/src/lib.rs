//! The manager daemon: clusters, who is in them, users, and jobs that outlive any process.
//!
//! No pull depends on it: peers keep the last answer that it gave. All that must survive it is in the database
//! (`d7y-manager-db`); what is in memory can be lost at any time. Actors: the gRPC server with one task per member, the
//! REST server, the pulse of the database, one reconciler of jobs with one task per job under way. On shutdown listeners close first, streams of
//! members end without a word about their members, requests under way are answered, drivers of jobs stop between two
//! steps, and the database is closed last.
#![recursion_limit = "256"] // The check that a job's future is `Send` passes through a whole registry request.

mod auth;
mod changes;
mod channels;
mod clock;
mod config;
mod daemon;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod groups;
mod hosts;
mod identity;
mod issuing;
mod kubernetes;
mod ldap;
mod manager;
mod members;
mod metrics;
mod new_nodes;
mod oidc;
mod preflight;
mod preheat;
mod program;
mod pulse;
mod rest;
mod searcher;
mod secrets;
pub mod settings;
mod survey;
mod zones;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::listen::{self, BindError};
use d7y_chassis::obstacle;
use d7y_chassis::spans::{SpanCounts, Spans};
use d7y_chassis::tasks::{Starting, until};
use d7y_chassis::{Health, OnEnd, Secret, Tasks};
use d7y_identity::Component;
pub use d7y_manager_db::Timestamp;
use d7y_manager_db::{Database, DbError, Location};
use d7y_proto::allowance::{Allowance, Long, STREAM_WINDOW_BYTES};
use d7y_proto::gate::{GateLimits, Gated};
use d7y_proto::manager::documents_server::DocumentsServer;
use d7y_proto::manager::hosts_server::HostsServer;
use d7y_proto::manager::manager_server::ManagerServer;
use d7y_proto::manager::registries_server::RegistriesServer;
use d7y_proto::manager::warm_ups_server::WarmUpsServer;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::transport::Server;

pub use clock::Clock;
use config::DIRECTORY;
pub use config::{
    Config, DatabaseConfig, DiscoveryConfig, HostsConfig, HubConfig, JobsConfig, KeepAliveConfig,
    ListenConfig, NewNodesConfig, PeersConfig, PendingPodsConfig, RestConfig, SecretsConfig, WarmUpConfig,
};
pub use daemon::{COPY_FROM_SQLITE, DAEMON, RESET_ROOT_PASSWORD};
pub use groups::GroupMapping;
use hosts::Hosts;
use issuing::Issuing;
pub use ldap::LdapConfig;
use manager::Manager;
use members::Members;
pub use metrics::described as described_metrics;
use preheat::pending_pods::PendingPods;
pub use program::main;
pub use rest::openapi;
pub use secrets::{copy_from_sqlite, reset_root_password};

/// A scheduler's list of 131,072 peers with names of some 60 bytes.
const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// What `d7y cluster` asks: some names.
const MAX_COMMAND_BYTES: usize = 4 << 10;

/// Streams on one connection: a member needs one, and asks its questions on others.
const MAX_STREAMS_PER_CONNECTION: u32 = 64;
/// Questions of peers that are read at once; one has some 100 bytes, and could be as long as a scheduler's list.
const QUESTIONS: GateLimits = GateLimits {
    at_once: 64,
    at_once_per_address: 16,
    known_per_address: 256,
    time: Duration::from_secs(10),
};
/// The same for the requests that the manager makes for peers. They include the wait for the registry's response.
const REGISTRY_REQUESTS: GateLimits = GateLimits { time: Duration::from_secs(30), ..QUESTIONS };

/// A started manager; with port 0 in the configuration, the ports it was given.
#[derive(Debug, Clone)]
pub struct Running {
    pub rest: SocketAddr,
    pub grpc: SocketAddr,
    pub metrics: SocketAddr,
    /// Of the user `root`, when one was made up at this very start.
    pub first_password: Option<Secret>,
}

/// Opens the database, binds all sockets and starts to serve; [`Tasks::finish`] waits for the end.
pub fn start(config: Config, tasks: &Tasks) -> Starting<'_, Running> {
    start_by(Clock::system(), config, tasks)
}

/// [`start`] by another clock.
pub fn start_by(clock: Clock, config: Config, tasks: &Tasks) -> Starting<'_, Running> {
    Box::pin(open_and_serve(clock, config, tasks))
}

async fn open_and_serve(clock: Clock, config: Config, tasks: &Tasks) -> anyhow::Result<Running> {
    d7y_chassis::raise_descriptor_limit();
    obstacle::writable_directory(&config.directory, DIRECTORY)?;
    // First of all, as its ports are this manager's too: "runs already" says more than "port taken".
    let lock = obstacle::lock(&config.directory, DIRECTORY)?;
    let (rest, rest_address) = open(config.rest.listen, "rest.listen").await?;
    let (grpc, grpc_address) = open(config.grpc.listen, "grpc.listen").await?;
    let (metrics_listener, metrics_address) = open(config.metrics.listen, "metrics.listen").await?;
    let identity = secrets::open_identity(&config)?;
    let (origin, location) = (secrets::open_origin(&config)?, secrets::database(&config)?);
    let kubernetes = kubernetes::Kubernetes::open(&config)?;
    let pods = kubernetes::client_for("pendingPods.enabled", config.pending_pods.enabled)?;
    let nodes = kubernetes::client_for("newNodes.taint", !config.new_nodes.taint.is_empty())?;
    let (web, vault) = (secrets::web(&config, &identity)?, secrets::vault(&config)?);
    let mut registry = d7y_chassis::metrics::registry(DAEMON.name, DAEMON.version);
    let (metrics, health) = (metrics::Metrics::register(&mut registry), Health::new());
    let counts = SpanCounts::register(&mut registry);
    let spans = Spans::start(&config.tracing, &DAEMON, &grpc_address.to_string(), counts, tasks)?;
    if !matches!(location, Location::File(_)) {
        Database::check(&location, Some(&vault)).await?;
    }
    // Last of all that can refuse the start: the previous release cannot open a migrated database.
    let db = secrets::open_database(&location).await?;
    identity.register(&mut registry);
    let endpoint = rest::Endpoint { web: Arc::new(web), plaintext: config.rest.plaintext };
    let manager = Arc::new(Manager {
        documents: preheat::KnownDocuments::default(),
        issuing: Issuing::new(config.hosts.certificate_life.get(), identity.clone(), clock.clone()),
        kubernetes,
        clock,
        survey: survey::Survey::new(identity.clone()),
        changes: changes::Changes::default(),
        registry: Arc::new(registry),
        identity,
        spans,
        vault,
        origin,
        config: config.clone(),
        metrics,
        failures: preheat::RecentFailures::default(),
        health: health.clone(),
        logins: auth::Logins::new(),
        searcher: searcher::Searcher::default(),
        new_job: Notify::new(),
        db: db.clone(),
        pulse: pulse::Pulse::default(),
        _lock: lock,
    });
    take_up(&manager, tasks).await?;
    // Before anybody is answered: who finds the manager healthy can log in.
    let first_password = secrets::first_user(&manager.db, &config).await?;
    d7y_chassis::metrics::serve(tasks, vec![metrics_listener], manager.registry.clone(), health);
    serve_grpc(tasks, manager.clone(), grpc);
    serve_rest(tasks, manager.clone(), rest, endpoint);
    let carry_on = preheat::CarryOn::new(manager.clone(), tasks.clone());
    keep(tasks, "cluster secret", manager.identity.clone().watch());
    tasks.supervise("job reconciler", carry_on.run());
    if let Some(client) = pods {
        keep(tasks, "pending pods", PendingPods::new(manager.clone()).run(client));
    }
    let new_nodes = nodes.map(|client| new_nodes::NewNodes::new(client, config.new_nodes).run());
    new_nodes.into_iter().for_each(|run| keep(tasks, "new nodes", run));
    tasks.on_flush("database", async move { Ok(db.close().await?) });
    tracing::info!(rest = %rest_address, grpc = %grpc_address, metrics = %metrics_address, "listening");
    Ok(Running { rest: rest_address, grpc: grpc_address, metrics: metrics_address, first_password })
}

/// Goes on from what the database has, beside whichever replicas use it.
async fn take_up(manager: &Arc<Manager>, tasks: &Tasks) -> Result<(), DbError> {
    let Manager { db, clock, .. } = &**manager;
    match db.is_shared() {
        true => db.agree_on_key(&manager.vault).await?,
        // The directory's lock says that nobody else is at it.
        false => db.free_leases().await?,
    }
    clock.join(db.join_clock(clock.wall()).await?);
    db.default_cluster(clock.wall()).await?;
    manager.config.ldap.remap_users(db).await?;
    manager.issuing.list_revoked(db).await?;
    // The configured list is applied before the first node can ask for it.
    if let Some(file) = manager.config.warm_up.images_file.clone() {
        keep(tasks, "warm-up list", preheat::WarmUpList::open(manager.clone(), file).await.watch());
    }
    let (warming, beating) = (manager.clone(), manager.clone());
    keep(tasks, "warm nodes", async move { warming.keep_warm().await });
    tasks.supervise("pulse", async move { beating.keep_pulse().await });
    Ok(())
}

async fn open(address: SocketAddr, key: &'static str) -> Result<(TcpListener, SocketAddr), BindError> {
    let listener = listen::bind(address, key).await?;
    let bound = listener.local_addr().map_err(|source| BindError::Tcp { address, key, source })?;
    Ok((listener, bound))
}

fn serve_grpc(tasks: &Tasks, manager: Arc<Manager>, listener: TcpListener) {
    let interval = manager.config.keep_alive.interval.get();
    let identity = manager.identity.clone();
    let hosts = Hosts(manager.clone());
    keep(tasks, "deleted nodes", hosts.clone().keep_revoking_deleted_nodes());
    let warm_ups = WarmUpsServer::new(preheat::WarmUps(manager.clone()));
    let warm_ups = Gated::new(warm_ups.max_decoding_message_size(MAX_COMMAND_BYTES), QUESTIONS);
    let granted = Arc::new(preheat::Registries::new(manager.clone(), tasks.shutdown().closing()));
    let (registries, documents) =
        (RegistriesServer::from_arc(granted.clone()), DocumentsServer::from_arc(granted));
    let registries = Gated::new(registries.max_decoding_message_size(MAX_COMMAND_BYTES), REGISTRY_REQUESTS);
    let documents = Gated::new(documents.max_decoding_message_size(MAX_COMMAND_BYTES), REGISTRY_REQUESTS);
    let members = Members { manager, tasks: tasks.clone() };
    let service = ManagerServer::new(members).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let allowance = Allowance::default();
    let service = allowance.count(Gated::new(service, QUESTIONS), Long::RequestsOf(Component::Scheduler));
    let incoming = d7y_identity::incoming_with_join(listener, identity, Some(Arc::new(hosts.clone())));
    let hosts = Gated::new(HostsServer::new(hosts).max_decoding_message_size(MAX_COMMAND_BYTES), QUESTIONS);
    let closing = tasks.shutdown().closing();
    let serving = Server::builder()
        .http2_keepalive_interval(Some(interval))
        .http2_keepalive_timeout(Some(interval))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
        .add_service(service)
        .add_service(allowance.count(hosts, Long::RequestsOf(Component::Manager)))
        .add_service(allowance.count(warm_ups, Long::RequestsOf(Component::Manager)))
        .add_service(allowance.count(registries, Long::RequestsOf(Component::Manager)))
        .add_service(allowance.count(documents, Long::RequestsOf(Component::Manager)))
        .serve_with_incoming_shutdown(incoming, closing.cancelled_owned());
    tasks.spawn("grpc server", OnEnd::Fatal, tasks.shutdown().under_way(serving));
}

fn serve_rest(tasks: &Tasks, manager: Arc<Manager>, listener: TcpListener, endpoint: rest::Endpoint) {
    let [surveyor, watcher, scheduling] = [(); 3].map(|()| manager.clone());
    keep(tasks, "certificate for people", endpoint.web.clone().watch());
    keep(tasks, "survey", async move { surveyor.keep_surveying().await });
    keep(tasks, "changes", async move { watcher.changes.keep_looking(&watcher.db).await });
    keep(tasks, "schedules", async move { scheduling.keep_schedules().await });
    let serving =
        rest::serve(listener, rest::router(manager), endpoint, rest::Limits::default(), tasks.clone());
    tasks.run("rest server", OnEnd::Fatal, serving);
}

/// Runs a loop until the daemon closes its listeners.
fn keep(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    tasks.run(name, OnEnd::Fatal, until(tasks.shutdown().closing(), work));
}
