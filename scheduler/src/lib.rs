//! The scheduler daemon: sessions with peers around the decision core.
//!
//! Each peer keeps one session stream open. What it says becomes an event of [`d7y_scheduler_core`]; what the
//! core decides goes into that peer's outbox, which holds at most the newest assignment per task and is read
//! as fast as the peer reads. Nothing is stored: after a restart peers announce themselves again.
//!
//! Actors: one acceptor (tonic), one task per session, one ticker. The core is behind one lock that nobody
//! holds across an await. With `manager.address` set one more task keeps alive with the manager, which tells peers where
//! the scheduler is and asks it to place preheats; nothing here waits for it. On shutdown the ticker stops first and no departure reaches the core, so that no
//! decision is taken from a half-empty cluster; then every session ends with `UNAVAILABLE`.

mod config;
mod convert;
mod embedded;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod grant;
mod holders;
mod hub;
mod manager;
mod metrics;
mod observation;
mod observed;
mod outbox;
mod placement;
mod preheats;
mod program;
mod session;
mod status;
mod topology;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::listen::{self, BindError};
use d7y_chassis::spans::{SpanCounts, Spans};
use d7y_chassis::tasks::{Starting, until};
use d7y_chassis::{Daemon, DaemonName, Health, OnEnd, Reloads, Tasks};
use d7y_identity::Component;
use d7y_proto::allowance::{Allowance, Long, STREAM_WINDOW_BYTES};
use d7y_proto::gate::{GateLimits, Gated};
use d7y_proto::observe::observation_server::ObservationServer;
use d7y_proto::scheduler::placement_server::PlacementServer;
use d7y_proto::scheduler::scheduler_server::SchedulerServer;
use d7y_scheduler_core::{MAX_TRACE_BYTES, TICK};
use tokio::time::MissedTickBehavior;
use tonic::transport::Server;

pub use config::{Config, HeartbeatConfig, ListenConfig};
pub use embedded::run_embedded;
use hub::Hub;
pub use metrics::described as described_metrics;
use placement::Placements;
pub use program::main;
use session::Sessions;

pub const DAEMON: Daemon = Daemon {
    name: DaemonName::new("d7y-scheduler"),
    about: "Tells d7y peers which other peers to download from, and which peer reads the origin",
    version: env!("CARGO_PKG_VERSION"),
    shorthands: &[],
    actions: &[],
};

/// A message on top of the largest trace, in bytes.
const MAX_MESSAGE_BYTES: usize = MAX_TRACE_BYTES + 4096;
/// Managers' questions that are read at once. Each may be of 4 MiB, and is asked again every 300 ms; a manager asks for 64
/// jobs.
const PLACEMENTS: GateLimits =
    GateLimits { at_once: 16, at_once_per_address: 8, known_per_address: 128, time: Duration::from_secs(10) };
/// More than a manager asks at once.
const OBSERVATIONS: GateLimits = GateLimits { at_once: 32, at_once_per_address: 20, ..PLACEMENTS };
/// Streams on one connection: a peer needs one, and a second while it reconnects.
const MAX_STREAMS_PER_CONNECTION: u32 = 16;

/// Where a started scheduler listens; with port 0 in the configuration, the ports it was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    pub server: SocketAddr,
    pub metrics: SocketAddr,
}

/// Binds all sockets and starts to serve; [`Tasks::finish`] waits for the end.
pub fn run(config: Config, tasks: &Tasks) -> Starting<'_, Addresses> {
    Box::pin(run_with(config, tasks, None))
}

/// The same; with `reloads` it takes over what can be set while it runs.
async fn run_with(
    config: Config,
    tasks: &Tasks,
    reloads: Option<Reloads<Config>>,
) -> anyhow::Result<Addresses> {
    d7y_chassis::raise_descriptor_limit();
    let server = listen::covering(config.server.listen, config.advertise.parse().ok());
    let (server, server_address) = open(server, "server.listen").await?;
    let (metrics_listener, metrics_address) = open(config.metrics.listen, "metrics.listen").await?;
    let mut registry = d7y_chassis::metrics::registry(DAEMON.name, DAEMON.version);
    let metrics = metrics::Metrics::register(&mut registry);
    let counts = SpanCounts::register(&mut registry);
    let identity = manager::identity(&config)?;
    identity.register(&mut registry);
    let spans = Spans::start(&config.tracing, &DAEMON, &server_address.to_string(), counts, tasks)?;
    d7y_chassis::metrics::serve(tasks, vec![metrics_listener], Arc::new(registry), Health::new());

    let hub = Arc::new(Hub::new(config.settle.get(), metrics));
    let sessions = Sessions::new(hub.clone(), tasks.clone(), &config);
    let service = SchedulerServer::new(sessions.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let incoming = d7y_identity::incoming(server, identity.clone());
    let closing = tasks.shutdown().closing();
    let (allowance, of_manager) = (Allowance::default(), Long::RequestsOf(Component::Manager));
    let placements = Gated::new(PlacementServer::new(Placements { hub: hub.clone(), spans }), PLACEMENTS);
    // A gate of its own: a peer that does not answer holds up no preheat.
    let observations =
        Gated::new(ObservationServer::new(observation::Observations::new(hub.clone())), OBSERVATIONS);
    let serving = server_builder(&config)
        .add_service(allowance.count(service, Long::Sessions))
        .add_service(allowance.count(placements, of_manager))
        .add_service(allowance.count(observations, of_manager))
        .serve_with_incoming_shutdown(incoming, closing.clone().cancelled_owned());
    tasks.spawn("session acceptor", OnEnd::Fatal, tasks.shutdown().under_way(serving));
    manager::keep_alive(&config, identity.clone(), server_address, &hub, tasks);
    if let Some((discovered, reloads)) =
        manager::discover(&config, identity.clone(), tasks).zip(reloads.as_ref())
    {
        manager::follow(discovered, tasks, reloads);
    }
    if let Some(reloads) = reloads {
        take_over(reloads, sessions, tasks);
    }
    tasks.run("cluster secret", OnEnd::Fatal, until(closing.clone(), identity.watch()));
    tasks.run("ticker", OnEnd::Fatal, until(closing, tick(hub)));
    tracing::info!(server = %server_address, metrics = %metrics_address, "listening");
    Ok(Addresses { server: server_address, metrics: metrics_address })
}

fn server_builder(config: &Config) -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
        .http2_keepalive_interval(Some(config.heartbeat.interval.get()))
        .http2_keepalive_timeout(Some(config.heartbeat.interval.get()))
}

/// Takes budgets and switch over whenever the configuration is read again.
fn take_over(mut reloads: Reloads<Config>, sessions: Sessions, tasks: &Tasks) {
    let closing = tasks.shutdown().closing();
    tasks.detach("reloads", async move {
        while let Some(Ok(())) = closing.run_until_cancelled(reloads.changed()).await {
            sessions.set(&reloads.borrow_and_update());
        }
    });
}

async fn open(
    address: SocketAddr,
    key: &'static str,
) -> Result<(tokio::net::TcpListener, SocketAddr), BindError> {
    let listener = listen::bind(address, key).await?;
    let bound = listener.local_addr().map_err(|source| BindError::Tcp { address, key, source })?;
    Ok((listener, bound))
}

async fn tick(hub: Arc<Hub>) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        hub.tick();
    }
}
