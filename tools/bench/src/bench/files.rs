//! Files through the swarm: what the origin sends for two nodes, also when the seed dies midway, and what a small one costs.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_peer_client::LocalClient;
use d7y_proto::local::{self, GetFile};
use serde::Serialize;

use super::{Results, median};
use crate::demo::step;
use crate::rig::cluster::{Cluster, D7yNode, Extra, Peer};
use crate::rig::command::run as succeed;
use crate::rig::host::Link;
use crate::rig::lab::Lab;
use crate::rig::places::Places;
use crate::table::Table;

const SMALL_BYTES: u64 = 1024;
const SMALL_WITHIN: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Measure `d7y get`: two nodes and one file, a seed that is killed midway, and many small files
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Of the large file
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Megabits per second of each node's link; as fast as the machine is without it
    #[arg(long)]
    rate: Option<u32>,
    /// Small files
    #[arg(long, default_value_t = 50)]
    small: u32,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    what: &'static str,
    bytes: u64,
    /// Until the last node has the file in its place; of small files the middle one.
    seconds: f64,
    /// What the origin sent, in copies.
    copies: f64,
}

struct Site<'a> {
    lab: &'a Lab,
    cluster: Cluster,
    nodes: [D7yNode; 2],
}

/// Runs the bench.
///
/// # Errors
/// A file does not come, or not as it is.
pub fn run(options: &Options) -> Result<()> {
    let lab = Lab::open(Places::find()?)?;
    lab.keep_logs(measure(&lab, options))
}

fn measure(lab: &Lab, options: &Options) -> Result<()> {
    let results = Results::new("files", &lab.places)?;
    let link = Link(options.rate);
    let cluster = step("a cluster", || Cluster::start(lab, link))?;
    let node = |name| cluster.node(lab, name, link, &Extra::default());
    let nodes = [node("one")?, node("two")?];
    let mut site = Site { lab, cluster, nodes };
    let mut runs = vec![site.small(options.small)?];
    runs.extend(site.small_by_socket(options.small)?);
    let bytes = options.mib << 20;
    runs.push(site.plain(bytes)?);
    results.save(&runs)?;
    runs.push(site.large("two nodes", bytes, false)?);
    results.save(&runs)?;
    runs.push(site.large("two nodes, the seed killed midway", bytes, true)?);
    results.save(&runs)?;
    println!("\n{}", table(&runs));
    println!("Kept in {}", results.path().display());
    Ok(())
}

/// New bytes at the origin: where they lie, and their URL.
fn publish(lab: &Lab, cluster: &Cluster, name: &str, bytes: u64) -> Result<(PathBuf, String)> {
    let path = lab.dir().join(name);
    let mut random = File::open("/dev/urandom")?.take(bytes);
    std::io::copy(&mut random, &mut File::create(&path)?)?;
    let url = cluster.registry.put(&path, "files")?;
    Ok((path, url))
}

/// `d7y get` on a peer's host, and where that puts the file.
pub(super) fn get(lab: &Lab, peer: &Peer, url: &str) -> Result<(Command, PathBuf)> {
    let to = peer.host.dir.join("got");
    let mut get = peer.host.command(lab.places.daemon("d7y")?);
    get.args(["get", url, "--disable-back-to-source", "--peer"]);
    get.arg(peer.service.config_file()).arg("-o").arg(&to);
    Ok((get, to))
}

impl Site<'_> {
    fn publish(&self, name: &str, bytes: u64) -> Result<(PathBuf, String)> {
        publish(self.lab, &self.cluster, name, bytes)
    }

    fn small(&self, count: u32) -> Result<Run> {
        let before = self.cluster.registry.counter.total().body_bytes;
        let mut seconds = Vec::new();
        for number in 0..count {
            let (path, url) = self.publish(&format!("small-{number}"), SMALL_BYTES)?;
            let (mut get, to) = get(self.lab, &self.nodes[0].peer, &url)?;
            let began = Instant::now();
            succeed(&mut get)?;
            seconds.push(began.elapsed().as_secs_f64());
            same(&path, &to)?;
        }
        let sent = self.cluster.registry.counter.total().body_bytes - before;
        let copies = sent as f64 / (u64::from(count) * SMALL_BYTES) as f64;
        Ok(Run {
            what: "1 KiB, with the command's own start",
            bytes: SMALL_BYTES,
            seconds: median(seconds),
            copies,
        })
    }

    /// The daemon's own share: from the question on its socket until the bytes are read. Each asks the origin for the version.
    fn small_by_socket(&self, count: u32) -> Result<Vec<Run>> {
        let files = (0..count).map(|number| self.publish(&format!("small-{number}"), SMALL_BYTES));
        let files = files.collect::<Result<Vec<_>>>()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let [one, two] = &self.nodes;
        let rows = [
            ("1 KiB by the socket, nobody has it", one),
            ("1 KiB by the socket, other peers have it", two),
            ("1 KiB by the socket, present", one),
        ];
        let run = |(what, node): (&'static str, &D7yNode)| {
            let before = self.cluster.registry.counter.total().body_bytes;
            let seconds = runtime.block_on(ask_for_each(&node.peer, &files))?;
            let sent = self.cluster.registry.counter.total().body_bytes - before;
            let copies = sent as f64 / (u64::from(count) * SMALL_BYTES) as f64;
            Ok(Run { what, bytes: SMALL_BYTES, seconds: median(seconds), copies })
        };
        rows.into_iter().map(run).collect()
    }

    /// As it is without d7y: both nodes read the origin.
    fn plain(&self, bytes: u64) -> Result<Run> {
        let (_, url) = self.publish("plain", bytes)?;
        let before = self.cluster.registry.counter.total().body_bytes;
        let began = Instant::now();
        let downloads = self.nodes.iter().map(|node| {
            let to = node.peer.host.dir.join("plain");
            let mut curl = node.peer.host.command("curl");
            curl.args(["--silent", "--show-error", "--fail", &url, "-o"]).arg(to).spawn()
        });
        let downloads: Vec<_> = downloads.collect();
        for download in downloads {
            ensure!(download?.wait()?.success(), "curl failed");
        }
        let seconds = began.elapsed().as_secs_f64();
        let sent = self.cluster.registry.counter.total().body_bytes - before;
        Ok(Run { what: "two nodes, curl", bytes, seconds, copies: sent as f64 / bytes as f64 })
    }

    fn large(&mut self, what: &'static str, bytes: u64, kill: bool) -> Result<Run> {
        let (path, url) = self.publish("large", bytes)?;
        let before = self.cluster.registry.counter.total().body_bytes;
        let (began, mut running, mut files) = (Instant::now(), Vec::new(), Vec::new());
        for node in &self.nodes {
            let (mut get, to) = get(self.lab, &node.peer, &url)?;
            running.push(get.spawn().context("cannot start d7y")?);
            files.push(to);
        }
        if kill {
            while self.cluster.registry.counter.total().body_bytes - before < bytes / 2 {
                std::thread::sleep(LOOK_AGAIN);
            }
            self.cluster.seed.service.daemon.kill()?;
            println!("    the seed is killed");
        }
        for mut get in running {
            ensure!(get.wait()?.success(), "a file did not come");
        }
        let seconds = began.elapsed().as_secs_f64();
        files.iter().try_for_each(|to| same(&path, to))?;
        let sent = self.cluster.registry.counter.total().body_bytes - before;
        Ok(Run { what, bytes, seconds, copies: sent as f64 / bytes as f64 })
    }
}

/// The seconds that each file takes, by its place and its URL.
async fn ask_for_each(peer: &Peer, files: &[(PathBuf, String)]) -> Result<Vec<f64>> {
    let (client, mut seconds) = (LocalClient::new(peer.socket()), Vec::new());
    for (path, url) in files {
        let file = Some(local::File { url: url.clone(), ..local::File::default() });
        let (wanted, began) = (GetFile { file, ..GetFile::default() }, Instant::now());
        let (progress, whole) = client.get_file(wanted, SMALL_WITHIN, SMALL_WITHIN).await?;
        let mut bytes = Vec::new();
        whole.context("a small file did not come")?.take(progress.bytes_total).read_to_end(&mut bytes)?;
        seconds.push(began.elapsed().as_secs_f64());
        ensure!(bytes == fs::read(path)?, "{url} came with other bytes");
    }
    Ok(seconds)
}

pub(super) fn same(one: &Path, other: &Path) -> Result<()> {
    succeed(Command::new("cmp").args([one, other]))?;
    Ok(fs::remove_file(other)?)
}

fn table(runs: &[Run]) -> Table {
    let mut table = Table::new(&["run", "MiB", "seconds", "copies from the origin"]);
    for run in runs {
        let mib = run.bytes as f64 / f64::from(1 << 20);
        let mib = if mib < 1.0 { String::new() } else { format!("{mib:.0}") };
        table.row(vec![
            run.what.to_owned(),
            mib,
            format!("{:.4}", run.seconds),
            format!("{:.2}", run.copies),
        ]);
    }
    let _ = std::io::stdout().flush();
    table
}
