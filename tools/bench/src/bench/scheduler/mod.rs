//! One scheduler process under the sessions of a large cluster during a rollout.
//!
//! Each [`Session`] is a real gRPC stream on its own TLS connection, from its own loopback address. Only the scheduler's CPU time is
//! counted, so the result does not depend on how much of the machine the sessions take.

mod session;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_identity::{ClusterConfig, Component, Identity};
use futures_util::{StreamExt, TryStreamExt, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Results, percentile};
use crate::dice::Dice;
use crate::rig::cluster::start_scheduler;
use crate::rig::config::SCHEDULER_PORT;
use crate::rig::host::Link;
use crate::rig::lab::Lab;
use crate::rig::metrics::Samples;
use crate::rig::places::Places;
use crate::rig::service::{Service, cluster_secret};
use crate::rig::usage;
use crate::table::Table;
use session::{Outcome, Script, Session};

const TARGET_PER_SECOND: f64 = 15_000.0;
const TARGET_MIB: f64 = 500.0;
/// The number of handshakes that are under way at a time.
const CONNECTING: usize = 32;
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

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    sessions: u32,
    connect_cpu_seconds: f64,
    connected_mib: f64,
    /// This and the following fields describe the rollout.
    seconds: f64,
    cpu_seconds: f64,
    /// Choices of parents, including those that changed nothing and were not sent.
    decisions: f64,
    /// Counted by the sessions as they arrive.
    assignments: u64,
    messages: f64,
    first_answer_p50_ms: f64,
    first_answer_p99_ms: f64,
    peak_mib: f64,
}

/// Runs the bench.
///
/// # Errors
/// The limit on descriptors is too low, or a session ends or gets no assignment.
pub fn run(options: &Options) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed = u64::from(options.sessions) + OTHER_DESCRIPTORS;
    ensure!(
        most >= needed,
        "the sessions need {needed} descriptors and the limit is {most}; raise `ulimit -Hn`"
    );
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let lab = Lab::open(Places::find()?)?;
    let (results, host) = (Results::new("scheduler", &lab.places)?, lab.host("scheduler", Link(None))?);
    let scheduler = start_scheduler(&lab, host.clone(), None, &[])?;
    let cluster = ClusterConfig { secret_file: cluster_secret(&lab), ..ClusterConfig::default() };
    let identity =
        Identity::open(&cluster, "bench", &[Component::Peer, Component::Seed], host.address.into())?;
    // One thread leaves the other cores to the scheduler.
    let run = lab.keep_logs(host.inside(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(measure(&scheduler, &identity, options))
    }))?;
    println!("\n{}", table(&run));
    results.save(&[run])?;
    println!("Kept in {}", results.path().display());
    Ok(())
}

async fn measure(scheduler: &Service, identity: &Identity, options: &Options) -> Result<Run> {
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
    Ok(Run {
        sessions: options.sessions,
        connect_cpu_seconds: connected.cpu_seconds,
        connected_mib: (connected.peak_memory_bytes >> 20) as f64,
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: after.cpu_seconds - connected.cpu_seconds,
        decisions: added("d7y_scheduler_decisions_total"),
        assignments: all.assignments,
        messages: added("d7y_scheduler_messages_received_total"),
        first_answer_p50_ms: percentile(all.first_answers_ms.iter().copied(), 50),
        first_answer_p99_ms: percentile(all.first_answers_ms, 99),
        peak_mib: (after.peak_memory_bytes >> 20) as f64,
    })
}

fn table(run: &Run) -> Table {
    let mut table = Table::new(&["figure", "measured", "target"]);
    let verdict = |target: f64, is_met| format!("{target}: {}", if is_met { "met" } else { "missed" });
    let [decided, delivered] = [run.decisions, run.assignments as f64].map(|count| count / run.cpu_seconds);
    let of_rate = |rate| verdict(TARGET_PER_SECOND, rate >= TARGET_PER_SECOND);
    for (figure, measured, target) in [
        ("assignments delivered per CPU second", delivered, of_rate(delivered)),
        ("decisions per CPU second, sent or not", decided, of_rate(decided)),
        ("peak memory, MiB", run.peak_mib, verdict(TARGET_MIB, run.peak_mib <= TARGET_MIB)),
        ("assignments delivered", run.assignments as f64, String::new()),
        ("messages from peers", run.messages, String::new()),
        ("rollout, s", run.seconds, String::new()),
        ("CPU for the rollout, s", run.cpu_seconds, String::new()),
        ("CPU to connect all sessions, s", run.connect_cpu_seconds, String::new()),
        ("memory before the rollout, MiB", run.connected_mib, String::new()),
        ("first assignment, p50 ms", run.first_answer_p50_ms, String::new()),
        ("first assignment, p99 ms", run.first_answer_p99_ms, String::new()),
    ] {
        let decimals = usize::from(measured < 100.0);
        table.row(vec![figure.to_owned(), format!("{measured:.decimals$}"), target]);
    }
    table
}
