//! d7y beside Dragonfly, Nydus, containerd and aria2, on hosts with a cloud's network and disks.
//!
//! Each [`System`] runs in a new lab, once for each state of the [`Seed`]. A [`Fleet`] has that lab's disks and takes the measurements.
//! [`releases`] has the image, [`images`] starts it, and [`models`] reads the model. [`waits`] compares the rows.

mod fleet;
mod images;
mod models;
mod releases;
mod synthetic;
mod systems;
pub(super) mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::progress::step;

pub(super) use self::fleet::ORIGIN;
use self::fleet::{Cores, Fleet};
pub(super) use self::releases::Form;
use self::releases::Release;
pub(super) use self::systems::{Seed, System, Work, preparation};
use super::cloud::files::Model;
use super::cloud::origin::Blobs;
use super::cloud::site::{Site, publish};
use super::cloud::{Limits, MEGABYTES, SECONDS};
use super::figures::{Figure, Figures, Samples};

/// The rows of the samples with the sizes of the content.
pub(super) const IMAGE: &str = "image";
pub(super) const MODEL: &str = "model";
const FIRST_BYTE: Duration = Duration::from_millis(30);
const SHARDS: u32 = 4;

/// Compare d7y with Dragonfly, Nydus, containerd and aria2, on a cloud's network and disks
///
/// With --image, a real image starts for the first time in the cluster, and then on new nodes. Otherwise all nodes start a synthetic
/// image and its next release, or read a model. The rates of `bench cloud`, a disk's 125 MB/s and a host's 32 GiB of memory are then
/// divided by a slowdown. If the table shows that the CPU was more than 0.8 busy, choose a larger one.
///
/// Each conversion and index is made and timed once. It is kept in target/demo/forms until the image or the programs that made it change.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A real image at the cloud's full rates: service, jvm, cuda, or as for `bench rollout`
    #[arg(long, value_name = "NAME|DIRECTORY", conflicts_with_all = ["image_mib", "layers", "zstd"])]
    image: Option<String>,
    /// Systems to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// State of the seed [default: both, or cold with --image]
    #[arg(long, value_enum)]
    seed: Option<Seed>,
    /// Have the registry require a login, which the nodes get as an image pull secret
    #[arg(long)]
    private: bool,
    /// Run the nodes on one half of the cores, and the origin and the seed on the other
    #[arg(long)]
    split_cores: bool,
    /// Leave out the warm start, and with it the added waits
    #[arg(long)]
    no_warm_start: bool,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of nodes that start at once [default: 8, or 1 with --image]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: Option<u8>,
    /// Divisor of the cloud's rates and memory for the image [default: 40, or 1 with --image]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=250))]
    image_slowdown: Option<u32>,
    /// The same for the model, which needs more CPU time per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=250))]
    model_slowdown: u32,
    #[command(flatten)]
    shape: synthetic::Shape,
    /// Size of each of the model's four shards, in MiB
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    shard_mib: u32,
}

/// Runs the benchmark.
///
/// # Errors
/// A client failed or got wrong bytes. The earlier samples are kept.
pub fn run(places: &Places, options: &Options) -> Result<Samples> {
    let (mut runs, is_real) = (options.runs(), options.image.is_some());
    ensure!(!runs.is_empty(), "none of these systems starts an image; leave out --image");
    let (nodes, image_slowdown) = if is_real { (1, 1) } else { (8, 40) };
    let cores = if options.split_cores { Cores::split()? } else { Cores::default() };
    let blobs = if options.private { Blobs::Private } else { Blobs::Redirected };
    // This lab only holds the content.
    let stock = Lab::open(places.clone())?;
    let mut figures = Figures::new("compare", places)?;
    let model = Model::make(&stock, "model", SHARDS, u64::from(options.shard_mib) << 20)?;
    figures.add(MODEL, &[(MEGABYTES, model.bytes() as f64 / 1e6)])?;
    let forms = runs.iter().filter_map(|(system, _)| system.form()).collect();
    let releases = step("images", || stock.keep_logs(prepare(&stock, options, &forms, &mut figures)))?;
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        for &(system, seed) in &runs {
            let (lab, works) = (Lab::open(places.clone())?, system.works(is_real));
            let measure = || -> Result<Vec<Vec<Figure>>> {
                let slowdown = match system.form() {
                    Some(_) => options.image_slowdown.unwrap_or(image_slowdown),
                    None => options.model_slowdown,
                };
                let (limits, nodes) = (Limits::slowed(slowdown, FIRST_BYTE), options.nodes.unwrap_or(nodes));
                lab.pin_new_hosts(&cores.servers)?;
                let site = Site::start(&lab, stock.dir(), limits, blobs, nodes)?;
                let fleet = Fleet::new(&site, slowdown, &cores)?;
                match system.form() {
                    Some(form) => {
                        // An index with a trace has the same tag as one without.
                        releases[&form]
                            .iter()
                            .flat_map(Release::tags)
                            .try_for_each(|it| publish(&stock, it))?;
                        images::measure(&fleet, &releases[&form], (system, seed), works)
                    }
                    None => Ok(vec![models::measure(&fleet, &model, system, seed)?]),
                }
            };
            for (work, values) in works.iter().zip(lab.keep_logs(measure())?) {
                let shown: Vec<_> =
                    values.iter().map(|(title, value)| format!("{value:.2} {title}")).collect();
                println!("{}: {}", system.row(*work, seed), shown.join(", "));
                figures.add(system.row(*work, seed), &values)?;
            }
        }
        runs.reverse();
    }
    figures.derive(waits::add)?;
    Ok(figures.finish())
}

/// Publishes the image in these forms. The time and the bytes of the first release's preparation are results too.
fn prepare(
    stock: &Lab,
    options: &Options,
    forms: &BTreeSet<Form>,
    figures: &mut Figures,
) -> Result<BTreeMap<Form, Vec<Release>>> {
    let mut all = BTreeMap::new();
    if forms.is_empty() {
        return Ok(all);
    }
    let original = releases::original(stock, options.image.as_deref(), &options.shape)?;
    figures.add(IMAGE, &[(MEGABYTES, original[0].prepared.image.blob_bytes() as f64 / 1e6)])?;
    for &form in forms.iter().filter(|form| **form != Form::Original) {
        let releases = original.iter().map(|release| release.in_form(&stock.places, form));
        let releases = releases.collect::<Result<Vec<_>>>()?;
        let first = &releases[0];
        let added = first
            .tags()
            .skip(usize::from(matches!(form, Form::Indexed | Form::Traced)))
            .map(Image::blob_bytes);
        let values = [(SECONDS, first.prepared.seconds), (MEGABYTES, added.sum::<u64>() as f64 / 1e6)];
        // A prefetch list does not change the work of a conversion, so both count in one row.
        figures.add(preparation(if form == Form::NydusListed { Form::Nydus } else { form }), &values)?;
        all.insert(form, releases);
    }
    all.insert(Form::Original, original);
    Ok(all)
}

impl Options {
    fn runs(&self) -> Vec<(System, Seed)> {
        let starts_image = self.systems.iter().any(|system| system.form().is_some());
        let is_chosen = |system: &&System| {
            (self.systems.is_empty()
                || self.systems.contains(system)
                || (**system == System::Warm && starts_image))
                && (**system != System::Warm || !self.no_warm_start)
                && (self.image.is_none() || system.form().is_some())
        };
        let with_seeds = |&system: &System| {
            let seeds = match self.seed {
                Some(seed) if system.has_seed() => vec![seed],
                None if system.has_seed() && self.image.is_none() => Seed::value_variants().to_vec(),
                _ => vec![Seed::Cold],
            };
            seeds.into_iter().map(move |seed| (system, seed))
        };
        System::value_variants().iter().filter(is_chosen).flat_map(with_seeds).collect()
    }
}
