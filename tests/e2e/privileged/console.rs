//! A real browser at the console of a real cluster: `manager/console/tests/walk.js`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use d7y_rig::cluster::Cluster;
use d7y_rig::command::{command, output, run};
use d7y_rig::host::Link;

use super::doctor::Found;
use crate::images::Data;
use crate::stage::{UNLIMITED, in_lab, node, push, skipped, start};

const BROWSER: &str = "/usr/bin/chromium";

#[test]
fn a_browser_walks_every_page() -> Result<()> {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("../manager/console");
    if !console.join("dist/index.html").exists() || !Path::new(BROWSER).exists() {
        return skipped("chromium, and the console, which is built with Node.js");
    }
    in_lab(|lab| {
        let (data, mut cluster) =
            (Data::summing(lab, "data", 16, 1 << 20)?, Cluster::managed(lab, UNLIMITED)?);
        let next = Data::idle(lab, "next", 8, 1 << 20)?.image;
        // Both nodes get both images, which share a layer.
        let layers: BTreeMap<_, _> = data.image.layers.iter().chain(&next.layers).cloned().collect();
        let plain_bytes = 2 * layers.values().sum::<u64>();
        let (started, next) = (push(&cluster, &data.image)?, push(&cluster, &next)?);
        let mut nodes = [
            node(&cluster, lab, "node-1", &[], &["trace.window=0s"])?,
            node(&cluster, lab, "node-2", &["fetch.background=false"], &[])?,
        ];
        let _containers = [start(&nodes[0], &started, "web")?, start(&nodes[1], &started, "web-2")?];
        Found::by(lab, &cluster, &nodes[1])?;
        let manager = cluster.manager.as_mut().context("no manager")?;
        // Chromium drops its requests whenever an address comes or goes: as those of other labs do, and one of IPv6 a moment after the link.
        let desk = lab.host("desk", Link(None))?;
        run(desk.command("sysctl").args(["--quiet", "--ignore", "net.ipv6.conf.all.disable_ipv6=1"]))?;
        let mut walk = desk.command("node");
        walk.args([
            "tests/walk.js",
            BROWSER,
            &format!("https://{}", manager.rest()),
            &next.reference.to_string(),
        ]);
        let mut walk = walk
            .current_dir(console)
            .env("D7Y_PASSWORD", manager.password())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()?;
        // It asks for faults and counts, a line each, and ends when nobody is there to answer.
        let (mut done, orders) =
            (walk.stdin.take().context("no stdin")?, walk.stdout.take().context("no stdout")?);
        let obeyed = BufReader::new(orders).lines().try_for_each(|order| {
            match order?.as_str() {
                "kill the manager" => drop(manager.service.daemon.kill()?),
                "start the manager" => manager.service.restart(lab)?,
                "kill the seed" => drop(cluster.seed.service.daemon.kill()?),
                "kill a snapshotter" => drop(nodes[0].snapshotter.daemon.kill()?),
                "start the snapshotter" => nodes[0].snapshotter.restart(lab)?,
                "count" => {
                    let blobs = cluster.registry.counter.total().blobs;
                    let sent: u64 = layers
                        .keys()
                        .filter_map(|digest| blobs.get(digest))
                        .map(|blob| blob.body_bytes)
                        .sum();
                    let stores = [&cluster.seed, &nodes[0].peer, &nodes[1].peer]
                        .map(|peer| peer.store().join("layers"));
                    let used =
                        output(command("du", ["--summarize", "--total", "--block-size=1"]).args(stores))?;
                    let disks = used.split_whitespace().nth_back(1).context("du has printed no total")?;
                    return Ok(done.write_all(format!("[{sent}, {plain_bytes}, {disks}]\n").as_bytes())?);
                }
                other => anyhow::bail!("the walk asks to {other}"),
            }
            Ok(writeln!(done)?)
        });
        drop(done);
        let ended = walk.wait()?;
        if nodes[0].snapshotter.daemon.ended().is_some() {
            nodes[0].snapshotter.restart(lab)?;
        }
        obeyed?;
        ensure!(ended.success(), "the walk has failed; it says why above");
        Ok(())
    })
}
