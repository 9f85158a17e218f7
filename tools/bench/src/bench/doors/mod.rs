//! Downloads through each door, in turns with squid, mitmproxy, Dragonfly and with nothing between. nginx and a registry are the origins; curl, aria2
//! and wrk the clients.

pub(super) mod servers;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use self::servers::{Dragonfly, mitmproxy, nginx, squid};
use super::{Results, median};
use crate::demo::step;
use crate::rig::cluster::{Cluster, Extra, MIRROR};
use crate::rig::command::output;
use crate::rig::daemon::Daemon;
use crate::rig::host::{Host, Link};
use crate::rig::lab::Lab;
use crate::rig::places::{Places, make_dir};
use crate::rig::usage;
use crate::table::Table;

const DOOR: &str = "http://127.0.0.1:4001";
const MANY_BYTES: u64 = 10_000;
/// Of a client that takes longer for many files, those count that it has by then.
const MANY_SECONDS: u32 = 30;

/// Measure downloads through proxy, mirror and `d7y get`, in turns with squid, mitmproxy and with nothing between; needs aria2, mitmproxy, nginx, squid and wrk
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Of the large file
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Files of 10 kB in one directory
    #[arg(long, default_value_t = 10_000)]
    files: u32,
    /// Megabits per second of the node's link; as fast as the machine is without it
    #[arg(long)]
    rate: Option<u32>,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    #[arg(long, value_enum, value_delimiter = ',', default_value = "proxy,mirror,get,small,many")]
    only: Vec<Trial>,
    /// A directory with Dragonfly's `scheduler`, `dfdaemon` and `dfget`, to measure them too
    #[arg(long, value_name = "DIRECTORY")]
    dragonfly: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Trial {
    /// The large file through the proxy
    Proxy,
    /// As a blob through the mirror
    Mirror,
    /// Into a file, by the command
    Get,
    /// 1 KiB through the proxy, over one connection and over 1,000
    Small,
    /// The directory, by the command
    Many,
}

/// One column of the table.
#[derive(Clone)]
struct Way<'a> {
    name: &'static str,
    node: &'a Host,
    daemon: Option<&'a Daemon>,
    proxy: Option<&'a str>,
    /// The URL that stands for the registry.
    mirror: Option<&'a str>,
    /// Shell commands that put `$URL` at `$TO`: a file, and a directory whose files are in `$LIST`.
    get: Option<[String; 2]>,
}

struct Site<'a> {
    cluster: &'a Cluster,
    origin: String,
    files: &'a Path,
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
    let (cluster, link) = (step("a cluster", || Cluster::start(lab, Link(None)))?, Link(options.rate));
    let mirrored = format!("mirror.defaultRegistry={}", cluster.registry.name());
    let peer = ["--set", "proxy.listen=127.0.0.1:4001", "--set", MIRROR, "--set", &mirrored]
        .map(String::from)
        .into();
    let node = cluster.node(lab, "node", link, &Extra { peer, ..Extra::default() })?;
    let (peer, web) = (&node.peer, lab.host("web", Link(None))?);
    let (_nginx, squid, mitm) = (nginx(lab, &web)?, squid(lab, &peer.host)?, mitmproxy(lab, &peer.host)?);
    let registry = format!("http://{}", cluster.registry.name());
    let start =
        |programs| step("Dragonfly", || Dragonfly::start(lab, programs, link, &cluster.registry.name()));
    let dragonfly = options.dragonfly.as_deref().map(start).transpose()?;

    let aria2 = "aria2c -q -j16 --auto-file-renaming=false -i $LIST -d $TO".to_owned();
    let get = Some(["curl -fsS $URL -o $TO".to_owned(), aria2]);
    let direct =
        Way { name: "direct", node: &peer.host, daemon: None, proxy: None, mirror: Some(&registry), get };
    let proxies = [("squid", &squid, "http://127.0.0.1:3128"), ("mitmproxy", &mitm, "http://127.0.0.1:3129")];
    let [squid, mitm] = proxies.map(|(name, daemon, proxy)| Way {
        name,
        daemon: Some(daemon),
        proxy: Some(proxy),
        mirror: None,
        get: None,
        ..direct
    });
    let through = |name, node, daemon, get| Way {
        name,
        node,
        daemon: Some(daemon),
        proxy: Some(DOOR),
        mirror: Some(DOOR),
        get: Some(get),
    };
    let (d7y, config) = (lab.places.daemon("d7y")?, peer.service.config_file());
    let get =
        format!("{} get --disable-back-to-source --peer {} $URL -o $TO", d7y.display(), config.display());
    let mut ways = vec![
        direct,
        squid,
        mitm,
        through("d7y", &peer.host, &peer.service.daemon, [get.clone(), get + " -r"]),
    ];
    ways.extend(dragonfly.as_ref().zip(options.dragonfly.as_ref()).map(|(dragonfly, programs)| {
        let dfget = format!("{}/dfget -e {}/dfdaemon.sock", programs.display(), dragonfly.node.dir.display());
        // It lists no directory of an HTTP server.
        let each = format!("mkdir $TO; sed 's,.*/,,' $LIST | xargs -P16 -I% {dfget} $URL% -O $TO/%");
        through("Dragonfly", &dragonfly.node, &dragonfly.daemon, [format!("{dfget} $URL -O $TO"), each])
    }));

    let site = Site { cluster: &cluster, origin: format!("http://{}", web.address), files: &web.dir };
    site.publish("small.bin", 1024)?;
    let results = Results::new("doors", &lab.places)?;
    let mut all = BTreeMap::<String, BTreeMap<&str, Vec<f64>>>::new();
    for (round, trial) in
        (0..options.rounds).flat_map(|round| options.only.iter().map(move |trial| (round, *trial)))
    {
        for (way, figures) in step(&format!("{trial:?}"), || site.try_all(trial, &ways, round, options))? {
            figures
                .into_iter()
                .for_each(|(name, value)| all.entry(name).or_default().entry(way).or_default().push(value));
        }
        results.save(&[&all])?;
    }
    println!("\n{}\nKept in {}", table(&ways, &all), results.path().display());
    Ok(())
}

fn table(ways: &[Way<'_>], all: &BTreeMap<String, BTreeMap<&str, Vec<f64>>>) -> Table {
    let mut table =
        Table::new(&Vec::from_iter(std::iter::once("medians").chain(ways.iter().map(|way| way.name))));
    for (name, columns) in all {
        let cell =
            |way: &Way<'_>| columns.get(way.name).map(|values| format!("{:.2}", median(values.clone())));
        table.row(
            std::iter::once(name.clone())
                .chain(ways.iter().map(|way| cell(way).unwrap_or_default()))
                .collect(),
        );
    }
    table
}

impl Site<'_> {
    /// New bytes: a node takes what it has of another file from there.
    fn publish(&self, name: &str, bytes: u64) -> Result<PathBuf> {
        let path = self.files.join(name);
        std::io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut File::create(&path)?)?;
        Ok(path)
    }

    fn try_all(
        &self,
        trial: Trial,
        ways: &[Way<'_>],
        round: u32,
        options: &Options,
    ) -> Result<Vec<(&'static str, Figures)>> {
        let name = format!("{trial:?}-{round}.bin");
        let (mut url, file) = (format!("{}/{name}", self.origin), self.files.join(&name));
        match trial {
            Trial::Proxy | Trial::Get => drop(self.publish(&name, options.mib << 20)?),
            Trial::Mirror => {
                url = self.cluster.registry.put(&self.publish(&name, options.mib << 20)?, "files")?
            }
            Trial::Small => {}
            Trial::Many => {
                make_dir(&file)?;
                let publish = |number| {
                    self.publish(&format!("{name}/{number}"), MANY_BYTES).map(|_| format!("{url}/{number}\n"))
                };
                std::fs::write(
                    file.with_extension("list"),
                    (0..options.files).map(publish).collect::<Result<String>>()?,
                )?;
            }
        }
        let one = |way: &Way<'_>| match (trial, way.mirror, &way.get) {
            (Trial::Proxy, ..) => {
                way.stream("proxy", &format!("-x '{}' {url}", way.proxy.unwrap_or_default()), &file)
            }
            (Trial::Mirror, Some(mirror), _) => {
                let path = url.find("/v2/").map_or("", |at| &url[at..]);
                way.stream("mirror", &format!("{mirror}{path}"), &file)
            }
            (Trial::Get, _, Some([get, _])) => way.get(get, &url, &file),
            (Trial::Many, _, Some([_, get])) => way.many(get, &url, &file),
            (Trial::Small, ..) => Ok([way.small(self, 1)?, way.small(self, 1000)?].concat()),
            (Trial::Mirror, None, _) | (Trial::Get | Trial::Many, _, None) => Ok(Vec::new()),
        };
        let figures = ways.iter().map(|way| Ok((way.name, one(way).context(way.name)?))).collect();
        if file.is_file() {
            std::fs::remove_file(file)?;
        }
        figures
    }
}

impl Way<'_> {
    fn sh(&self, script: &str) -> Result<String> {
        output(self.node.command("bash").args(["-eo", "pipefail", "-c", script]))
    }

    /// Runs a script that moves a file, and gives what it prints.
    fn time(&self, what: &str, script: &str, file: &Path, figures: &mut Figures) -> Result<String> {
        let (cpu, gigabytes) = (
            || self.daemon.map(|daemon| usage::of([daemon]).cpu_seconds),
            file.metadata()?.len() as f64 / 1e9,
        );
        nix::unistd::sync();
        let (before, began) = (cpu(), Instant::now());
        let said = self.sh(script)?;
        figures.push((format!("{what}: MB/s"), gigabytes * 1e3 / began.elapsed().as_secs_f64()));
        let spent = cpu().zip(before).map(|(after, before)| (after - before) / gigabytes);
        figures.extend(spent.map(|spent| (format!("{what}: the daemon's CPU s/GB"), spent)));
        Ok(said)
    }

    fn stream(&self, door: &str, args: &str, file: &Path) -> Result<Figures> {
        let mut figures = Vec::new();
        for what in ["cold", "warm"].map(|state| format!("{door}, {state}")) {
            let script = format!("curl -fsS {args} -o /dev/null -w '%{{time_starttransfer}}'");
            let first: f64 = self.time(&what, &script, file, &mut figures)?.trim().parse()?;
            figures.push((format!("{what}: first byte, ms"), first * 1e3));
        }
        self.sh(&format!("curl -fsS {args} | cmp - {}", file.display()))?;
        Ok(figures)
    }

    /// With nothing between, a warm file is a local copy.
    fn get(&self, get: &str, url: &str, file: &Path) -> Result<Figures> {
        let (mut figures, names) =
            (Vec::new(), format!("URL={url} TO={}/got FILE={}", self.node.dir.display(), file.display()));
        for (state, get) in
            [("cold", get), ("warm", self.daemon.map_or("cp --reflink=auto $FILE $TO", |_| get))]
        {
            self.time(&format!("get, {state}"), &format!("{names}; {get}"), file, &mut figures)?;
            self.sh(&format!("{names}; cmp $FILE $TO; rm $TO"))?;
        }
        Ok(figures)
    }

    fn many(&self, get: &str, url: &str, files: &Path) -> Result<Figures> {
        let (to, list) = (self.node.dir.join("many"), files.with_extension("list"));
        let one = |state| {
            let mut client = self.node.command("timeout");
            client.args([&MANY_SECONDS.to_string(), "bash", "-c", get]);
            client.env("URL", format!("{url}/")).env("TO", &to).env("LIST", &list);
            nix::unistd::sync();
            let began = Instant::now();
            let ended = client.output()?;
            let took = began.elapsed().as_secs_f64();
            ensure!(ended.status.success() || self.name != "d7y" || took >= MANY_SECONDS.into(), "{ended:?}");
            let is_right = |got: &PathBuf| {
                let wanted = got.file_name().and_then(|name| std::fs::read(files.join(name)).ok());
                wanted.is_some() && wanted == std::fs::read(got).ok()
            };
            let count = std::fs::read_dir(&to)?.flatten().map(|entry| entry.path()).filter(is_right).count();
            std::fs::remove_dir_all(&to)?;
            Ok([
                (format!("many, {state}: files"), count as f64),
                (format!("many, {state}: files/s"), count as f64 / took),
            ])
        };
        Ok([one("cold")?, one("warm")?].concat())
    }

    fn small(&self, site: &Site<'_>, connections: u32) -> Result<Figures> {
        let through = self.proxy.unwrap_or_default();
        self.sh(&format!(
            "curl -fsSx '{through}' {}/small.bin | cmp - {}/small.bin",
            site.origin,
            site.files.display()
        ))?;
        let script = self.node.dir.join("wrk.lua");
        let done = "function done(all, took) local e = all.errors
            print(e.connect + e.read + e.write + e.status, all.requests * 1e6 / all.duration, took:percentile(50) / 1e3, took:percentile(99) / 1e3) end";
        std::fs::write(&script, format!("wrk.path = '{}/small.bin'\n{done}", site.origin))?;
        let mut wrk = self.node.command("prlimit");
        wrk.args(["--nofile=4096", "wrk", "-t1", "-d2", &format!("-c{connections}"), "-s"]).arg(script);
        let said = output(wrk.arg(self.proxy.unwrap_or(&site.origin)))?;
        let numbers = said.lines().last().context("wrk says nothing")?.split_whitespace().map(str::parse);
        let mut numbers: Vec<f64> = numbers.collect::<Result<_, _>>()?;
        ensure!(numbers.first() == Some(&0.0) || self.name != "d7y", "requests have failed: {said}");
        numbers.extend(
            self.daemon
                .filter(|_| connections > 1)
                .map(|daemon| usage::of([daemon]).peak_memory_bytes as f64 / 1e6),
        );
        let names = ["failed", "requests/s", "p50, ms", "p99, ms", "the daemon's peak MB"];
        Ok(names
            .iter()
            .map(|name| format!("proxy, 1 KiB warm, {connections} at once: {name}"))
            .zip(numbers)
            .collect())
    }
}
