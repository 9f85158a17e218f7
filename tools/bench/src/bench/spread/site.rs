//! One cluster of `bench spread`, and the measurement of a rollout in it.

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::content::{Content, Form, Kind};
use super::report::{Run, Sample};
use d7y_rig::cluster::{MIRROR, Peer};
use d7y_rig::command::{command, run as succeed};
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::Lab;
use d7y_rig::service::Service;
use d7y_rig::swarm::{Layout, Shape, Swarm};
use d7y_rig::usage::Ticks;

/// A rollout fails after this multiple of its least time, plus `TIMEOUT`.
const TIMEOUT_FACTOR: u32 = 10;
const TIMEOUT: Duration = Duration::from_secs(30);
/// A scheduler places no preheat in its first nine seconds.
const SCHEDULER_SETTLED: Duration = Duration::from_secs(10);
/// With the default of 45 s, a rollout would be over before a new scheduler takes any task.
const JOIN_DELAY: &str = "--set=joinDelay=2s";
/// The share of the least time after which the schedulers change.
const MIDWAY: f64 = 0.4;
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Midway {
    /// Kill the scheduler that sends the most, which is the one that owns the task
    Kill,
    /// Start one more scheduler. The task moves to it only if it wins the rendezvous hash
    Add,
    /// Do both
    Replace,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub shape: Shape,
    pub midway: Option<Midway>,
    pub nodes: u8,
    /// In Mbit/s.
    pub rate: u32,
    pub settle: Duration,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = match self.midway {
            None => "",
            Some(Midway::Kill) => ", one killed",
            Some(Midway::Add) => ", one added",
            Some(Midway::Replace) => ", one replaced",
        };
        write!(f, "{}{change}", self.shape)
    }
}

pub struct Site<'a> {
    lab: &'a Lab,
    plan: &'a Plan,
    swarm: Swarm,
    nodes: Vec<Peer>,
}

impl<'a> Site<'a> {
    pub fn start(lab: &'a Lab, plan: &'a Plan) -> Result<Self> {
        let has_spare_scheduler = matches!(plan.midway, Some(Midway::Add | Midway::Replace));
        let has_several = has_spare_scheduler || plan.shape.schedulers > 1;
        let scheduler_arguments = has_several.then(|| JOIN_DELAY.to_owned());
        let layout = Layout {
            shape: &plan.shape,
            link: Link(Some(plan.rate)),
            seed_arguments: &[],
            scheduler_arguments: scheduler_arguments.as_slice(),
            has_spare_scheduler,
        };
        let (mut swarm, started) = (Swarm::start(lab, &layout)?, Instant::now());
        let nodes = (1..=plan.nodes).map(|number| swarm.peer(lab, &format!("node{number}")));
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        swarm.wait_formed(&nodes)?;
        let settling = swarm.manager.as_ref().map(|_| SCHEDULER_SETTLED.saturating_sub(started.elapsed()));
        std::thread::sleep(plan.settle.max(settling.unwrap_or_default()));
        Ok(Self { lab, plan, swarm, nodes })
    }

    pub fn spread(&mut self, content: &Content) -> Result<Run> {
        let origin_before = self.swarm.registry.counter.total().body_bytes;
        let mut run = match &content.form {
            Form::Image(image) if content.kind == Kind::MirrorPull => self.pull(content, image),
            Form::Image(image) => self.spread_image(content, image),
            Form::File(path) => self.spread_file(content, path),
        }?;
        run.origin_bytes = self.swarm.registry.counter.total().body_bytes - origin_before;
        Ok(run)
    }

    fn spread_image(&mut self, content: &Content, image: &Image) -> Result<Run> {
        let reference = self.swarm.registry.offer(image, "app")?.reference;
        let layer = image.largest_layer(&reference.registry)?;
        let least = self.least(content);
        let deadline = Instant::now() + TIMEOUT + least * TIMEOUT_FACTOR;
        let left = || deadline.saturating_duration_since(Instant::now());
        if content.kind == Kind::SeededImage {
            let seed = self.swarm.seed.as_ref().context("the cluster has no seed")?;
            seed.host.limit(Link(None))?;
            // The seed has the whole layer once it has built the index.
            seed.open_layer(&layer, left())?;
            seed.host.limit(seed.host.link)?;
        }
        let jobs = self.swarm.manager.as_ref().map(Jobs::of);
        let order = || jobs.as_ref().map_or(Ok(()), |jobs| jobs.preheat(&reference, deadline));
        let fetch = |node: &Peer| {
            let began = Instant::now();
            if jobs.is_none() {
                node.open_layer(&layer, left())?;
            }
            // Polling costs CPU time, and no node can be complete yet.
            std::thread::sleep(least.mul_f64(0.9).saturating_sub(began.elapsed()));
            node.wait_complete(image, left())
        };
        self.measure(content, order, fetch)
    }

    fn spread_file(&mut self, content: &Content, path: &Path) -> Result<Run> {
        let (lab, url) = (self.lab, self.swarm.registry.put(path, "files")?);
        let copy = |node: &Peer| node.host.dir.join("got");
        let run = self.measure(content, || Ok(()), |node| succeed(&mut node.get(lab, &url, &copy(node))?))?;
        for copy in self.nodes.iter().map(copy) {
            succeed(&mut command("cmp", [path, &copy]))?;
            std::fs::remove_file(copy)?;
        }
        Ok(run)
    }

    /// skopeo verifies the digests.
    fn pull(&mut self, content: &Content, image: &Image) -> Result<Run> {
        let reference = self.swarm.registry.offer(image, "app")?.reference;
        let settings =
            [format!("--set={MIRROR}"), format!("--set=mirror.defaultRegistry={}", reference.registry)];
        self.nodes.iter_mut().try_for_each(|node| node.service.restart_with(self.lab, &settings))?;
        self.swarm.wait_formed(&self.nodes)?;
        std::thread::sleep(self.plan.settle);
        let source = format!("docker://127.0.0.1:4001/app:{}", reference.tag);
        let pull = |node: &Peer| {
            let to = format!("dir:{}", node.host.dir.join("pulled").display());
            let arguments = ["copy", "--quiet", "--src-tls-verify=false", &source, &to];
            succeed(node.host.command("skopeo").args(arguments))
        };
        self.measure(content, || Ok(()), pull)
    }

    /// Runs `order` once and `fetch` for each node, all at the same time.
    fn measure(
        &mut self,
        content: &Content,
        order: impl FnOnce() -> Result<()> + Send,
        fetch: impl Fn(&Peer) -> Result<()> + Sync,
    ) -> Result<Run> {
        let least = self.least(content);
        let Self { lab, plan, swarm, nodes } = self;
        nix::unistd::sync();
        let (entered, received, sent) =
            (swarm.zones.entered()?, received_by(nodes)?, sent_by(&swarm.schedulers)?);
        let (ticks, began, mut midway) = (Ticks::now()?, Instant::now(), plan.midway);
        let timed = &|node: &Peer| fetch(node).map(|()| began.elapsed().as_secs_f64());
        let mut samples = Vec::new();
        let (node_seconds, cpu_busy) = std::thread::scope(|scope| {
            let ordered = scope.spawn(order);
            let fetches: Vec<_> = nodes.iter().map(|node| scope.spawn(move || timed(node))).collect();
            while !fetches.iter().all(|fetch| fetch.is_finished()) {
                std::thread::sleep(SAMPLE_EVERY);
                let received = since(received_by(nodes)?, &received);
                samples.push(Sample { seconds: began.elapsed().as_secs_f64(), received });
                if let Some(change) = midway.take_if(|_| began.elapsed() >= least.mul_f64(MIDWAY)) {
                    change.apply(lab, swarm, &sent)?;
                }
            }
            let cpu_busy = Ticks::now()?.busy_since(ticks);
            ordered.join().expect("it does not panic")?;
            let seconds = fetches.into_iter().map(|fetch| fetch.join().expect("it does not panic"));
            anyhow::Ok((seconds.collect::<Result<_>>()?, cpu_busy))
        })?;
        Ok(Run {
            cluster: plan.to_string(),
            content: content.kind,
            bytes: content.bytes,
            least_seconds: least.as_secs_f64(),
            node_seconds,
            origin_bytes: 0,
            entered_zone_bytes: since(swarm.zones.entered()?, &entered),
            cpu_busy,
            samples,
        })
    }

    /// The time that the content's bytes take on one link.
    fn least(&self, content: &Content) -> Duration {
        Duration::from_secs_f64(content.bytes as f64 * 8.0 / (f64::from(self.plan.rate) * 1e6))
    }
}

impl Midway {
    fn apply(self, lab: &Lab, swarm: &mut Swarm, sent_before: &[u64]) -> Result<()> {
        if self != Self::Add {
            let sent = since(sent_by(&swarm.schedulers)?, sent_before);
            let owner = swarm.schedulers.iter().zip(sent).max_by_key(|(_, sent)| *sent);
            owner.context("the cluster has no scheduler")?.0.daemon.kill()?;
        }
        if self == Self::Kill { Ok(()) } else { swarm.add_scheduler(lab) }
    }
}

fn received_by(nodes: &[Peer]) -> Result<Vec<u64>> {
    nodes.iter().map(|node| node.host.received_bytes()).collect()
}

fn sent_by(schedulers: &[Service]) -> Result<Vec<u64>> {
    schedulers.iter().map(|scheduler| scheduler.host().sent_bytes()).collect()
}

fn since(now: Vec<u64>, before: &[u64]) -> Vec<u64> {
    now.into_iter().zip(before).map(|(now, before)| now - before).collect()
}
