//! d7y beside Dragonfly, Nydus, containerd and aria2, on hosts with a cloud's network and disks.
//!
//! Each [`System`] runs in a new lab, once for each state of the [`Seed`]. A [`Fleet`] has that lab's disks and takes the measurements.
//! [`releases`] has the image, [`images`] starts it, and [`models`] reads the model.

mod fleet;
mod images;
mod models;
mod releases;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::progress::step;

use self::fleet::Fleet;
pub(super) use self::fleet::{CPU, DISK, MEMORY, ORIGIN, REQUESTS, SEED_CPU};
use self::releases::Releases;
use super::cloud::files::Model;
use super::cloud::site::{Blobs, Site};
use super::cloud::{Limits, MEGABYTES, SECONDS};
use super::figures::{Figure, Figures, Samples};

/// The rows of the samples with the sizes of the content, and with the time of the image's conversion for Nydus.
pub(super) const IMAGE: &str = "image";
pub(super) const MODEL: &str = "model";
pub(super) const CONVERSION: &str = "conversion";
const FIRST_BYTE: Duration = Duration::from_millis(30);
const SHARDS: u32 = 4;

/// Compare d7y with Dragonfly, Nydus, containerd and aria2, on a cloud's network and disks
///
/// All nodes start an image and then its next release, or read a model. The rates of `bench cloud`, a disk's 125 MB/s and a host's
/// 32 GiB of memory are all divided by a slowdown. If the table shows that the CPU was more than 0.8 busy, choose a larger one.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Systems to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// State of the seed [default: both]
    #[arg(long, value_enum)]
    seed: Option<Seed>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of nodes that start at once
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: u8,
    /// Divisor of the cloud's rates and memory for the image
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=250))]
    image_slowdown: u32,
    /// The same for the model, which needs more CPU time per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=250))]
    model_slowdown: u32,
    /// Size of the image's files before compression, in MiB
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(8..))]
    image_mib: u32,
    /// Size of each of the model's four shards, in MiB
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    shard_mib: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum System {
    /// containerd with ten parallel ranges, from the registry
    Containerd,
    /// containerd through Dragonfly
    Dragonfly,
    /// nydusd through Dragonfly, both with prefetch, on the converted image
    Nydus,
    /// The same without prefetch
    NydusOnDemand,
    /// nydusd with prefetch, from the registry, as it ships
    NydusAloneWithPrefetch,
    /// The same without prefetch
    NydusAlone,
    /// d7y on the original image
    D7y,
    /// d7y on the image that was converted for Nydus
    D7yConverted,
    /// aria2 downloads the model from the origin, with 16 connections for each shard
    Aria2,
    /// One dfget for each shard
    Dfget,
    /// `d7y get` of the model
    D7yGet,
    /// `d7y mount` of the model
    D7yMount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Seed {
    /// No peer has the content
    Cold,
    /// The seed has just downloaded the content
    Preheated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Image,
    NextRelease,
    Model,
}

/// Runs the benchmark.
///
/// # Errors
/// A client failed or got wrong bytes. The earlier samples are kept.
pub fn run(places: &Places, options: &Options) -> Result<Samples> {
    let mut runs = options.runs();
    // This lab only holds the content.
    let stock = Lab::open(places.clone())?;
    let mut figures = Figures::new("compare", places)?;
    let model = Model::make(&stock, "model", SHARDS, u64::from(options.shard_mib) << 20)?;
    figures.add(MODEL, &[(MEGABYTES, model.bytes() as f64 / 1e6)])?;
    let has_images = runs.iter().any(|(system, _)| system.works().contains(&Work::Image));
    let make = || step("images", || stock.keep_logs(Releases::make(&stock, options.image_mib)));
    let releases = has_images.then(make).transpose()?;
    if let Some(releases) = &releases {
        figures.add(IMAGE, &[(MEGABYTES, releases.original[0].image.blob_bytes() as f64 / 1e6)])?;
        figures.add(CONVERSION, &[(SECONDS, releases.conversion_seconds)])?;
    }
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        for &(system, seed) in &runs {
            let lab = Lab::open(places.clone())?;
            let measure = || -> Result<Vec<Vec<Figure>>> {
                let is_model = system.works() == [Work::Model];
                let slowdown = if is_model { options.model_slowdown } else { options.image_slowdown };
                let limits = Limits::slowed(slowdown, FIRST_BYTE);
                let site = Site::start(&lab, stock.dir(), limits, Blobs::Redirected, options.nodes)?;
                let fleet = Fleet::new(&site, slowdown)?;
                if is_model {
                    return Ok(vec![models::measure(&fleet, &model, system, seed)?]);
                }
                images::measure(&fleet, releases.as_ref().context("no image")?, system, seed)
            };
            for (work, values) in system.works().iter().zip(lab.keep_logs(measure())?) {
                let shown: Vec<_> =
                    values.iter().map(|(title, value)| format!("{value:.2} {title}")).collect();
                println!("{}: {}", row(*work, system, seed), shown.join(", "));
                figures.add(row(*work, system, seed), &values)?;
            }
        }
        runs.reverse();
    }
    Ok(figures.finish())
}

/// The name of a row of the samples. A system without a seed has the same row for both states.
pub(super) fn row(work: Work, system: System, seed: Seed) -> String {
    let name = system.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    if system.has_seed() { format!("{work:?}: {name}, {seed:?} seed") } else { format!("{work:?}: {name}") }
}

impl Options {
    fn runs(&self) -> Vec<(System, Seed)> {
        let is_chosen = |system: &&System| self.systems.is_empty() || self.systems.contains(system);
        let with_seeds = |&system: &System| {
            let seeds = match self.seed {
                _ if !system.has_seed() => vec![Seed::Cold],
                Some(seed) => vec![seed],
                None => Seed::value_variants().to_vec(),
            };
            seeds.into_iter().map(move |seed| (system, seed))
        };
        System::value_variants().iter().filter(is_chosen).flat_map(with_seeds).collect()
    }
}

impl System {
    /// The work that the system does in one lab, in order.
    pub(super) fn works(self) -> &'static [Work] {
        match self {
            Self::Aria2 | Self::Dfget | Self::D7yGet | Self::D7yMount => &[Work::Model],
            _ => &[Work::Image, Work::NextRelease],
        }
    }

    pub(super) fn has_seed(self) -> bool {
        !matches!(self, Self::Containerd | Self::NydusAloneWithPrefetch | Self::NydusAlone | Self::Aria2)
    }
}
