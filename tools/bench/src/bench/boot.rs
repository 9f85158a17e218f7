//! The wait of a pod for a new Kubernetes node. `tests/kubernetes/boot-time.sh` makes the cluster and boots the nodes.

use anyhow::Result;

use super::figures::{Figures, Samples};
use super::scenario;
use d7y_rig::places::Places;

pub(super) const PULL: &str = "s until the pull";
pub(super) const OUTPUT: &str = "s until the first output";
/// The script's name for each kind of node, and its name on the page. The first is the baseline.
pub(super) const NODES: [(&str, &str); 4] = [
    ("plain", "Plain"),
    ("agent", "d7y, installed by the agent"),
    ("installed", "d7y, installed beforehand"),
    ("unheld", "The same, not held for its agent"),
];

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
    let settings = [("MB", options.mb.to_string()), ("ROUNDS", options.rounds.to_string())];
    scenario::run("boot-time.sh", &places, &settings, |kind, [pull, output]| {
        figures.add(kind, &[(PULL, pull), (OUTPUT, output)])
    })?;
    Ok(figures.finish())
}
