//! An honest node's download from a seed, alone and beside a member that attacks the seed's port.
//!
//! The node's link has a rate and the attack a pace, so that the figures are of the seed and not of the cores that all three share.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_identity::{ClusterConfig, Component, Identity, Stream};
use d7y_peer_client::LocalClient;
use d7y_transfer::{Open, OpenStream};
use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use futures_util::FutureExt;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

use super::Figures;
use super::sick::stock::{Layer, REPOSITORY, Stocked};
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::config::TRANSFER_PORT;
use d7y_rig::host::{Host, Link};
use d7y_rig::image::Files;
use d7y_rig::lab::Lab;
use d7y_rig::progress::step;
use d7y_rig::service::cluster_secret;
use d7y_rig::{hostile, usage};

const PATIENCE: Duration = Duration::from_secs(300);
const NAME: &str = "hostile";
/// Of a slow reader: its socket's buffer, and what it takes at a time.
const SIP_BYTES: usize = 4096;
const ATTACKS: [Attack; 4] =
    [Attack::Connections, Attack::Openings, Attack::SlowSenders, Attack::SlowReaders];

/// Measure a node's download from a seed, alone and in turns beside each attack on that seed
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Of the layer
    #[arg(long, default_value_t = 128)]
    mib: usize,
    /// Megabits per second of the node's link
    #[arg(long, default_value_t = 200)]
    rate: u32,
    /// Connections or openings that the attacker tries before the download, as fast as it can
    #[arg(long, default_value_t = 5000)]
    tries: u32,
    /// Its further connections, openings, bytes or reads in a second, during the download
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pace: u32,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attack {
    Connections,
    Openings,
    SlowSenders,
    SlowReaders,
}

/// Runs the bench.
///
/// # Errors
/// The layer does not come, or not from the seed.
pub fn run(options: &Options) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    Lab::run(|lab| measure(lab, options))
}

fn measure(lab: &Lab, options: &Options) -> Result<()> {
    let mut cluster = step("a cluster", || Cluster::start(lab, Link(None)))?;
    let stocked =
        step("a layer", || Stocked::make(lab, Files { count: 1, bytes: options.mib << 20, series: 1 }))?;
    cluster.registry.push_as(&stocked.image, REPOSITORY, "flood")?;
    let (layer, host) = (&stocked.layers[0], lab.host(NAME, Link(None))?);
    let reference = layer.at(&cluster.registry.name());
    let seed = cluster.seed.socket();
    let opened = step("the seed reads it", || {
        block_on(async { Ok(LocalClient::new(seed).open_layer(&reference, PATIENCE).await?) })
    })?;
    let secret = ClusterConfig { secret_file: cluster_secret(lab), ..ClusterConfig::default() };
    let attacker = Attacker {
        me: Identity::open(&secret, NAME, &[Component::Peer], host.address.into())?,
        host,
        seed: SocketAddr::new(cluster.seed.address(), TRANSFER_PORT),
        layer: reference.clone(),
        sealed: std::fs::read(opened.index_path)?,
        options,
    };
    let (mut figures, mut alone) = (Figures::new("flood", &lab.places)?, f64::NAN);
    for (number, attack) in
        (0..options.rounds).flat_map(|_| std::iter::once(None).chain(ATTACKS.map(Some))).enumerate()
    {
        // Nothing is left of the attack before, and the peak is this one's.
        cluster.seed.service.restart_with(lab, &[])?;
        let node = cluster.peer(lab, &format!("node{number}"), Link(Some(options.rate)))?;
        cluster.seed.wait_connected().and_then(|()| node.wait_connected())?;
        let honest = || download(&node, &reference, layer);
        let label = attack.map_or("alone".to_owned(), |attack| format!("{attack:?}"));
        let (seconds, connections) = step(&label, || match attack {
            Some(attack) => attacker.beside(attack, honest),
            None => Ok((honest()?, 0)),
        })?;
        node.service.daemon.kill()?;
        alone = if attack.is_none() { seconds } else { alone };
        let seed_peak_mib = (usage::of([&cluster.seed.service.daemon]).peak_memory_bytes >> 20) as f64;
        let (speed, taken) = (("speed", alone / seconds), ("connections taken", connections.into()));
        figures.add(label, &[("seconds", seconds), speed, ("the seed's peak MiB", seed_peak_mib), taken])?;
    }
    figures.print();
    Ok(())
}

/// Its seconds.
fn download(node: &Peer, reference: &LayerRef, layer: &Layer) -> Result<f64> {
    let (all, began) = (layer.content.len() as u64, Instant::now());
    let opened = block_on(async {
        let client = LocalClient::new(node.socket());
        let opened = client.open_layer(reference, PATIENCE).await?;
        for offset in (0..all).step_by(1 << 20) {
            client.ensure_range(reference.task(), ByteRange::new(offset, 1 << 20), PATIENCE).await?;
        }
        Ok(opened)
    })?;
    let seconds = began.elapsed().as_secs_f64();
    ensure!(std::fs::read(opened.device_path)?.starts_with(&layer.content), "the node has other bytes");
    ensure!(node.received()?.origin_bytes == 0, "the node had to read the registry");
    Ok(seconds)
}

struct Attacker<'a> {
    me: Identity,
    host: Host,
    seed: SocketAddr,
    layer: LayerRef,
    sealed: Vec<u8>,
    options: &'a Options,
}

impl Attacker<'_> {
    /// With the connections that the seed took.
    fn beside(&self, attack: Attack, honest: impl FnOnce() -> Result<f64>) -> Result<(f64, u32)> {
        std::thread::scope(|scope| {
            let ((begun, has_begun), (goes_on, is_over)) = (mpsc::channel(), mpsc::channel());
            let attacking =
                scope.spawn(move || self.host.inside(move || block_on(self.attack(attack, begun, is_over))));
            let seconds = has_begun.recv().context("the attack did not begin").and_then(|()| honest());
            drop(goes_on);
            let connections = attacking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            Ok((seconds?, connections))
        })
    }

    async fn attack(&self, attack: Attack, begun: Sender<()>, is_over: Receiver<()>) -> Result<u32> {
        // It never answers, so that no opening ends by itself.
        let silent = TcpListener::bind((self.host.address, 0)).await?;
        let invented = LayerRef { registry: silent.local_addr()?.to_string(), ..self.layer.clone() };
        let says = match attack {
            Attack::SlowSenders => hostile::unfinished(NAME),
            Attack::SlowReaders => hostile::greedy(NAME, &self.sealed)?,
            Attack::Connections | Attack::Openings => hostile::idle(NAME),
        };
        let (mut held, mut taken) = (Vec::<Stream>::new(), 0);
        let mut pace = tokio::time::interval(Duration::from_secs(1) / self.options.pace);
        for turn in (0..).take_while(|_| is_over.try_recv() != Err(TryRecvError::Disconnected)) {
            let is_paced = turn >= self.options.tries;
            if turn == self.options.tries {
                ensure!(taken > 0, "the seed has taken no connection");
                begun.send(())?;
                pace.reset();
            }
            if is_paced {
                pace.tick().await;
            }
            let next = turn as usize % held.len().max(1);
            match (attack, held.get_mut(next).filter(|_| is_paced)) {
                (Attack::SlowSenders, Some(stream)) => drop(say(stream, &[0]).await),
                (Attack::SlowReaders, Some(stream)) => drop(stream.read(&mut [0; SIP_BYTES]).now_or_never()),
                (Attack::Openings, _) => {
                    let digest = Sha256Digest::of_fields([turn.to_string()]);
                    let open =
                        Open::back_to_source(LayerRef { digest, diff_id: digest, ..invented.clone() }, None);
                    taken +=
                        u32::from(OpenStream::connect(self.seed, &self.me, &open, PATIENCE).await.is_ok());
                }
                _ => {
                    held.extend(self.connect(&says).await);
                    taken = u32::try_from(held.len())?;
                }
            }
        }
        Ok(taken)
    }

    async fn connect(&self, says: &[u8]) -> std::io::Result<Stream> {
        let dial = || async {
            let socket = TcpSocket::new_v4()?;
            socket.set_recv_buffer_size(SIP_BYTES as u32)?;
            socket.connect(self.seed).await
        };
        let mut stream = self.me.connect(Component::Peer, dial).await?;
        say(&mut stream, says).await.map(|()| stream)
    }
}

async fn say(stream: &mut Stream, bytes: &[u8]) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
