//! `cargo xtask bench soak`: hours of churn at a gentle pace, to find failed reads and leaks.
//!
//! Every node runs a [`Workload`]. In each step the registry gets a new image, one daemon is killed, and in every other step one
//! node leaves and a new one joins. [`Watch`] samples the daemons that live long: those of two nodes that are never killed, and the
//! manager, the first scheduler and the seed, which are killed only in the first fifth of the run.

mod watch;
mod workload;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::log::Log;
use super::stock::{FILE_BYTES, STAY, Stocked};
use super::walk;
use d7y_rig::cluster::{D7yNode, Extra};
use d7y_rig::dice::Dice;
use d7y_rig::host::{Link, Plug};
use d7y_rig::image::Files;
use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::metrics::Samples;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::results::Results;
use d7y_rig::service::Service;
use d7y_rig::swarm::{Layout, Shape, Swarm};
use watch::Watch;
use workload::{Catalog, Workload};

const LINK: Link = Link(Some(200));
/// An image has 4 MiB, and takes twice that in a node's store.
const FILES: u32 = 16;
/// Each limit is a third to a half of what the catalog's images need.
const NODE_LIMIT: &str = "--set=store.limit=40MiB";
const SEED_LIMIT: &str = "--set=store.limit=24MiB";
const STEADY_NODES: usize = 2;
const VISITORS: usize = 2;
/// Each node that joins takes a new address, and a lab has about 250.
const MOST_STEPS: u32 = 400;
/// The longest time for which a killed daemon stays down.
const DOWN: Duration = Duration::from_secs(3);
/// The time that a daemon gets to stop, or a peer to receive the FUSE descriptor.
const SOON: Duration = Duration::from_secs(30);
/// In shorter runs, caches and pools are still filling, so growth is reported but is no failure.
const SETTLED_MINUTES: u32 = 60;

/// Run containers for hours while nodes join and leave, images rotate through full caches and daemons are killed
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Duration of the run. From 60 minutes on, growth of memory, descriptors or disk also fails it
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..=1200))]
    minutes: u32,
    /// Seconds between two kills, and between two containers on a node. A run has at most 400 kills
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=600))]
    pace: u64,
    /// Seed of the random choices
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    shape: Shape,
}

/// Runs the soak and prints its results.
///
/// # Errors
/// A read failed or was wrong, a daemon ended by itself, no layer was evicted, or a resource grew in a long run.
pub fn run(options: &Options) -> Result<()> {
    let seed = options.seed.unwrap_or(u64::from(u32::from_le_bytes(random_bytes()?)));
    println!("{}; --seed {seed} repeats the random choices.", options.shape);
    let lab = Lab::open(Places::find()?)?;
    lab.keep_logs(soak(&lab, options, Dice::new(seed)))
}

fn soak(lab: &Lab, options: &Options, dice: Dice) -> Result<()> {
    let results = Results::new("soak", &lab.places)?;
    let length = Duration::from_secs(u64::from(options.minutes) * 60);
    let pace = Duration::from_secs(options.pace).max(length / MOST_STEPS);
    let mut soak = step("a cluster with five nodes", || Soak::start(lab, &options.shape, pace, dice))?;
    let (began, mut watch, mut steps) = (Instant::now(), Watch::default(), 0);
    while began.elapsed() < length && soak.log.violations().0.is_empty() {
        steps += 1;
        let progress = began.elapsed().div_duration_f64(length);
        let killed = soak.step(steps, progress < watch::WARM_UP)?;
        let counts = soak.log.counts();
        let seconds = began.elapsed().as_secs();
        println!("{seconds:>5} s: killed {killed}; {} containers, {} reads", counts.walks, counts.reads);
        std::thread::sleep((pace * steps).saturating_sub(began.elapsed()));
        watch.sample(progress, &soak.long_lived())?;
        results.save(&watch.rows())?;
    }
    let (evicted, joined, log) = (soak.evicted_layers()?, soak.joined, soak.log.clone());
    soak.end();
    let (counts, (violations, more)) = (log.counts(), log.violations());
    println!("\n{}", watch.table());
    println!(
        "{steps} kills, {joined} nodes, {} containers ({} starts retried), {} reads, {evicted} layers evicted on the steady nodes.",
        counts.walks, counts.retries, counts.reads
    );
    let longest = log.longest_read(began, Instant::now());
    println!("The longest read took {longest:.2?}. Kept in {}", results.path().display());
    violations.iter().for_each(|violation| println!("{:?}: {}", violation.kind, violation.what));
    ensure!(violations.is_empty(), "{} reads or starts failed", violations.len() + more);
    println!("No read failed and no byte was wrong.");
    ensure!(evicted > 0, "no cache was ever full; run for more --minutes or with a shorter --pace");
    ensure!(watch.is_flat() || options.minutes < SETTLED_MINUTES, "a daemon's resources grew");
    Ok(())
}

/// A node and the containers that run on it.
struct Member {
    daemons: D7yNode,
    workload: Workload,
}

struct Soak<'a> {
    lab: &'a Lab,
    swarm: Swarm,
    catalog: Catalog,
    /// The image of the container that stays on each node.
    resident: Stocked,
    log: Arc<Log>,
    dice: Dice,
    pace: Duration,
    /// The steady nodes, then the node whose daemons are killed.
    lasting: Vec<Member>,
    /// The oldest is first.
    visitors: VecDeque<Member>,
    joined: u32,
}

impl<'a> Soak<'a> {
    fn start(lab: &'a Lab, shape: &Shape, pace: Duration, dice: Dice) -> Result<Self> {
        let (seed_arguments, scheduler_arguments) = (&[SEED_LIMIT.to_owned()], &[]);
        let layout = Layout { shape, link: LINK, seed_arguments, scheduler_arguments };
        let swarm = Swarm::start(lab, &layout)?;
        let resident = Stocked::push(lab, &swarm.registry, "resident", STAY, files(0))?;
        let (catalog, log, lasting, visitors) = Default::default();
        let mut soak = Self { lab, swarm, catalog, resident, log, dice, pace, lasting, visitors, joined: 0 };
        soak.publish(0)?;
        for _ in 0..=STEADY_NODES {
            let member = soak.join()?;
            soak.lasting.push(member);
        }
        for _ in 0..VISITORS {
            let member = soak.join()?;
            soak.visitors.push_back(member);
        }
        Ok(soak)
    }

    /// Returns the name of the daemon that was killed.
    fn step(&mut self, number: u32, is_warming_up: bool) -> Result<String> {
        self.publish(number)?;
        if number.is_multiple_of(2) {
            self.leave()?;
            let member = self.join()?;
            self.visitors.push_back(member);
        }
        self.kill(number, is_warming_up)
    }

    fn publish(&self, step: u32) -> Result<()> {
        let image = Stocked::push(self.lab, &self.swarm.registry, "walk", walk::SCRIPT, files(step + 1))?;
        self.catalog.add(image);
        Ok(())
    }

    fn join(&mut self) -> Result<Member> {
        self.joined += 1;
        let extra = Extra { peer: vec![NODE_LIMIT.to_owned()], ..Extra::default() };
        let daemons = self.swarm.node(self.lab, &format!("node{}", self.joined), extra)?;
        let plan = workload::Plan {
            node: daemons.node.clone(),
            catalog: self.catalog.clone(),
            log: self.log.clone(),
            dice: Dice::new(u64::from(self.dice.below(u32::MAX))),
            pace: self.pace,
        };
        Ok(Member { workload: Workload::start(plan, &self.resident)?, daemons })
    }

    /// The oldest visitor is drained. Half of the visitors then lose their link, so that other peers are not told.
    fn leave(&mut self) -> Result<()> {
        let Some(Member { daemons, workload }) = self.visitors.pop_front() else { return Ok(()) };
        workload.end();
        let host = &daemons.peer.host;
        if self.dice.below(2) == 0 {
            host.set_plug(Plug::Out)?;
        }
        for daemon in [&daemons.node.containerd, &daemons.snapshotter.daemon, &daemons.peer.service.daemon] {
            ensure!(daemon.ended().is_none(), "{} ended by itself:\n{}", daemon.name(), daemon.log_tail());
            daemon.stop(SOON)?;
        }
        self.swarm.remove(host)
    }

    /// The daemons that may be killed take turns.
    fn kill(&mut self, step: u32, is_warming_up: bool) -> Result<String> {
        let D7yNode { peer, snapshotter, .. } = &mut self.lasting[STEADY_NODES].daemons;
        // Without systemd, a mount survives only while one of the two daemons holds its descriptor.
        peer.service.daemon.wait_ready(SOON, || peer.holds_descriptor())?;
        let Swarm { manager, schedulers, seed, .. } = &mut self.swarm;
        let mut victims = vec![&mut peer.service, snapshotter];
        victims.extend(schedulers.iter_mut().skip(usize::from(!is_warming_up)));
        if is_warming_up {
            victims.extend(manager.iter_mut().map(|manager| &mut manager.service));
            victims.extend(seed.iter_mut().map(|seed| &mut seed.service));
        }
        let victim = victims.swap_remove(step as usize % victims.len());
        let daemon = victim.daemon.clone();
        ensure!(daemon.ended().is_none(), "{} ended by itself:\n{}", daemon.name(), daemon.log_tail());
        daemon.kill()?;
        std::thread::sleep(self.dice.pause(DOWN));
        victim.restart(self.lab)?;
        Ok(daemon.name().to_owned())
    }

    /// Each daemon that is not killed after the warm-up, and its directory below its host's.
    fn long_lived(&self) -> Vec<(&Service, &'static str)> {
        let Swarm { manager, schedulers, seed, .. } = &self.swarm;
        let mut all = Vec::new();
        all.extend(manager.iter().map(|manager| (&manager.service, "manager")));
        all.extend(schedulers.first().map(|scheduler| (scheduler, ".")));
        all.extend(seed.iter().map(|seed| (&seed.service, "peer")));
        for Member { daemons, .. } in &self.lasting[..STEADY_NODES] {
            all.extend([(&daemons.peer.service, "peer"), (&daemons.snapshotter, "snapshotter")]);
        }
        all
    }

    fn evicted_layers(&self) -> Result<u64> {
        let of = |member: &Member| {
            let samples = Samples::of(member.daemons.peer.service.address())?;
            Ok(samples.sum("d7y_peer_evicted_layers_total", &[]) as u64)
        };
        self.lasting[..STEADY_NODES].iter().map(of).sum()
    }

    fn end(self) {
        self.log.stop();
        self.lasting.into_iter().chain(self.visitors).for_each(|member| member.workload.end());
    }
}

fn files(series: u32) -> Files {
    Files { count: FILES, bytes: FILE_BYTES, series }
}
