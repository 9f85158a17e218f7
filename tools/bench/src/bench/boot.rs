//! The wait of a pod for a new Kubernetes node. `tests/kubernetes/boot-time.sh` makes the cluster and boots the nodes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use super::figures::{Figures, Samples};
use crate::rig::command::command;
use crate::rig::places::Places;

pub(super) const PULL: &str = "s until the pull";
pub(super) const OUTPUT: &str = "s until the first output";
/// The script's name for each kind of node, and its name on the page. The first is the baseline.
pub(super) const NODES: [(&str, &str); 4] = [
    ("plain", "Plain"),
    ("agent", "d7y, installed by the agent"),
    ("installed", "d7y, installed beforehand"),
    ("unheld", "The same, not held for its agent"),
];
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/kubernetes/boot-time.sh");

/// Time a pod that waits for a new Kubernetes node, with and without d7y, from the kubelet's start
///
/// The node imitates one of EKS, and has a link of 1 Gbit/s. The pod reads a tenth of its image, which another node has run.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Size of the image, in MB. The disk needs eight times as much
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(1..=4000))]
    mb: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
///
/// # Errors
/// The script failed. The earlier boots are kept.
pub fn run(options: &Options) -> Result<Samples> {
    let places = Places::find()?;
    let mut figures = Figures::new("boot", &places)?;
    let mut script = command("bash", [SCRIPT]);
    script.env_remove("LAB").env("BIN", &places.binaries).stdout(Stdio::piped());
    script.env("MB", options.mb.to_string()).env("ROUNDS", options.rounds.to_string());
    let mut child = script.spawn().context("failed to start bash")?;
    for line in BufReader::new(child.stdout.take().context("the script has no output")?).lines() {
        let line = line?;
        println!("{line}");
        if let ["result", kind, pull, output] = line.split(' ').collect::<Vec<_>>()[..] {
            figures.add(kind, &[(PULL, pull.parse()?), (OUTPUT, output.parse()?)])?;
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "{SCRIPT} ended with {status}");
    Ok(figures.finish())
}
