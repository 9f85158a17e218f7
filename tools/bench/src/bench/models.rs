//! A model that many nodes load with safetensors from `d7y mount`, beside downloading it first, and beside a local file.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::Figures;
use super::figures::Figure;
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::command::{command, run as succeed};
use d7y_rig::counter::Answer;
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::progress::step;

const LOADER: &str = include_str!("../../images/load.py");

/// Measure how soon nodes have the first tensor of a mounted model, and all of them
#[derive(clap::Args, Debug)]
pub struct Options {
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    pub nodes: u32,
    /// Of each tensor; 16 are a matrix of 4096 x 2048 in half precision
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pub tensor_mib: u64,
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..))]
    pub tensors: u64,
    /// Megabits per second of each node's link; 0 for as fast as the machine is
    #[arg(long, default_value_t = 200)]
    pub rate: u32,
    /// The same of the seed's
    #[arg(long, default_value_t = 1000)]
    pub seed_rate: u32,
    /// Of the comparison with a local file, once all is on the node
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// TCP congestion control of the peers' hosts, such as cubic or bbr. Default: this machine's
    #[arg(long, value_name = "NAME")]
    pub congestion: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Download,
    Mount,
    MountSeeded,
}

struct Site<'a> {
    lab: &'a Lab,
    options: &'a Options,
    cluster: Cluster,
    nodes: Vec<Peer>,
}

struct Loaded {
    first: f64,
    all: f64,
    checksum: String,
}

/// Runs the bench.
///
/// # Errors
/// A model is not loaded, or has other tensors than the local file.
pub fn run(options: &Options) -> Result<()> {
    Lab::run(|lab| measure(lab, options))
}

fn measure(lab: &Lab, options: &Options) -> Result<()> {
    let link = |rate| Link(Some(rate).filter(|rate| *rate > 0));
    let cluster = step("a cluster", || Cluster::start(lab, link(options.seed_rate)))?;
    cluster.registry.counter.set_rule(Some(Arc::new(|_| Answer::AsBucket)));
    let nodes = (1..=options.nodes)
        .map(|number| cluster.peer(lab, &format!("node{number}"), link(options.rate)))
        .collect::<Result<Vec<_>>>()?;
    if let Some(name) = &options.congestion {
        nodes.iter().chain([&cluster.seed]).try_for_each(|peer| peer.host.use_congestion_control(name))?;
    }
    let (site, mut figures) = (Site { lab, options, cluster, nodes }, Figures::new("models", &lab.places)?);
    for (what, way, which) in [
        ("curl, then load", Way::Download, "all"),
        ("mount, nobody has it", Way::Mount, "all"),
        ("mount, the seed has it", Way::MountSeeded, "all"),
        ("the same, one tensor from its middle", Way::MountSeeded, "middle"),
    ] {
        figures.add(what, &step(what, || site.cold(way, which))?)?;
    }
    if options.rounds > 0 {
        site.present(&mut figures)?;
    }
    figures.print();
    let mib = options.tensors * options.tensor_mib;
    println!("{} nodes, {mib} MiB. Each has loaded the tensors of the original.", options.nodes);
    Ok(())
}

impl Site<'_> {
    /// A new model at the origin: where it lies, and its URL.
    fn publish(&self) -> Result<(PathBuf, String)> {
        let each = self.options.tensor_mib << 20;
        let tensor = |n| {
            (
                format!("{n:05}"),
                json!({"dtype": "I64", "shape": [each / 8], "data_offsets": [n * each, (n + 1) * each]}),
            )
        };
        let mut header =
            serde_json::to_vec(&(0..self.options.tensors).map(tensor).collect::<serde_json::Map<_, _>>())?;
        header.resize(header.len().next_multiple_of(8), b' ');
        let path = self.lab.dir().join("model.safetensors");
        let mut file = File::create(&path)?;
        file.write_all(&[&(header.len() as u64).to_le_bytes(), &header[..]].concat())?;
        std::io::copy(&mut File::open("/dev/urandom")?.take(self.options.tensors * each), &mut file)?;
        let url = self.cluster.registry.put(&path, "models")?;
        // It is not to be written while something is measured.
        succeed(&mut Command::new("sync"))?;
        Ok((path, url))
    }

    fn loader(&self, file: &Path, which: &str, first: Option<Command>) -> Command {
        let mut python = command(self.lab.places.tools.join("python/bin/python"), ["-c", LOADER]);
        python
            .arg(file)
            .arg(which)
            .args(first.iter().flat_map(|first| [first.get_program()].into_iter().chain(first.get_args())));
        python
    }

    /// The command that puts the model on a node, and where it is then.
    fn provide(&self, node: &Peer, url: &str, way: Way) -> Result<(Command, PathBuf)> {
        let (directory, copy) = (node.host.dir.join("model"), node.host.dir.join("got"));
        if way == Way::Download {
            let mut curl = node.host.command("curl");
            curl.args(["-fsS", url, "-o"]).arg(&copy);
            return Ok((curl, copy));
        }
        let mount = node.d7y(self.lab, &["mount", url, &directory.to_string_lossy()])?;
        Ok((mount, directory.join(url.rsplit('/').next().unwrap_or_default())))
    }

    /// The times are those of the slowest node, and include the command that provides the model.
    fn cold(&self, way: Way, which: &str) -> Result<[Figure; 5]> {
        let ((path, url), sent) = (self.publish()?, || self.cluster.registry.counter.total().body_bytes);
        let before = sent();
        if way == Way::MountSeeded {
            succeed(&mut self.cluster.seed.get(self.lab, &url, &self.cluster.seed.host.dir.join("got"))?)?;
        }
        let loader =
            |node| self.provide(node, &url, way).map(|(first, file)| self.loader(&file, which, Some(first)));
        let loaded = load(self.nodes.iter().map(loader).collect::<Result<Vec<_>>>()?)?;
        let original = load([self.loader(&path, which, None)])?;
        ensure!(
            loaded.iter().all(|one| one.checksum == original[0].checksum),
            "a node has loaded other tensors"
        );
        for Peer { host, .. } in &self.nodes {
            match way {
                Way::Download => std::fs::remove_file(host.dir.join("got"))?,
                _ => succeed(&mut command("umount", [host.dir.join("model")]))?,
            }
        }
        let bytes = (self.options.tensor_mib << 20) * if which == "all" { self.options.tensors } else { 1 };
        let slowest = |seconds: fn(&Loaded) -> f64| loaded.iter().map(seconds).fold(0.0, f64::max);
        let (all, least) =
            (slowest(|one| one.all), bytes as f64 * 8.0 / (f64::from(self.options.rate) * 1e6));
        Ok([
            ("first tensor s", slowest(|one| one.first)),
            ("all s", all),
            ("least s", least),
            ("all / least", if least.is_finite() { all / least } else { f64::NAN }),
            ("copies from the origin", (sent() - before) as f64 / path.metadata()?.len() as f64),
        ])
    }

    /// A model that is on the node, beside its copy in a plain file.
    fn present(&self, figures: &mut Figures) -> Result<()> {
        let (node, (_, url)) = (&self.nodes[0], self.publish()?);
        let (local, (mut mount, mounted)) =
            (node.host.dir.join("got"), self.provide(node, &url, Way::Mount)?);
        let mut copying = node.get(self.lab, &url, &local)?;
        [&mut copying, &mut mount, &mut Command::new("sync")].into_iter().try_for_each(succeed)?;
        for (what, dropped) in [
            ("on the node, from the disk", Some(&node.host.dir)),
            ("on the node, from the store's page cache", Some(&mounted)),
            ("on the node, from the mount's page cache", None),
        ] {
            for _ in 0..self.options.rounds {
                if let Some(below) = dropped {
                    succeed(command("find", [below]).args(
                        "-type f -size +8M -exec dd if={} iflag=nocache count=0 status=none ;".split(' '),
                    ))?;
                }
                let seconds = |file| anyhow::Ok(load([self.loader(file, "all", None)])?[0].all);
                let (local, mount) = (seconds(&local)?, seconds(&mounted)?);
                figures.add(
                    what,
                    &[("local file s", local), ("mount s", mount), ("local / mount", local / mount)],
                )?;
            }
        }
        succeed(&mut command("umount", [node.host.dir.join("model")]))
    }
}

/// All begin at once, when Python has started in each.
fn load(loaders: impl IntoIterator<Item = Command>) -> Result<Vec<Loaded>> {
    let mut running = Vec::new();
    for mut loader in loaders {
        let mut child = loader
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start Python")?;
        BufReader::new(child.stdout.as_mut().context("it has a pipe")?).read_line(&mut String::new())?;
        running.push(child);
    }
    running.iter_mut().for_each(|child| drop(child.stdin.take()));
    let ended = running.into_iter().map(|child| {
        let said = child.wait_with_output()?;
        match String::from_utf8_lossy(&said.stdout).split_whitespace().collect::<Vec<_>>()[..] {
            [first, all, checksum] => {
                Ok(Loaded { first: first.parse()?, all: all.parse()?, checksum: checksum.to_owned() })
            }
            _ => {
                bail!("the loader has ended with {}: {}", said.status, String::from_utf8_lossy(&said.stderr))
            }
        }
    });
    ended.collect()
}
