//! One large image, from the pull to the application's first output, with containerd 2.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::recorder::{Recorder, Step};
use crate::rig::client::{self, Started, Wanted};
use crate::rig::cluster::{Cluster, D7yNode, Extra};
use crate::rig::daemon::Daemon;
use crate::rig::host::Link;
use crate::rig::image::Image;
use crate::rig::lab::Lab;
use crate::rig::node::{Node, Snapshotter};

const COLD: &str = "overlayfs";
const WARM: &str = "overlayfs, warm";
const FIRST_OUTPUT: Duration = Duration::from_secs(600);
/// Longer than the snapshotter records the reads of a start before it publishes them.
const TRACE_PUBLISHED: Duration = Duration::from_secs(12);

pub fn round(lab: &Lab, reference: &str, read: Option<&Path>, recorder: &mut Recorder) -> Result<()> {
    let containerd = lab.places.containerd_2().context("containerd 2 is not built; it needs Go")?;
    let (image, cluster) = (Image::import(lab, reference)?, Cluster::start(lab, Link(None))?);
    let (client, seed) = (client::usual(&lab.places), &cluster.seed.service.daemon);
    let node =
        |name, extra| cluster.node(lab, name, Link(None), &Extra { containerd: containerd.clone(), ..extra });
    let (plain, first) = (node("plain", Extra::default())?, node("first", Extra::default())?);
    let second = node("second", Extra::on_demand())?;
    let pushed = cluster.registry.push(&image.layout, &image.tag, "app")?;
    let run = |node: &Node, snapshotter, container| -> Result<Started> {
        let started = client.start(node, &Wanted { reference: pushed.parse()?, snapshotter }, container)?;
        started.first_output(FIRST_OUTPUT)?;
        Ok(started)
    };
    let step = |name, baseline| Step { name, baseline, bytes: image.blob_bytes() };

    for (name, container) in [(COLD, "cold"), (WARM, "warm")] {
        let start = || run(&plain.node, Snapshotter::Overlayfs, container);
        recorder.time(step(name, None), &[&plain.node.containerd], start)?.end();
    }
    let start = || run(&first.node, Snapshotter::D7y, "first");
    let started =
        recorder.time(step("d7y, first start in the cluster", Some(COLD)), &daemons(&first, seed), start)?;
    std::thread::sleep(TRACE_PUBLISHED);
    started.end();
    let start = || run(&second.node, Snapshotter::D7y, "second");
    let started = recorder.time(step("d7y, second node", Some(WARM)), &daemons(&second, seed), start)?;
    if let Some(path) = read {
        read_file(&started, path, &daemons(&second, seed), recorder)?;
    }
    started.end();
    Ok(())
}

/// The node fetches only what is read, so it lacks the parts of the file that the start did not use.
fn read_file(started: &Started, path: &Path, daemons: &[&Daemon], recorder: &mut Recorder) -> Result<()> {
    let path = started.rootfs.join(path.strip_prefix("/").unwrap_or(path));
    let file = File::open(&path).with_context(|| format!("failed to open {}", path.display()))?;
    let step = Step { name: "d7y, read a missing file", baseline: None, bytes: file.metadata()?.len() };
    let read = || Ok(std::io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut std::io::sink())?);
    recorder.time(step, daemons, read).map(drop)
}

fn daemons<'a>(node: &'a D7yNode, seed: &'a Daemon) -> [&'a Daemon; 3] {
    [seed, &node.peer.service.daemon, &node.snapshotter.daemon]
}
