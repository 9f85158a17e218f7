//! Random reads by several processes, in each way that the kernel has, on a node whose store cannot keep what they read.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{lazily, on_demand};
use d7y_rig::client::{Ctr, Reference};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::command::command;
use d7y_rig::host::Link;
use d7y_rig::image::{Data, Files, Image};
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::places::make_dir;

/// For each of three faults one file for each reader, which nobody on the node has touched before.
pub const FILES: Files = Files { count: 3 * READERS, bytes: 600_001, series: 0 };
/// As many as the script has ways to read.
const READERS: u32 = 6;
const SCRIPT: &str = include_str!("reads.py");
/// A read that hangs ends at its own deadline before that.
const ENDED: Duration = Duration::from_secs(150);

pub fn image(lab: &Lab) -> Result<Image> {
    Ok(Data::make(lab, "data", "true", FILES)?.image)
}

/// Another node is to offer wrong bytes all the time: while nobody else is there, while the seed is killed and started again, and while the
/// node's own peer is.
pub fn under_faults(
    lab: &Lab,
    cluster: &mut Cluster,
    driver: &str,
    image: &Reference,
    seed: u64,
) -> Result<()> {
    let name = format!("small-{driver}");
    // Only containerd 2.x pulls every format.
    let containerd = lab.places.containerd_2().unwrap_or_default();
    let extra = Extra { containerd, ..on_demand(driver, &["store.limit=4MiB"]) };
    let mut node = cluster.node(lab, &name, Link(None), &extra)?;
    let held = Ctr.hold(&node.node, &lazily(image), &name)?;
    let mut rounds = Rounds { lab, name, root: held.rootfs.clone(), seed, done: 0 };
    let address = node.peer.service.address();
    let counted = |name| Samples::of(address).map_or(0.0, |samples| samples.sum(name, &[]));
    cluster.seed.service.daemon.kill()?;
    let seed_returns = || {
        let lied_to =
            node.peer.service.daemon.wait_ready(ENDED, || counted("d7y_peer_rejected_chunks_total") > 0.0);
        lied_to.context("no wrong byte has come")?;
        cluster.seed.service.restart(lab)
    };
    rounds.during(seed_returns).context("while only a liar is there")?;
    rounds.during(|| cluster.seed.service.restart_with(lab, &[])).context("while the seed dies")?;
    ensure!(counted("d7y_peer_store_full_total") > 0.0, "the store has kept all");
    rounds.during(|| node.peer.service.restart_with(lab, &[])).context("while the node's peer dies")?;
    held.end();
    node.peer.service.daemon.kill().map(drop)
}

struct Rounds<'a> {
    lab: &'a Lab,
    name: String,
    root: PathBuf,
    seed: u64,
    done: u32,
}

impl Rounds<'_> {
    /// The readers begin before the fault, and go on until it is over and each has read all of its file.
    fn during(&mut self, fault: impl FnOnce() -> Result<()>) -> Result<()> {
        let name = format!("{}-reads{}", self.name, self.done);
        let local = self.lab.dir().join(&name);
        make_dir(local.join("data"))?;
        for number in self.done * READERS..(self.done + 1) * READERS {
            fs::write(local.join(Files::name(number)), FILES.content(number))?;
        }
        self.done += 1;
        let mut python = command("/usr/bin/python3", ["-c", SCRIPT, &self.seed.to_string()]);
        let readers = self.lab.start(&name, python.arg(&self.root).arg(&local))?;
        readers.wait_ready(ENDED, || local.join("begun").exists())?;
        fault()?;
        fs::write(local.join("over"), "")?;
        ensure!(readers.wait(ENDED)?.success(), "{}", readers.log_tail());
        Ok(())
    }
}
