//! The time from the last finished download of a preheat to its success, which includes the check of every peer.
//!
//! The manager and the scheduler are real. Each peer is a real session that reports its layers as done at once, and moves no content.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use d7y_identity::{ClusterConfig, Component, Identity};
use d7y_proto::observe::Vitals;
use d7y_proto::scheduler::peer_message::Message as Sent;
use d7y_proto::scheduler::scheduler_message::Message as Received;
use d7y_proto::scheduler::{self as wire, SchedulerMessage};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Streaming;

use crate::bench::figures::Figures;
use crate::bench::scheduler::{CONNECTING, allow_descriptors, session};
use d7y_rig::client::{Reference, block_on};
use d7y_rig::cluster::start_scheduler;
use d7y_rig::config::SCHEDULER_PORT;
use d7y_rig::host::Link;
use d7y_rig::image::{Content, assemble};
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::Lab;
use d7y_rig::manager::{Manager, Member};
use d7y_rig::registry::Registry;
use d7y_rig::service::cluster_secret;

const LAYERS: u32 = 5;
const ROUNDS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(180);
/// The scheduler's default.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// What a peer has just sent.
#[derive(PartialEq)]
enum Event {
    Done,
    Checked,
}

type Events = mpsc::UnboundedSender<(Event, Instant)>;

pub fn measure(lab: &Lab, nodes: u32, figures: &mut Figures) -> Result<()> {
    allow_descriptors(nodes)?;
    let registry = Registry::start(lab)?;
    let layers = Vec::from_iter((0..LAYERS).map(|layer| Content::Files { layer, count: 1 }));
    let image = registry.offer(&assemble(lab, "v1", &["true"], &layers)?, "app")?.reference;
    let (manager, host) = (Manager::start(lab, registry.host())?, lab.host("scheduler", Link(None))?);
    start_scheduler(lab, host.clone(), Some(&manager), &[])?;
    manager.wait_for(Member::Scheduler)?;
    let cluster = ClusterConfig { secret_file: cluster_secret(lab), ..ClusterConfig::default() };
    let identity =
        Identity::open(&cluster, "bench", &[Component::Peer, Component::Seed], host.address.into())?;
    let (identity, scheduler) = (Arc::new(identity), SocketAddr::new(host.address.into(), SCHEDULER_PORT));
    let jobs = Jobs::of(&manager);
    let rounds = async {
        let ((events, mut sent), mut peers) = (mpsc::unbounded_channel(), JoinSet::new());
        let open = |number| session::open(identity.clone(), scheduler, number);
        let mut connecting = stream::iter(0..=nodes).map(open).buffered(CONNECTING);
        while let Some((outbound, inbound)) = connecting.try_next().await? {
            peers.spawn(peer(outbound, inbound, events.clone()));
        }
        for _ in 0..ROUNDS {
            let ended = tokio::select! {
                Some(failed) = peers.join_next() => return failed?,
                ended = preheat(jobs.clone(), image.clone()) => ended?,
            };
            let events = Vec::from_iter(std::iter::from_fn(|| sent.try_recv().ok()));
            let times = |kind| events.iter().filter(move |(event, _)| *event == kind).map(|(_, at)| *at);
            let done = times(Event::Done).count();
            ensure!(
                done > nodes as usize,
                "the preheat succeeded with {done} peers, of a seed and {nodes} nodes"
            );
            let last = times(Event::Done).max().context("no peer got the preheat")?;
            let sample = [
                ("last download to success, s", ended.duration_since(last).as_secs_f64()),
                ("checks answered", times(Event::Checked).count() as f64),
            ];
            figures.add(format!("Preheat on {nodes} nodes"), &sample)?;
        }
        Ok(())
    };
    host.inside(|| block_on(rounds))
}

/// Returns the time at which a client saw the success.
async fn preheat(jobs: Jobs, image: Reference) -> Result<Instant> {
    tokio::task::spawn_blocking(move || {
        jobs.preheat(&image, Instant::now() + DEADLINE).map(|()| Instant::now())
    })
    .await?
}

/// Returns only when the session ends.
async fn peer(
    outbound: mpsc::UnboundedSender<Sent>,
    mut inbound: Streaming<SchedulerMessage>,
    events: Events,
) -> Result<()> {
    // The scheduler sends no queries to a peer without a platform.
    let platform = format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" });
    let vitals = Some(Vitals { version: env!("CARGO_PKG_VERSION").into(), platform, ..Vitals::default() });
    let (heartbeat, mut beats) =
        (wire::Heartbeat { vitals, ..Default::default() }, tokio::time::interval(HEARTBEAT));
    loop {
        let message = tokio::select! {
            _ = beats.tick() => { outbound.send(Sent::Heartbeat(heartbeat.clone()))?; continue }
            message = inbound.message() => message?,
        };
        let Some(message) = message else { bail!("the scheduler ended a session") };
        let event = match message.message {
            Some(Received::Preheat(order)) => {
                for layer in 0..order.layers.len() as u32 {
                    let state = wire::PreheatState::Done.into();
                    let progress = Some(wire::LayerProgress {
                        layer,
                        state,
                        bytes_done: 1,
                        bytes_total: 1,
                        ..Default::default()
                    });
                    outbound.send(Sent::PreheatProgress(wire::PreheatProgress {
                        job: order.job.clone(),
                        progress,
                    }))?;
                }
                Event::Done
            }
            Some(Received::Query(query)) => {
                outbound.send(Sent::Answer(wire::Answer { id: query.id, ..Default::default() }))?;
                Event::Checked
            }
            _ => continue,
        };
        let _ = events.send((event, Instant::now()));
    }
}
