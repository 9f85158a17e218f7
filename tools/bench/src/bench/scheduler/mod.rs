//! One scheduler process under the sessions of a large cluster during a rollout.
//!
//! Each [`Session`] is a real gRPC stream on its own TLS connection, from its own loopback address. Only the scheduler's CPU time is
//! counted, so the result does not depend on how much of the machine the sessions take.

pub(super) mod session;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_identity::{ClusterConfig, Component, Identity};
use futures_util::{StreamExt, TryStreamExt, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::figures::Figure;
use super::{Figures, percentile};
use d7y_rig::client::block_on;
use d7y_rig::cluster::start_scheduler;
use d7y_rig::config::SCHEDULER_PORT;
use d7y_rig::dice::Dice;
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::service::{Service, cluster_secret};
use d7y_rig::usage;
use session::{Outcome, Script, Session};

/// The number of handshakes that are under way at a time.
pub(super) const CONNECTING: usize = 32;
const OTHER_DESCRIPTORS: u64 = 100;
/// The time that the sessions get beyond their scripts.
const TIMEOUT: Duration = Duration::from_secs(120);
const OVERLOADED: &str = "a session ended; if this program's own thread was overloaded, use a release build, fewer --layers or more --seconds";

/// Measure one scheduler's decisions per second of CPU time, and its memory, with thousands of real sessions
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of nodes, each with its own connection
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    sessions: u32,
    /// Number of layers in the image that every node fetches
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    layers: u8,
    /// Seconds within which all nodes begin. A layer then takes up to the same time
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

/// Runs the bench.
///
/// # Errors
/// The limit on descriptors is too low, or a session ends or gets no assignment.
pub fn run(options: &Options) -> Result<()> {
    allow_descriptors(options.sessions)?;
    Lab::run(|lab| {
        let host = lab.host("scheduler", Link(None))?;
        let scheduler = start_scheduler(lab, host.clone(), None, &[])?;
        let cluster = ClusterConfig { secret_file: cluster_secret(lab), ..ClusterConfig::default() };
        let identity =
            Identity::open(&cluster, "bench", &[Component::Peer, Component::Seed], host.address.into())?;
        let mut figures = Figures::new("scheduler", &lab.places)?;
        // One thread leaves the other cores to the scheduler.
        for (name, value) in host.inside(|| block_on(measure(&scheduler, &identity, options)))? {
            figures.add(name, &[("measured", value)])?;
        }
        figures.print();
        Ok(())
    })
}

pub(super) fn allow_descriptors(sessions: u32) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed = u64::from(sessions) + OTHER_DESCRIPTORS;
    ensure!(
        most >= needed,
        "the sessions need {needed} descriptors and the limit is {most}; raise `ulimit -Hn`"
    );
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}

async fn measure(scheduler: &Service, identity: &Identity, options: &Options) -> Result<Vec<Figure>> {
    let address = SocketAddr::new(scheduler.host().address.into(), SCHEDULER_PORT);
    let (length, mut dice) = (Duration::from_secs(options.seconds), Dice::new(1));
    let ((start, started), (done, mut outcomes)) = (watch::channel(None), mpsc::unbounded_channel());
    let (identity, mut running) = (Arc::new(identity.clone()), JoinSet::new());
    println!("==> connect {} sessions to process {}", options.sessions, scheduler.daemon.pid());
    let connect = |number| Session::connect(identity.clone(), address, number);
    let mut connecting = stream::iter(0..=options.sessions).map(connect).buffered(CONNECTING);
    while let Some(session) = connecting.try_next().await? {
        let script = match session.is_seed() {
            true => Script::of_seed(options.layers),
            false => Script::of_node(options.layers, length, &mut dice),
        };
        running.spawn(session.run(script, started.clone(), done.clone()));
    }
    let (connected, counted) = (usage::of([&scheduler.daemon]), Samples::of(scheduler.address())?);

    println!("==> roll out an image of {} layers", options.layers);
    let (began, mut all) = (Instant::now(), Outcome::default());
    start.send_replace(Some(began));
    for _ in 0..=options.sessions {
        let outcome = tokio::select! {
            Some(ended) = running.join_next() => match ended?.context(OVERLOADED)? {},
            outcome = tokio::time::timeout_at(began + 2 * length + TIMEOUT, outcomes.recv()) => outcome,
        };
        let outcome: Outcome = outcome.ok().flatten().context("a session got no assignment for a layer")?;
        all.assignments += outcome.assignments;
        all.first_answers_ms.extend(outcome.first_answers_ms);
    }
    let (after, samples) = (usage::of([&scheduler.daemon]), Samples::of(scheduler.address())?);
    let added = |name| samples.sum(name, &[]) - counted.sum(name, &[]);
    let (cpu_seconds, assignments) = (after.cpu_seconds - connected.cpu_seconds, all.assignments as f64);
    Ok(vec![
        ("assignments delivered per CPU second (target 15,000)", assignments / cpu_seconds),
        ("decisions per CPU second, sent or not", added("d7y_scheduler_decisions_total") / cpu_seconds),
        ("peak memory, MiB (target 500)", (after.peak_memory_bytes >> 20) as f64),
        ("assignments delivered", assignments),
        ("messages from peers", added("d7y_scheduler_messages_received_total")),
        ("rollout, s", began.elapsed().as_secs_f64()),
        ("CPU for the rollout, s", cpu_seconds),
        ("CPU to connect all sessions, s", connected.cpu_seconds),
        ("memory before the rollout, MiB", (connected.peak_memory_bytes >> 20) as f64),
        ("first assignment, p50 ms", percentile(all.first_answers_ms.iter().copied(), 50)),
        ("first assignment, p99 ms", percentile(all.first_answers_ms, 99)),
    ])
}
