//! An image's starts with d7y, beside overlayfs: the first in the cluster, on a second node, and warm. Then warm reads of its files.
//!
//! Each system has a lab of its own in each round, and the systems alternate, so that noise falls on both.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::builder::PossibleValuesParser;

use super::kernels::{Files, Kernel, read_all};
use super::{Figures, seconds};
use crate::measure::{self, FIRST_OUTPUT, Run, drop_caches};
use crate::rig::client::{self, Client, Started, Wanted};
use crate::rig::cluster::{Cluster, D7yNode, Extra};
use crate::rig::daemon::Daemon;
use crate::rig::host::Link;
use crate::rig::image::recipe::{LEARN, SERVICE};
use crate::rig::image::{Image, obtain};
use crate::rig::lab::Lab;
use crate::rig::node::{Containerd, Node, Snapshotter};
use crate::rig::places::Places;
use crate::rig::registry::Registry;
use crate::rig::usage;

/// The seed's link is not what is measured here.
const SEED: Link = Link(Some(1000));
/// Between a container's end and the next warm start.
const PAUSE: Duration = Duration::from_secs(2);

/// Measure cold starts, warm starts and warm reads, with and without d7y
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Rounds; each measures everything once
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// The nodes' links, in Mbit/s
    #[arg(long, value_delimiter = ',', default_values_t = [100, 500])]
    rates: Vec<u32>,
    /// service is the demo's image, and learn the one that was compared with other snapshotters
    #[arg(long, value_delimiter = ',', default_values = IMAGES, value_parser = PossibleValuesParser::new(IMAGES))]
    images: Vec<String>,
    /// Warm starts of each system in a round
    #[arg(long, default_value_t = 1)]
    warm_starts: u32,
    /// Passes over all kinds of warm reads in a round
    #[arg(long, default_value_t = 0)]
    warm_reads: u32,
}

const IMAGES: [&str; 2] = [SERVICE.name, LEARN.name];

/// Runs the bench.
///
/// # Errors
/// A start failed; what was measured before is kept.
pub fn run(options: &Options) -> Result<()> {
    let places = Places::find()?;
    let (client, mut figures) = (client::usual(&places), Figures::new("cold-start", &places)?);
    let recipes = [SERVICE, LEARN].into_iter().filter(|recipe| options.images.contains(&recipe.name.into()));
    for recipe in (0..options.runs).flat_map(|_| recipes.clone()) {
        let image = Lab::run(|lab| obtain(lab, &recipe))?.into_iter().next().context("no image")?;
        for &rate in &options.rates {
            let (case, link) = (format!("{}, {rate} Mbit/s", recipe.name), Link(Some(rate)));
            let mut round =
                Round { client: &*client, image: &image, case, figures: &mut figures, baseline: None };
            Lab::run(|lab| round.overlayfs(lab, link))?;
            Lab::run(|lab| round.d7y(lab, link, options))?;
        }
    }
    figures.print();
    Ok(())
}

struct Round<'a> {
    client: &'a dyn Client,
    image: &'a Image,
    case: String,
    figures: &'a mut Figures,
    /// The seconds of overlayfs until the first output, and until all files were read.
    baseline: Option<[f64; 2]>,
}

/// What follows the first output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    ReadAll,
    End,
}

impl Round<'_> {
    fn overlayfs(&mut self, lab: &Lab, link: Link) -> Result<()> {
        let (registry, image) = (Registry::start(lab)?, self.image);
        let wanted = Wanted { snapshotter: Snapshotter::Overlayfs, ..registry.offer(image, "app")? };
        let node = Node::plain(lab, lab.host("plain", link)?, &Containerd::Packaged, registry.host())?;
        let run = Run {
            node: &node,
            peer: None,
            image,
            wanted,
            container: "cold".into(),
            counter: &registry.counter,
        };
        self.cold("overlayfs", &run, &[], Then::ReadAll)
    }

    fn d7y(&mut self, lab: &Lab, link: Link, options: &Options) -> Result<()> {
        let cluster = Cluster::start(lab, SEED)?;
        let wanted = cluster.registry.offer(self.image, "app")?;
        let node = |name| cluster.node(lab, name, link, &Extra::default());
        let (first, second) = (node("first")?, node("second")?);
        // If the first node read every file, its access trace would say that the application needs them all.
        for (system, node, then) in
            [("d7y, first ever", &first, Then::End), ("d7y, second node", &second, Then::ReadAll)]
        {
            let run = Run::on(node, self.image, &wanted, &cluster.registry.counter);
            self.cold(system, &run, &[&node.peer.service.daemon, &node.snapshotter.daemon], then)?;
        }
        self.warm(&second, &wanted, options)
    }

    /// `own` has d7y's daemons on the node.
    fn cold(&mut self, system: &str, run: &Run<'_>, own: &[&Daemon], then: Then) -> Result<()> {
        drop_caches();
        let usage = || usage::of(own.iter().copied().chain([&run.node.containerd]));
        let before = usage().cpu_seconds;
        let measured = measure::run(self.client, run)?;
        let (first, cpu_seconds) = (measured.first.after.as_secs_f64(), usage().cpu_seconds - before);
        let reading =
            if then == Then::ReadAll { seconds(|| read_all(&measured.started.rootfs))? } else { f64::NAN };
        let [first_baseline, sum_baseline] = *self.baseline.get_or_insert([first, first + reading]);
        let (until_first, in_all) = (&measured.until_first, measure::settled(run, &measured)?);
        let figures = [
            ("first output s", first),
            ("x overlayfs", first / first_baseline),
            ("then read all s", reading),
            ("sum x overlayfs", (first + reading) / sum_baseline),
            ("registry MB until output", until_first.registry.body_bytes as f64 / 1e6),
            ("in all", in_all.registry.body_bytes as f64 / 1e6),
            ("requests", until_first.registry.requests as f64),
            (
                "peers' MB until output",
                (until_first.received.seed_bytes + until_first.received.node_bytes) as f64 / 1e6,
            ),
            ("in all", (in_all.received.seed_bytes + in_all.received.node_bytes) as f64 / 1e6),
            ("present", measured.share_at_first),
            ("CPU s", cpu_seconds),
            ("peak MB", usage().peak_memory_bytes as f64 / 1e6),
            ("d7y's", usage::of(own.iter().copied()).peak_memory_bytes as f64 / 1e6),
        ];
        self.figures.add(format!("{}, {system}", self.case), &figures)
    }

    /// Both systems take turns on one node. The first warm start may meet other mounts than later ones, so it has a row of its own.
    fn warm(&mut self, node: &D7yNode, lazy: &Wanted, options: &Options) -> Result<()> {
        let (client, plain) = (self.client, Wanted { snapshotter: Snapshotter::Overlayfs, ..lazy.clone() });
        let start = |wanted: &Wanted| -> Result<(Started, f64)> {
            std::thread::sleep(PAUSE);
            let started = client.start(&node.node, wanted, wanted.snapshotter.name())?;
            started.first_output(FIRST_OUTPUT).map(|first| (started, first.after.as_secs_f64()))
        };
        node.node.host.limit(Link(None))?;
        node.peer.wait_complete(self.image, FIRST_OUTPUT)?;
        read_all(&start(&plain)?.0.rootfs)?;
        for turn in 0..options.warm_starts {
            let what = if turn == 0 { "first warm start, s" } else { "later warm starts, s" };
            self.pair(what, turn, [lazy, &plain], |wanted| Ok(start(wanted)?.1))?;
        }
        if options.warm_reads == 0 {
            return Ok(());
        }
        let containers = [start(lazy)?.0, start(&plain)?.0];
        let roots: [&Path; 2] = [&containers[0].rootfs, &containers[1].rootfs];
        let files = roots
            .into_iter()
            .try_for_each(|root| read_all(root).map(drop))
            .and_then(|()| Files::list(roots[1]))?;
        for (turn, kernel) in
            (0..options.warm_reads).flat_map(|turn| Kernel::ALL.map(|kernel| (turn, kernel)))
        {
            self.pair(kernel.name(), turn, roots, |root| kernel.rate(root, &files))?;
        }
        Ok(())
    }

    /// Measures d7y's side and that of overlayfs, in an order that changes with each turn.
    fn pair<T: Copy>(
        &mut self,
        what: &str,
        turn: u32,
        sides: [T; 2],
        measure: impl Fn(T) -> Result<f64>,
    ) -> Result<()> {
        let mut values = [0.0; 2];
        for side in [turn, turn + 1].map(|turn| turn as usize % 2) {
            values[side] = measure(sides[side]).with_context(|| what.to_owned())?;
        }
        let [d7y, overlayfs] = values;
        let figures = [("d7y", d7y), ("overlayfs", overlayfs), ("ratio", d7y / overlayfs)];
        self.figures.add(format!("{}, {what}", self.case), &figures)
    }
}
