//! The file loads of a running container whose image is complete, with each driver beside overlayfs.
//!
//! Layers never use FUSE passthrough, so the FUSE driver takes the same path on kernels with and without it.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr, Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{command, output};
use d7y_rig::host::Link;
use d7y_rig::image::recipe::{Recipe, SERVICE};
use d7y_rig::image::{Content, Image, assemble, noise, obtain};
use d7y_rig::lab::Lab;
use d7y_rig::measure::{FIRST_OUTPUT, drop_caches};
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::places::{Places, make_dir};
use d7y_rig::progress::step;

use super::Figures;

/// The first release of the demo's service, which has Python with NumPy and pandas.
const PYTHON: Recipe = Recipe { name: "pandas", versions: SERVICE.versions.split_at(1).0, ..SERVICE };
const SCRIPT: &str = include_str!("../../images/running.py");
const LOADS: [&str; 4] = ["imports", "stat", "sequential", "mmap"];
const COMMAND: [&str; 3] = ["sh", "-c", "python3 /running.py imports && exec sleep 3600"];
/// A warm figure is the fastest of this many runs, because each lasts only a fraction of a second.
const WARM_RUNS: usize = 3;
/// The deadline for an image to become complete, and for its trace.
const SETTLING: Duration = Duration::from_secs(120);

/// Measure imports, stat, sequential reads and mmap in a running container on a complete image, beside overlayfs
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Drivers to measure
    #[arg(long, value_delimiter = ',', default_values = ["fuse", "erofs"], value_parser = ["fuse", "erofs"])]
    drivers: Vec<String>,
    /// Loads to measure
    #[arg(long, value_delimiter = ',', default_values = LOADS, value_parser = LOADS)]
    loads: Vec<String>,
    /// Size of the file that is read in order and through mmap
    #[arg(long, default_value_t = 512)]
    file_mib: usize,
    /// Number of rounds, each of which measures everything once
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

/// A running container of the image, on overlayfs or with one driver.
struct Subject {
    name: String,
    node: Node,
    wanted: Wanted,
    container: Started,
}

/// Runs the benchmark and prints its table.
///
/// # Errors
/// The image cannot be built, or a container fails.
pub fn run(options: &Options) -> Result<()> {
    let mut figures = Figures::new("running", &Places::find()?)?;
    Lab::run(|lab| {
        let image = step("the image", || make_image(lab, options.file_mib))?;
        let cluster = Cluster::start(lab, Link(None))?;
        let wanted = cluster.registry.offer(&image, "app")?;
        let mut nodes = Vec::new();
        for driver in &options.drivers {
            let node = cluster.node(lab, driver, Link(None), &settings(driver))?;
            step(driver, || complete(&node, nodes.first().unwrap_or(&node), &image, &wanted))?;
            nodes.push(node);
        }
        let plain = Wanted { snapshotter: Snapshotter::Overlayfs, ..wanted.clone() };
        let host = lab.host("plain", Link(None))?;
        let baseline = Node::plain(lab, host, &Extra::default().containerd, &wanted.reference.registry)?;
        let mut subjects = vec![Subject::start("overlayfs", &baseline, &plain)?];
        for (driver, node) in options.drivers.iter().zip(&nodes) {
            subjects.push(Subject::start(driver, &node.node, &wanted)?);
        }
        for round in 0..options.rounds {
            let mut compare = |row: &str, measure: &dyn Fn(&Subject) -> Result<f64>| {
                compare(&mut figures, row, &subjects, round, measure)
            };
            compare("warm start", &|subject| fastest(|| subject.start_another()))?;
            for load in &options.loads {
                compare(&format!("{load}, cold"), &|subject| {
                    drop_caches();
                    subject.load(load)
                })?;
                compare(&format!("{load}, warm"), &|subject| fastest(|| subject.load(load)))?;
            }
        }
        Ok(())
    })?;
    figures.print();
    Ok(())
}

impl Subject {
    fn start(name: &str, node: &Node, wanted: &Wanted) -> Result<Self> {
        let container = Ctr.start(node, wanted, "running")?;
        container.first_output(FIRST_OUTPUT)?;
        Ok(Self { name: name.to_owned(), node: node.clone(), wanted: wanted.clone(), container })
    }

    /// Returns the seconds until a second container has done its imports.
    fn start_another(&self) -> Result<f64> {
        Ok(Ctr.start(&self.node, &self.wanted, "another")?.first_output(FIRST_OUTPUT)?.after.as_secs_f64())
    }

    /// Returns the seconds that the script has measured in the container.
    fn load(&self, load: &str) -> Result<f64> {
        let mut exec = self.node.of_pods().ctr(&["tasks", "exec", "--exec-id", load, &self.container.id]);
        let printed = output(exec.args(["python3", "/running.py", load]))?;
        printed.trim().parse().with_context(|| format!("the load {load} printed {printed:?}"))
    }
}

/// Adds one row for each driver. Each round begins with another subject, and overlayfs is the first of the list.
fn compare(
    figures: &mut Figures,
    row: &str,
    subjects: &[Subject],
    round: usize,
    measure: &dyn Fn(&Subject) -> Result<f64>,
) -> Result<()> {
    let mut seconds = vec![0.0; subjects.len()];
    for at in (0..subjects.len()).map(|turn| (turn + round) % subjects.len()) {
        seconds[at] = measure(&subjects[at])?;
    }
    for (subject, own) in subjects.iter().zip(&seconds).skip(1) {
        let sample = [("d7y, s", *own), ("overlayfs, s", seconds[0]), ("ratio", own / seconds[0])];
        figures.add(format!("{}: {row}", subject.name), &sample)?;
    }
    Ok(())
}

/// One further run comes first, and fills the caches.
fn fastest(run: impl Fn() -> Result<f64>) -> Result<f64> {
    run()?;
    (0..WARM_RUNS).try_fold(f64::MAX, |fastest, _| Ok(fastest.min(run()?)))
}

fn settings(driver: &str) -> Extra {
    let settings = [&format!("driver={driver}"), "trace.window=5s", "containerd.fetchLayersIn=[]"];
    Extra { snapshotter: settings.map(|it| format!("--set={it}")).into(), ..Extra::default() }
}

/// Waits for the whole image, and for the trace that the first node records. Without it, the EROFS driver would still read through FUSE.
fn complete(node: &D7yNode, recorder: &D7yNode, image: &Image, wanted: &Wanted) -> Result<()> {
    let first = Ctr.start(&node.node, wanted, "first")?;
    first.first_output(FIRST_OUTPUT)?;
    node.peer.wait_complete(image, SETTLING)?;
    let trace = recorder.peer.store().join("traces").join(image.digest.trim_start_matches("sha256:"));
    recorder.peer.service.daemon.wait_ready(SETTLING, || trace.exists()).context("no trace is recorded")
}

/// The Python image, and one more layer with the script and a file of noise.
fn make_image(lab: &Lab, file_mib: usize) -> Result<Image> {
    let python = obtain(lab, &PYTHON)?.remove(0);
    let gunzip = |(digest, _): &(String, u64)| {
        let tar = command("gzip", ["-dc"]).arg(python.blob(digest)).output()?;
        ensure!(tar.status.success(), "failed to decompress the layer {digest}");
        Ok(tar.stdout)
    };
    let tars = python.layers.iter().map(gunzip).collect::<Result<Vec<_>>>()?;
    let top = lab.dir().join("top");
    make_dir(&top)?;
    fs::write(top.join("running.py"), SCRIPT)?;
    fs::write(top.join("large"), noise(1, file_mib << 20))?;
    let layers = Vec::from_iter(tars.iter().map(|tar| Content::Tar(tar)).chain([Content::StoredTree(&top)]));
    assemble(lab, "running", &COMMAND, &layers)
}
