//! The wait of a pod for its model. `tests/kubernetes/model-time.sh` makes the cluster and starts the pods.

use std::time::Duration;

use anyhow::Result;

use super::cloud::{COPIES, Limits, SECONDS};
use super::figures::{Figures, Samples};
use super::scenario;
use d7y_rig::places::Places;

/// The time divided by that of the model's bytes on the node's link.
pub(super) const OF_LINK: &str = "of the link's time";
/// The script's name for each kind of pod, and its name on the page.
pub(super) const PODS: [(&str, &str); 6] = [
    ("new", "Volume, new model"),
    ("seeded", "Volume, model on the seed"),
    ("runai", "Run:ai's streamer, from the origin"),
    ("hf", "`hf download`, from the origin"),
    ("second", "Volume, second pod on the node"),
    ("local", "Local directory"),
];

/// Time pods that load a model on a cloud's network, from a model volume and straight from the origin
///
/// A time lasts from the pod's creation until PyTorch has read every weight. The limits are those of the benchmark `cloud`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Divisor of the cloud's three rates
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    slowdown: u32,
    /// Size of each of the model's eight shards, in units of 16 MiB
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=32))]
    tensors: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
///
/// # Errors
/// The script failed. The earlier pods are kept.
pub fn run(options: &Options) -> Result<Samples> {
    let places = Places::find()?;
    let mut figures = Figures::new("volume", &places)?;
    let (limits, shards, mib) = (Limits::slowed(options.slowdown, Duration::ZERO), 8, options.tensors * 16);
    let link_seconds = f64::from(shards * mib) * f64::from(1 << 20) / limits.link_rate();
    let settings = [
        ("SHARDS", shards.to_string()),
        ("MIB", mib.to_string()),
        ("ROUNDS", options.rounds.to_string()),
        ("LINK_MBIT", (limits.link_rate() * 8.0 / 1e6).to_string()),
        ("FLOW", limits.flow().to_string()),
        ("ORIGIN_CONNECTION", limits.origin_connection().to_string()),
        ("BENCH", std::env::current_exe()?.display().to_string()),
    ];
    scenario::run("model-time.sh", &places, &settings, |kind, [seconds, copies]| {
        figures.add(kind, &[(SECONDS, seconds), (OF_LINK, seconds / link_seconds), (COPIES, copies)])
    })?;
    Ok(figures.finish())
}
