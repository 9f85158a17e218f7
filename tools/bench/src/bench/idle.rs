//! What each daemon holds in memory while nothing happens: before any image, and after one.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use super::figures::{Figures, Samples};
use d7y_rig::client::{self, Client, Started};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::host::Link;
use d7y_rig::image::{Content, Image, assemble, busybox, obtain, recipe};
use d7y_rig::lab::Lab;
use d7y_rig::measure::FIRST_OUTPUT;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::usage::{self, Memory, memory_of};

/// All of the image's data has to be on the node.
const COMPLETE: Duration = Duration::from_secs(600);
/// Of a small image.
const FILES: u32 = 2000;
/// Of very many files, above a shell.
const LAYERS: u32 = 16;

/// Measure the memory of idle daemons before and after an image, and the size of their programs
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Seconds without work before each look
    #[arg(long, default_value_t = 30)]
    settle: u64,
    /// Number of rounds, each with a new cluster
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Small images, each of 2,000 files, that are run one after the other before a last look
    #[arg(long, default_value_t = 0)]
    images: u32,
    /// Files in each of 16 layers of an image that is run last
    #[arg(long, default_value_t = 0)]
    files: u32,
}

/// Runs the bench.
///
/// # Errors
/// A daemon does not come up, or the image does not run.
pub fn run(options: &Options) -> Result<Samples> {
    let mut figures = Figures::new("idle", &Places::find()?)?;
    (0..options.rounds).try_for_each(|_| Lab::run(|lab| measure(lab, options, &mut figures)))?;
    Ok(figures.finish())
}

fn measure(lab: &Lab, options: &Options, figures: &mut Figures) -> Result<()> {
    let image =
        step("the image", || obtain(lab, &recipe::SERVICE))?.into_iter().next().context("no image")?;
    let cluster = Cluster::managed(lab, Link(None))?;
    let node = cluster.node(lab, "node", Link(None), &Extra::default())?;
    let stage = Stage { lab, cluster: &cluster, client: &*client::usual(&lab.places), node: &node };
    let mut look = |when| {
        std::thread::sleep(Duration::from_secs(options.settle));
        stage.record(when, figures)
    };
    look("after start")?;
    step("run the image", || {
        stage.start(&image, "app").and_then(|_running| node.peer.wait_complete(&image, COMPLETE))
    })?;
    look("after an image")?;
    if options.images > 0 {
        step("run many images", || (0..options.images).try_for_each(|n| stage.run_small(n)))?;
        look("after many")?;
    }
    if options.files > 0 {
        step("run an image of many files", || stage.run_large(options.files))?;
        look("after many files")?;
    }
    Ok(())
}

/// Where the images run.
struct Stage<'a> {
    lab: &'a Lab,
    cluster: &'a Cluster,
    client: &'a dyn Client,
    node: &'a D7yNode,
}

impl Stage<'_> {
    fn run_small(&self, number: u32) -> Result<()> {
        let name = format!("small-{number}");
        let tree = busybox(self.lab, &name)?;
        for file in 0..FILES {
            fs::write(tree.join(format!("etc/file-{number}-{file}")), file.to_string())?;
        }
        self.run(&name, &[Content::Tree(&tree)])?;
        fs::remove_dir_all(tree).context("what was packed stays")
    }

    fn run_large(&self, files: u32) -> Result<()> {
        let tree = busybox(self.lab, "large")?;
        let above = (1..=LAYERS).map(|layer| Content::Files { layer, count: files });
        let layers: Vec<_> = std::iter::once(Content::Tree(&tree)).chain(above).collect();
        self.run("large", &layers)
    }

    fn run(&self, name: &str, layers: &[Content<'_>]) -> Result<()> {
        self.start(&assemble(self.lab, name, &["echo", "up"], layers)?, "small").map(drop)
    }

    fn start(&self, image: &Image, repository: &str) -> Result<Started> {
        let wanted = self.cluster.registry.offer(image, repository)?;
        let started = self.client.start(&self.node.node, &wanted, &image.tag)?;
        started.first_output(FIRST_OUTPUT).map(|_| started)
    }

    fn record(&self, when: &str, figures: &mut Figures) -> Result<()> {
        let Self { cluster, node, .. } = self;
        let manager = cluster.manager.as_ref().context("the cluster has a manager")?;
        for (service, target_mib) in [
            (&node.peer.service, 40.0),
            (&cluster.seed.service, 40.0),
            (&node.snapshotter, 25.0),
            (&cluster.scheduler, 30.0),
            (&manager.service, 80.0),
        ] {
            let (daemon, mib) = (&service.daemon, |bytes| bytes as f64 / f64::from(1 << 20));
            let Memory { rss_bytes, pss_bytes } = memory_of(daemon)?;
            let sample = [
                ("RSS MiB", mib(rss_bytes)),
                ("target", target_mib),
                ("PSS MiB", mib(pss_bytes)),
                ("peak MiB", mib(usage::of([daemon]).peak_memory_bytes)),
                ("program MB", fs::metadata(format!("/proc/{}/exe", daemon.pid()))?.len() as f64 / 1e6),
            ];
            figures.add(format!("{}, {when}", daemon.name()), &sample)?;
        }
        Ok(())
    }
}
