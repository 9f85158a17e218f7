//! The proxy beside squid and beside no proxy, with nginx as the origin and curl and wrk as clients.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{Results, median};
use crate::demo::step;
use crate::rig::cluster::{Cluster, Extra};
use crate::rig::command::output;
use crate::rig::daemon::Daemon;
use crate::rig::host::{Host, Link};
use crate::rig::lab::Lab;
use crate::rig::places::{Places, make_dir};
use crate::rig::usage;
use crate::table::Table;

const READY_WITHIN: Duration = Duration::from_secs(30);
const WAYS: [&str; 3] = ["no proxy", "squid", "d7y"];

/// Measure downloads through the proxy, in turns with squid and with no proxy; needs nginx, squid and wrk
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Of the large file
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Megabits per second of the node's link; as fast as the machine is without it
    #[arg(long)]
    rate: Option<u32>,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
}

/// One of [`WAYS`], as the node's programs take it.
struct Way<'a> {
    node: &'a Host,
    origin: String,
    /// Its URL, and its process.
    proxy: Option<(&'a str, &'a Daemon)>,
}

type Figures = Vec<(String, f64)>;

/// Runs the bench.
///
/// # Errors
/// A file does not come, or not as it is.
pub fn run(options: &Options) -> Result<()> {
    let lab = Lab::open(Places::find()?)?;
    lab.keep_logs(measure(&lab, options))
}

fn measure(lab: &Lab, options: &Options) -> Result<()> {
    let cluster = step("a cluster", || Cluster::start(lab, Link(None)))?;
    let extra =
        Extra { peer: vec!["--set".into(), "proxy.listen=127.0.0.1:4001".into()], ..Extra::default() };
    let node = cluster.node(lab, "node", Link(options.rate), &extra)?;
    let (node, peer, web) = (&node.peer.host, &node.peer.service.daemon, lab.host("web", Link(None))?);
    for (name, bytes) in [("large.bin", options.mib << 20), ("small.bin", 1024)] {
        let mut random = std::fs::File::open("/dev/urandom")?.take(bytes);
        std::io::copy(&mut random, &mut std::fs::File::create(web.dir.join(name))?)?;
    }
    let (_nginx, squid) = (nginx(lab, &web)?, squid(lab, node)?);
    let proxies = [None, Some(("http://127.0.0.1:3128", &squid)), Some(("http://127.0.0.1:4001", peer))];
    let ways = proxies.map(|proxy| Way { node, origin: format!("http://{}", web.address), proxy });
    let mut all = BTreeMap::<String, [Vec<f64>; 3]>::new();
    for round in 0..options.rounds {
        for (column, way) in ways.iter().enumerate() {
            let figures = step(WAYS[column], || {
                Ok([way.large(&web.dir, round)?, way.small(1)?, way.small(1000)?].concat())
            })?;
            figures.into_iter().for_each(|(name, value)| all.entry(name).or_default()[column].push(value));
        }
        // Other bytes in every piece, or the node would take them from the last round's file.
        output(Command::new("shred").args(["-n1", "--exact"]).arg(web.dir.join("large.bin")))?;
    }
    let mut table = Table::new(&[&["medians"], &WAYS[..]].concat());
    for (name, columns) in &all {
        let cell = |values: &Vec<f64>| {
            if values.is_empty() { String::new() } else { format!("{:.2}", median(values.clone())) }
        };
        table.row(std::iter::once(name.clone()).chain(columns.iter().map(cell)).collect());
    }
    let results = Results::new("proxy", &lab.places)?;
    results.save(&[(WAYS, all)])?;
    println!("\n{table}\nKept in {}", results.path().display());
    Ok(())
}

impl Way<'_> {
    fn large(&self, files: &Path, round: u32) -> Result<Figures> {
        let (proxy, file) = (self.proxy.map_or("", |(url, _)| url), files.join("large.bin"));
        let curl = format!("curl -fsSx '{proxy}' {}/large.bin?{round}", self.origin);
        let sh = |script: String| output(self.node.command("sh").args(["-c", &script]));
        let cpu = || self.proxy.map(|(_, daemon)| usage::of([daemon]).cpu_seconds);
        let (mut figures, gigabytes) = (Vec::new(), file.metadata()?.len() as f64 / 1e9);
        for state in ["cold", "warm"] {
            nix::unistd::sync();
            let (before, began) = (cpu(), Instant::now());
            let first: f64 =
                sh(format!("{curl} -o /dev/null -w '%{{time_starttransfer}}'"))?.trim().parse()?;
            figures.push((format!("large, {state}: MB/s"), gigabytes * 1e3 / began.elapsed().as_secs_f64()));
            figures.push((format!("large, {state}: first byte, ms"), first * 1e3));
            let spent = cpu().zip(before).map(|(after, before)| (after - before) / gigabytes);
            figures.extend(spent.map(|spent| (format!("large, {state}: the proxy's CPU s/GB"), spent)));
        }
        sh(format!(
            "curl -fsSx '{proxy}' {}/small.bin | cmp - {}",
            self.origin,
            files.join("small.bin").display()
        ))?;
        sh(format!("{curl} | cmp - {}", file.display()))?;
        Ok(figures)
    }

    fn small(&self, connections: u32) -> Result<Figures> {
        let script = self.node.dir.join("wrk.lua");
        let done = "function done(all, took) local e = all.errors
            print(e.connect + e.read + e.write + e.status, all.requests * 1e6 / all.duration, took:percentile(50) / 1e3, took:percentile(99) / 1e3) end";
        std::fs::write(&script, format!("wrk.path = '{}/small.bin'\n{done}", self.origin))?;
        let mut wrk = self.node.command("prlimit");
        wrk.args(["--nofile=4096", "wrk", "-t1", "-d2", &format!("-c{connections}"), "-s"]).arg(script);
        let said = output(wrk.arg(self.proxy.map_or(&*self.origin, |(url, _)| url)))?;
        let numbers = said.lines().last().context("wrk says nothing")?.split_whitespace().map(str::parse);
        let mut numbers: Vec<f64> = numbers.collect::<Result<_, _>>()?;
        ensure!(numbers.first() == Some(&0.0), "requests have failed: {said}");
        numbers.extend(
            self.proxy
                .filter(|_| connections > 1)
                .map(|(_, daemon)| usage::of([daemon]).peak_memory_bytes as f64 / 1e6),
        );
        let names = ["requests/s", "p50, ms", "p99, ms", "the proxy's peak MB"];
        Ok(names
            .iter()
            .map(|name| format!("small, warm, {connections} at once: {name}"))
            .zip(numbers.split_off(1))
            .collect())
    }
}

fn nginx(lab: &Lab, host: &Host) -> Result<Daemon> {
    let conf = "daemon off; master_process off; pid nginx.pid; events { worker_connections 4096; }
        http { access_log off; sendfile on; expires 1h; server { listen 80 backlog=2048; root .; } }";
    std::fs::write(host.dir.join("nginx.conf"), conf)?;
    let mut nginx = host.command("prlimit");
    nginx.args(["--nofile=8192", "nginx", "-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir);
    listening(lab.start("nginx", &mut nginx)?, host, 80)
}

/// With a cache on the same disk, and without a log of requests.
fn squid(lab: &Lab, host: &Host) -> Result<Daemon> {
    let (cache, conf) = (host.dir.join("squid"), host.dir.join("squid.conf"));
    make_dir(&cache)?;
    output(Command::new("chown").arg("proxy").arg(&cache))?;
    let settings = "http_port 127.0.0.1:3128\nhttp_access allow all\nmaximum_object_size 64 GB\naccess_log none\ncache_log /dev/null
        pid_filename none\nmax_filedescriptors 8192\npinger_enable off\nvisible_hostname node\ndns_nameservers 127.0.0.1\nshutdown_lifetime 0 seconds";
    std::fs::write(&conf, format!("{settings}\ncache_dir ufs {} 65536 1 1\n", cache.display()))?;
    output(host.command("squid").arg("-Nzf").arg(&conf))?;
    listening(lab.start("squid", host.command("squid").args(["-d1", "-Nf"]).arg(&conf))?, host, 3128)
}

fn listening(daemon: Daemon, host: &Host, port: u16) -> Result<Daemon> {
    daemon.wait_ready(READY_WITHIN, || {
        host.inside(|| Ok(std::net::TcpStream::connect(("127.0.0.1", port))?)).is_ok()
    })?;
    Ok(daemon)
}
