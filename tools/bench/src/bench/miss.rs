//! The time of one read that misses: from a container's root through FUSE, snapshotter and peer to a seed, and back.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{Figures, percentile};
use d7y_rig::client::{Client, Ctr};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::daemon::Daemon;
use d7y_rig::dice::Dice;
use d7y_rig::host::Link;
use d7y_rig::image::{Data, Files};
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::progress::step;

/// So large that what the kernel reads ahead in one file is nothing of the next.
const FILE_BYTES: usize = 256 << 10;
/// From the beginning of each file.
const READ_BYTES: usize = 4096;
/// Between two reads: threads are asleep again, as at a miss that comes alone.
const REST: Duration = Duration::from_millis(2);
/// Of the reads; the start of the container has brought the beginning of a file or two.
const LEAST_MISSES: f64 = 0.9;
const PATIENCE: Duration = Duration::from_secs(300);

/// Measure reads of a lazily mounted image that miss, one at a time, with a seed on a link without a limit
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Each of a file of its own
    #[arg(long, default_value_t = 500)]
    reads: u32,
}

/// Runs the bench.
///
/// # Errors
/// The container does not start, or a read fails.
pub fn run(options: &Options) -> Result<()> {
    Lab::run(|lab| measure(lab, options.reads))
}

fn measure(lab: &Lab, reads: u32) -> Result<()> {
    let cluster = step("a cluster", || Cluster::managed(lab, Link(None)))?;
    let set = |option: &str| vec!["--set".to_owned(), option.to_owned()];
    let (peer, snapshotter) = (set("fetch.background=false"), set("trace.window=0s"));
    let node = cluster.node(lab, "node", Link(None), &Extra { peer, snapshotter, ..Extra::default() })?;
    let data = step("an image", || Data::idle(lab, "miss", reads, FILE_BYTES))?;
    let wanted = cluster.registry.offer(&data.image, "miss")?;
    // A node that asks while the seed still reads is sent all of it.
    let jobs = Jobs::of(cluster.manager.as_ref().context("the cluster has a manager")?);
    step("the seed reads it", || {
        jobs.preheat_on("all-seeds", &wanted.reference, Instant::now() + PATIENCE, |_| ())
    })?;
    let started = Ctr.start(&node.node, &wanted, "miss")?;
    started.first_output(PATIENCE)?;
    let misses = || {
        let samples = Samples::of(node.snapshotter.address())?;
        anyhow::Ok(samples.sum("d7y_snapshotter_reads_total", &[("result", "Miss")]))
    };
    let (misses_before, received) = (misses()?, node.peer.received()?);
    let daemons = [&node.snapshotter.daemon, &node.peer.service.daemon, &cluster.seed.service.daemon];
    let before = daemons.map(Switches::of);
    let micros = read_each(&started.rootfs, data.files())?;
    let switches = [0, 1, 2].map(|at| Switches::of(daemons[at]).since(&before[at]) as f64);
    let misses = misses()? - misses_before;
    ensure!(misses >= f64::from(reads) * LEAST_MISSES, "only {misses} of {reads} reads have missed");
    let fetched_kib = node.peer.received()?.since(received).total() as f64 / 1024.0;
    let mut figures = Figures::new("miss", &lab.places)?;
    let sample = [
        ("misses", misses),
        ("KiB fetched a read", fetched_kib / f64::from(reads)),
        ("p50 µs", percentile(micros.iter().copied(), 50)),
        ("p99 µs", percentile(micros, 99)),
        // A thread that went to sleep has to be woken, which is a hop.
        ("switches a miss: snapshotter", switches[0] / misses),
        ("peer", switches[1] / misses),
        ("seed", switches[2] / misses),
    ];
    figures.add(format!("{reads} reads"), &sample).map(|()| figures.print())
}

/// The microseconds of each read; in no order, so that the peer reads nothing ahead.
fn read_each(root: &Path, files: Files) -> Result<Vec<f64>> {
    let mut order: Vec<u32> = (0..files.count).collect();
    Dice::new(1).shuffle(&mut order);
    let beginnings = Files { bytes: READ_BYTES, ..files };
    let read = |number| {
        let (file, mut bytes) = (File::open(root.join(Files::name(number)))?, vec![0; READ_BYTES]);
        std::thread::sleep(REST);
        let began = Instant::now();
        file.read_exact_at(&mut bytes, 0)?;
        let micros = began.elapsed().as_secs_f64() * 1e6;
        ensure!(bytes == beginnings.content(number), "wrong bytes in {}", Files::name(number));
        Ok(micros)
    };
    order.into_iter().map(read).collect()
}

/// The voluntary context switches of each thread of a process. Those of a thread that has ended are not known.
struct Switches(HashMap<std::ffi::OsString, u64>);

impl Switches {
    fn of(daemon: &Daemon) -> Self {
        let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid())).into_iter().flatten().flatten();
        let counts = threads.filter_map(|thread| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
            Some((thread.file_name(), count.trim().parse().ok()?))
        });
        Self(counts.collect())
    }

    fn since(&self, earlier: &Self) -> u64 {
        let before = |thread| earlier.0.get(thread).copied().unwrap_or(0);
        self.0.iter().map(|(thread, count)| count.saturating_sub(before(thread))).sum()
    }
}
