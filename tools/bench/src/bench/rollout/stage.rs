//! One lab of `bench rollout`: its registry, its links, and the measurement of one start.

use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::origin::{LOGIN, Origin, PRIVATE, PUBLIC};
use super::rows::SECONDS;
use crate::bench::figures::{Figure, Figures};
use d7y_rig::client::{Client, Cri, Ctr, Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::daemon::Daemon;
use d7y_rig::delay::{add_round_trip, add_round_trip_to};
use d7y_rig::host::{Host, Link};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::manager::Manager;
use d7y_rig::node::{Containerd, Node, Snapshotter};
use d7y_rig::usage;

/// For one start or download. The CUDA image needs nine minutes at 100 Mbit/s.
pub const TIMEOUT: Duration = Duration::from_secs(1800);

/// The link of each node and of the seed.
#[derive(Clone, Copy)]
pub struct Network {
    pub link: Link,
    pub round_trip: Option<Duration>,
    /// Applies only to the connections to the registry, and only without `round_trip`.
    pub registry_round_trip: Option<Duration>,
}

pub struct Stage<'a> {
    pub lab: &'a Lab,
    pub origin: Origin,
    pub containerd: Containerd,
    network: Network,
}

/// A node, and what is asked of it.
pub struct Start<'a> {
    pub node: &'a Node,
    pub snapshotter: Snapshotter,
    pub image: &'a Image,
    pub is_private: bool,
    /// The daemons whose CPU time is shown, besides containerd.
    pub daemons: Vec<&'a Daemon>,
}

/// A start whose container may still run.
pub struct Measured {
    pub seconds: f64,
    pub received_bytes: u64,
    figures: Vec<Figure>,
    cpu: String,
    _container: Started,
}

impl<'a> Stage<'a> {
    /// Publishes the first of the images.
    pub fn new(lab: &'a Lab, images: &[Image], network: Network) -> Result<Self> {
        let containerd = lab.places.containerd_2().context("containerd 2 is not built; it needs Go")?;
        let origin = Origin::start(lab, images)?;
        origin.publish(&images[0])?;
        Ok(Self { lab, origin, containerd, network })
    }

    /// Starts a manager, a scheduler and a seed.
    pub fn cluster(&self) -> Result<Cluster<()>> {
        let manager = Manager::start(self.lab, &self.origin.host())?;
        let cluster = Cluster::around(self.lab, ((), self.origin.host()), Some(manager), self.network.link)?;
        self.delay(&cluster.seed.host).map(|()| cluster)
    }

    pub fn node(&self, cluster: &Cluster<()>, name: &str, extra: Extra) -> Result<D7yNode> {
        let extra = Extra { containerd: self.containerd.clone(), ..extra };
        let node = cluster.node(self.lab, name, self.network.link, &extra)?;
        self.delay(&node.node.host).map(|()| node)
    }

    /// A node without d7y.
    pub fn plain_node(&self, name: &str) -> Result<Node> {
        let host = self.lab.host(name, self.network.link)?;
        self.delay(&host)?;
        Node::plain(self.lab, host, &self.containerd, &self.origin.host())
    }

    /// Pulls a missing image as the kubelet does, and waits for the application's first output.
    pub fn start(&self, start: &Start<'_>) -> Result<Measured> {
        self.start_after(start, || Ok(()))
    }

    /// As [`Stage::start`], immediately after `wait` has returned.
    pub fn start_after(&self, start: &Start<'_>, wait: impl FnOnce() -> Result<()>) -> Result<Measured> {
        let Start { node, snapshotter, image, is_private, .. } = *start;
        let reference = self.origin.reference(if is_private { PRIVATE } else { PUBLIC }, &image.tag);
        let wanted = Wanted { reference, snapshotter };
        let cri = Cri { secret: is_private.then_some(LOGIN), if_not_present: true, ..Cri::default() };
        let daemons: Vec<_> = start.daemons.iter().copied().chain([&node.containerd]).collect();
        let cpu = || daemons.iter().map(|&it| usage::of([it]).cpu_seconds).collect::<Vec<_>>();
        let counts = || {
            anyhow::Ok([
                node.host.received_bytes()?,
                self.origin.sent_bytes()?,
                self.origin.requests()? as u64,
            ])
        };
        // This call also waits for a containerd that has just started.
        if !cri.images(node)?.iter().any(|known| image.id().is_ok_and(|id| id == known.id)) {
            cache_blobs(image)?;
        }
        nix::unistd::sync();
        wait()?;
        let (cpu_before, before, began) = (cpu(), counts()?, Instant::now());
        cri.pull(node, &wanted)?;
        let pulling = began.elapsed();
        let container = Ctr.start(node, &wanted, &image.tag)?;
        let seconds = (pulling + container.first_output(TIMEOUT)?.after).as_secs_f64();
        let (spent, after) = (cpu().into_iter().zip(cpu_before).map(|(now, then)| now - then), counts()?);
        let [received_bytes, sent, requests] = [0, 1, 2].map(|at| after[at] - before[at]);
        let peaks = start.daemons.iter().map(|&it| usage::of([it]).peak_memory_bytes);
        let figures = vec![
            (SECONDS, seconds),
            ("pull s", pulling.as_secs_f64()),
            ("node's MB", received_bytes as f64 / 1e6),
            ("registry's MB", sent as f64 / 1e6),
            ("requests", requests as f64),
            ("CPU s", spent.clone().sum()),
            ("peak MiB", peaks.max().map_or(f64::NAN, |bytes| (bytes >> 20) as f64)),
        ];
        let busy = daemons.iter().zip(spent).filter(|(_, spent)| *spent >= 0.1);
        let cpu: Vec<_> = busy.map(|(daemon, spent)| format!("{} {spent:.1}", daemon.name())).collect();
        Ok(Measured { seconds, received_bytes, figures, cpu: cpu.join(", "), _container: container })
    }

    /// Records the faster of two starts of an image that the node has. The first of them may still fill the page cache.
    pub fn warm(&self, step: &str, start: &Start<'_>, figures: &mut Figures) -> Result<()> {
        let once = || self.start(start).map(|it| (it.seconds, it.figures, it.cpu));
        let (one, other) = (once()?, once()?);
        let (_, values, cpu) = if one.0 < other.0 { one } else { other };
        record(step, &values, &cpu, figures)
    }

    fn delay(&self, host: &Host) -> Result<()> {
        match (self.network.round_trip, self.network.registry_round_trip) {
            (Some(delay), _) => add_round_trip(host, delay),
            (None, Some(delay)) => add_round_trip_to(host, self.origin.address(), delay),
            (None, None) => Ok(()),
        }
    }
}

impl<'a> Start<'a> {
    pub fn plain(node: &'a Node, image: &'a Image) -> Self {
        Self { node, snapshotter: Snapshotter::Overlayfs, image, is_private: false, daemons: Vec::new() }
    }

    pub fn lazy(cluster: &'a Cluster<()>, node: &'a D7yNode, image: &'a Image) -> Self {
        let daemons = vec![&cluster.seed.service.daemon, &node.peer.service.daemon, &node.snapshotter.daemon];
        Self { snapshotter: Snapshotter::D7y, daemons, ..Self::plain(&node.node, image) }
    }

    /// Waits until the node has the whole image, and until the daemons are idle.
    pub fn settle(&self, node: &D7yNode) -> Result<()> {
        const IDLE_FOR: Duration = Duration::from_secs(2);
        const IDLE_CPU_SECONDS: f64 = 0.1;
        let deadline = Instant::now() + TIMEOUT;
        let cpu = || usage::of(self.daemons.iter().copied()).cpu_seconds;
        loop {
            let (was_done, before) = (node.peer.share_present(self.image)? >= 1.0, cpu());
            std::thread::sleep(if was_done { IDLE_FOR } else { IDLE_FOR / 4 });
            if was_done && cpu() - before < IDLE_CPU_SECONDS {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{} has not settled after {TIMEOUT:?}", node.peer.host.name);
        }
    }
}

impl Measured {
    /// Prints the start and saves it.
    pub fn record(&self, step: &str, figures: &mut Figures) -> Result<()> {
        record(step, &self.figures, &self.cpu, figures)
    }
}

fn record(step: &str, values: &[Figure], cpu: &str, figures: &mut Figures) -> Result<()> {
    let shown = values.iter().filter(|(_, value)| value.is_finite());
    let shown: Vec<_> =
        shown.map(|(title, value)| format!("{} {title}", (value * 100.0).round() / 100.0)).collect();
    println!("{step}: {} ({cpu})", shown.join(", "));
    figures.add(step, values)
}

/// The registry shares the disk with the nodes, so it must send from the page cache, whichever system comes first.
pub fn cache_blobs(image: &Image) -> Result<()> {
    for (digest, _) in &image.layers {
        let mut blob = std::io::BufReader::with_capacity(1 << 20, File::open(image.blob(digest))?);
        std::io::copy(&mut blob, &mut std::io::sink())?;
    }
    Ok(())
}
