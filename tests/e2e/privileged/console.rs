//! A real browser at the console of a real cluster: `manager/console/tests/walk.js`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::cluster::{Cluster, D7yNode, Peer};
use d7y_rig::command::{command, output, run};
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::manager::Manager;

use super::doctor::Found;
use crate::images::{Data, Files};
use crate::stage::{SOON, UNLIMITED, in_lab, node, push, skipped, start};

const BROWSER: &str = "/usr/bin/chromium";
/// The tag of the image that the walk preheats.
const NEXT: &str = "next";
/// The large layer of the image `slow` would take over a minute on this link. The walk stops it after a few seconds.
const SLOW_LINK: Link = Link(Some(4));
const SLOW_FILES: Files = Files { count: 32, bytes: 1 << 20, series: 1 };

#[test]
fn a_browser_walks_every_page() -> Result<()> {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../manager/console");
    if !console.join("dist/index.html").exists() || !Path::new(BROWSER).exists() {
        return skipped("chromium, and the console, which is built with Node.js");
    }
    in_lab(|lab| {
        let (data, cluster) = (Data::summing(lab, "data", 16, 1 << 20)?, Cluster::managed(lab, UNLIMITED)?);
        let next = Data::idle(lab, NEXT, 8, 1 << 20)?.image;
        let slow = Data::make(lab, "slow", "true", SLOW_FILES)?.image;
        let layers = data.image.layers.iter().chain(&next.layers).cloned().collect();
        let (started, next) = (push(&cluster, &data.image)?, push(&cluster, &next)?);
        push(&cluster, &slow)?;
        let nodes = [
            node(&cluster, lab, "node-1", &[], &["trace.window=0s"])?,
            node(&cluster, lab, "node-2", &["fetch.background=false"], &[])?,
        ];
        let mut site = Site { lab, cluster, nodes, layers, slow };
        let _containers =
            [start(&site.nodes[0], &started, "web")?, start(&site.nodes[1], &started, "web-2")?];
        Found::by(lab, &site.cluster, &site.nodes[1])?;
        // Chromium drops its requests whenever an address comes or goes: as those of other labs do, and one of IPv6 a moment after the link.
        let desk = lab.host("desk", Link(None))?;
        run(desk.command("sysctl").args(["--quiet", "--ignore", "net.ipv6.conf.all.disable_ipv6=1"]))?;
        let manager = site.manager()?;
        let url = format!("https://{}", manager.rest());
        let mut walk = desk
            .command("node")
            .args(["tests/walk.js", BROWSER, &url, &next.reference.to_string()])
            .current_dir(console)
            .env("D7Y_PASSWORD", manager.password())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()?;
        // It asks for faults and counts, a line each, and ends when nobody is there to answer.
        let (mut done, orders) =
            (walk.stdin.take().context("no stdin")?, walk.stdout.take().context("no stdout")?);
        let obeyed = BufReader::new(orders).lines().try_for_each(|order| -> Result<()> {
            let answer = site.obey(&order?)? + "\n";
            Ok(done.write_all(answer.as_bytes())?)
        });
        drop(done);
        let ended = walk.wait()?;
        site.restart_nodes()?;
        obeyed?;
        ensure!(ended.success(), "the walk has failed; it says why above");
        Ok(())
    })
}

/// The cluster on which the walk's orders are carried out.
struct Site<'a> {
    lab: &'a Lab,
    nodes: [D7yNode; 2],
    cluster: Cluster,
    /// The sizes of the layers that both nodes have when the walk asks for counts, by digest.
    layers: BTreeMap<String, u64>,
    slow: Image,
}

impl Site<'_> {
    fn obey(&mut self, order: &str) -> Result<String> {
        let lab = self.lab;
        match order {
            "count" => return self.counts(),
            "kill the manager" => drop(self.manager()?.service.daemon.kill()?),
            "start the manager" => self.manager()?.service.restart(lab)?,
            "kill the scheduler" => drop(self.cluster.scheduler.daemon.kill()?),
            "kill the seed" => drop(self.cluster.seed.service.daemon.kill()?),
            "kill a snapshotter" => drop(self.nodes[0].snapshotter.daemon.kill()?),
            "kill a node" => drop(self.nodes[1].peer.service.daemon.kill()?),
            "start the snapshotter" | "start the node" => self.restart_nodes()?,
            "slow the registry down" => self.cluster.registry.machine.limit(SLOW_LINK)?,
            "wait for the slow download" => self.wait_for_download(&self.cluster.seed, true)?,
            "check that the slow download ends early" => self.check_early_end()?,
            "move the tag" => {
                let moved = Data::make(lab, "moved", "true", Files { count: 1, bytes: 1 << 20, series: 2 })?;
                self.cluster.registry.push_as(&moved.image, "app", NEXT)?;
            }
            other => bail!("the walk asks to {other}"),
        }
        Ok(String::new())
    }

    fn manager(&mut self) -> Result<&mut Manager> {
        self.cluster.manager.as_mut().context("no manager")
    }

    fn peers(&self) -> [&Peer; 3] {
        [&self.cluster.seed, &self.nodes[0].peer, &self.nodes[1].peer]
    }

    /// Starts the nodes' daemons that the walk has killed. The containers cannot be removed without them.
    fn restart_nodes(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if node.peer.service.daemon.ended().is_some() {
                node.peer.service.restart(self.lab)?;
                node.peer.wait_connected()?;
            }
            if node.snapshotter.daemon.ended().is_some() {
                node.snapshotter.restart(self.lab)?;
            }
        }
        Ok(())
    }

    /// A JSON list of the bytes that the registry has sent, that plain pulls would have taken, and that the caches use on disk.
    fn counts(&self) -> Result<String> {
        let blobs = self.cluster.registry.counter.total().blobs;
        let sent: u64 =
            self.layers.keys().filter_map(|digest| blobs.get(digest)).map(|blob| blob.body_bytes).sum();
        let plain_bytes = 2 * self.layers.values().sum::<u64>();
        let stores = self.peers().map(|peer| peer.store().join("layers"));
        let used = output(command("du", ["--summarize", "--total", "--block-size=1"]).args(stores))?;
        let disks = used.split_whitespace().nth_back(1).context("du has printed no total")?;
        Ok(format!("[{sent}, {plain_bytes}, {disks}]"))
    }

    /// Waits until a peer's download of the slow layer is running, or is not.
    fn wait_for_download(&self, peer: &Peer, is_running: bool) -> Result<()> {
        let task = self.slow.largest_layer(self.cluster.registry.host())?.task().to_string();
        let is_reached = || peer.is_downloading(&task).is_ok_and(|found| found == is_running);
        let waited = peer.service.daemon.wait_ready(SOON, is_reached);
        waited.with_context(|| {
            format!("the slow download did not {}", if is_running { "begin" } else { "end" })
        })
    }

    /// Checks that all peers end the slow download before the registry has sent the layer. Then it lifts the link's limit.
    fn check_early_end(&self) -> Result<()> {
        self.peers().into_iter().try_for_each(|peer| self.wait_for_download(peer, false))?;
        let registry = &self.cluster.registry;
        let layer = self.slow.largest_layer(registry.host())?;
        let blobs = registry.counter.total().blobs;
        let sent = blobs.get(&layer.digest.to_string()).map_or(0, |blob| blob.body_bytes);
        ensure!((1..layer.size).contains(&sent), "the registry sent {sent} of {} bytes", layer.size);
        registry.machine.limit(UNLIMITED)
    }
}
