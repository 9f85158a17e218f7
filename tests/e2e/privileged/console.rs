//! A real browser at the console of a real cluster: `manager/console/tests/walk.js`.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use d7y_bench::rig::cluster::Cluster;
use d7y_bench::rig::command::run;
use d7y_bench::rig::host::Link;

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
        let (started, next) =
            (push(&cluster, &data.image)?, push(&cluster, &Data::idle(lab, "next", 8, 1 << 20)?.image)?);
        let nodes = [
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
        // It asks for faults, a line each, and ends when nobody is there to answer.
        let (mut done, orders) =
            (walk.stdin.take().context("no stdin")?, walk.stdout.take().context("no stdout")?);
        let obeyed = BufReader::new(orders).lines().try_for_each(|order| {
            match order?.as_str() {
                "kill the manager" => drop(manager.service.daemon.kill()?),
                "start the manager" => manager.service.restart(lab)?,
                "kill the seed" => drop(cluster.seed.service.daemon.kill()?),
                other => anyhow::bail!("the walk asks to {other}"),
            }
            Ok(writeln!(done)?)
        });
        drop(done);
        let ended = walk.wait()?;
        obeyed?;
        ensure!(ended.success(), "the walk has failed; it says why above");
        Ok(())
    })
}
