//! One large image, from the pull to the application's first output, with containerd 2.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_types::{Compression, LayerRef};

use super::Options;
use super::recorder::{Recorder, Step};
use crate::rig::client::{self, Started, Wanted};
use crate::rig::cluster::{Cluster, D7yNode, Extra};
use crate::rig::command::command;
use crate::rig::daemon::Daemon;
use crate::rig::delay::add_round_trip;
use crate::rig::host::Link;
use crate::rig::image::Image;
use crate::rig::lab::Lab;
use crate::rig::node::{Node, Snapshotter};

const COLD: &str = "overlayfs";
const WARM: &str = "overlayfs, warm";
const DECODE: &str = "largest layer, igzip -d or zstd -d";
/// The settings of a peer that knows no other.
const ALONE: [&str; 3] = ["--set=standalone=true", "--set=scheduler.address=", "--set=seeds=[]"];
const FIRST_OUTPUT: Duration = Duration::from_secs(600);
/// Longer than the snapshotter records the reads of a start before it publishes them.
const TRACE_PUBLISHED: Duration = Duration::from_secs(12);

pub fn round(lab: &Lab, reference: &str, options: &Options, recorder: &mut Recorder) -> Result<()> {
    let containerd = lab.places.containerd_2().context("containerd 2 is not built; it needs Go")?;
    let (image, cluster) = (Image::import(lab, reference)?, Cluster::start(lab, Link(options.rate))?);
    let (client, seed) = (client::usual(&lab.places), &cluster.seed.service.daemon);
    let node = |name, extra| -> Result<D7yNode> {
        let node = cluster.node(
            lab,
            name,
            Link(options.rate),
            &Extra { containerd: containerd.clone(), ..extra },
        )?;
        if let Some(millis) = options.round_trip {
            add_round_trip(&node.node.host, Duration::from_millis(millis))?;
        }
        Ok(node)
    };
    let (plain, first) = (node("plain", Extra::default())?, node("first", Extra::default())?);
    let second = node("second", Extra::default())?;
    let alone = node("alone", Extra { peer: ALONE.map(String::from).into(), ..Extra::default() })?;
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
    if let Some(path) = &options.read {
        read_file(&started, path, &daemons(&second, seed), recorder)?;
    }
    started.end();
    // Their background fetches and the writing of their stores would take the CPU from the next steps.
    first.peer.service.daemon.kill()?;
    second.peer.service.daemon.kill()?;
    let start = || run(&alone.node, Snapshotter::D7y, "alone");
    recorder.time(step("d7y, one node without a seed", Some(COLD)), &daemons(&alone, seed), start)?.end();
    if options.rate.is_none() { index(lab, &cluster, &image, recorder) } else { Ok(()) }
}

/// A new seed indexes the largest layer, beside a program that only decompresses it on one thread.
fn index(lab: &Lab, cluster: &Cluster, image: &Image, recorder: &mut Recorder) -> Result<()> {
    let layer = image.largest_layer(&cluster.registry.name())?;
    let (blob, bytes) = (image.blob(&layer.digest.to_string()), layer.size);
    let mut magic = [0; 2];
    File::open(&blob)?.read_exact(&mut magic)?;
    let (program, compression) =
        if magic == [0x1f, 0x8b] { ("igzip", Compression::Gzip) } else { ("zstd", Compression::Zstd) };
    let mut decode = command("sh", ["-c", r#"exec "$0" -dc <"$1" >/dev/null"#, program]);
    decode.arg(&blob);
    recorder
        .time(Step { name: DECODE, baseline: None, bytes }, &[], || crate::rig::command::run(&mut decode))?;

    let mut seed = cluster.peer(lab, "builder", Link(None))?;
    seed.service.restart_with(
        lab,
        &ALONE.iter().chain(&["--set=role=seed"]).map(|word| (*word).into()).collect::<Vec<_>>(),
    )?;
    let step = Step { name: "largest layer, a seed indexes it", baseline: Some(DECODE), bytes };
    recorder.time(step, &[&seed.service.daemon], || {
        seed.open_layer(&LayerRef { compression, ..layer }, FIRST_OUTPUT)
    })
}

/// The node lacks the parts of the file that neither the start nor the background fetch has brought yet.
fn read_file(started: &Started, path: &Path, daemons: &[&Daemon], recorder: &mut Recorder) -> Result<()> {
    let path = started.rootfs.join(path.strip_prefix("/").unwrap_or(path));
    let Ok(file) = File::open(&path) else {
        eprintln!("{} cannot be opened, so it is not read", path.display());
        return Ok(());
    };
    let step =
        Step { name: "d7y, read a file after the start", baseline: None, bytes: file.metadata()?.len() };
    let read = || Ok(std::io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut std::io::sink())?);
    recorder.time(step, daemons, read).map(drop)
}

fn daemons<'a>(node: &'a D7yNode, seed: &'a Daemon) -> [&'a Daemon; 3] {
    [seed, &node.peer.service.daemon, &node.snapshotter.daemon]
}
