//! Three releases of an image on new and old nodes, beside containerd 2 with its overlayfs snapshotter.
//!
//! Each round measures the [`baseline`], [`nydus`], the [`lazy`] formats and the [`releases`] with d7y, in alternating order and in labs of their own. [`rows`]
//! says what is compared. A [`Stage`] takes the times, with an [`origin`] as the registry.

mod baseline;
mod lazy;
mod nydus;
mod origin;
mod releases;
mod rows;
mod stage;

use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use self::rows::Row;
pub(super) use self::stage::cache_blobs;
use self::stage::{Network, Stage};
use super::figures::Figures;
use super::forms::{self, Prepared};
use d7y_rig::command::{command, run as succeed};
use d7y_rig::host::Link;
use d7y_rig::image::{Image, cuda_layout, jvm_layout, obtain, recipe};
use d7y_rig::lab::Lab;
use d7y_rig::places::{Places, make_dir};

const LAYOUTS: &str = "converted-layouts";

/// Measure the starts of three releases of an image, beside containerd 2 with igzip; needs nginx
///
/// v2 changes the application of v1, and v3 rebuilds a layer of dependencies. A start lasts from the pull to the application's first
/// output. The daemons have their default settings and use TLS. A round of all rows takes about 12 minutes and 35 GB of disk with the CUDA image.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// cuda (PyTorch, 3.7 GB), jvm (a Spark job), node (Node.js, 14 layers), service (the demo's), or an OCI layout with the tags v1, v2 and v3
    #[arg(long, value_name = "NAME|DIRECTORY", default_value = "cuda")]
    image: String,
    /// Rows to measure, separated by commas [default: all but estargz, published and nydus-image]
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Rate of the seed's and each node's link, in Mbit/s [default: unlimited]
    #[arg(long, value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Round-trip time that is added to the seed's and each node's connections, in milliseconds
    #[arg(long, value_name = "MS")]
    round_trip: Option<u64>,
    /// Round-trip time that is added only to the connections to the registry, in milliseconds
    #[arg(long, value_name = "MS", conflicts_with = "round_trip")]
    registry_round_trip: Option<u64>,
    /// Also convert v1 to Nydus's format, and start it with Nydus
    #[arg(long)]
    nydus: bool,
}

/// What one lab of a round measures.
enum Part {
    Nydus(Image),
    Lazy(&'static str, Prepared),
    Baseline,
    Releases(Vec<Row>),
}

/// Runs the benchmark.
///
/// # Errors
/// A start failed. The earlier ones are kept.
pub fn run(options: &Options) -> Result<()> {
    succeed(&mut command("igzip", ["--version"])).context("containerd needs igzip, from the package isal")?;
    let images = images(&options.image)?;
    let usual: Vec<_> = Row::value_variants().iter().copied().filter(|row| !row.is_lazy()).collect();
    let rows = if options.rows.is_empty() { &usual } else { &options.rows };
    ensure!(options.nydus || !rows.contains(&Row::NydusImage), "the row nydus-image needs --nydus");
    let is_tuned_alone = rows.contains(&Row::Tuned) && !rows.contains(&Row::First);
    ensure!(!is_tuned_alone, "the row tuned is a baseline of the row first; add that to --rows");
    let [round_trip, registry_round_trip] =
        [options.round_trip, options.registry_round_trip].map(|ms| ms.map(Duration::from_millis));
    let network = Network { link: Link(options.rate), round_trip, registry_round_trip };
    let mut figures = Figures::new("rollout", &Places::find()?)?;
    let size = [("MB", images[0].blob_bytes() as f64 / 1e6), ("layers", images[0].layers.len() as f64)];
    figures.add(rows::IMAGE, &size)?;
    // The fixed name lets the next run reuse the space that an interrupted one has left.
    let results = Places::find()?.results;
    let _ = std::fs::remove_dir_all(results.join(LAYOUTS));
    let layouts = tempfile::Builder::new().prefix(LAYOUTS).rand_bytes(0).tempdir_in(results)?;
    let mut labs = converted(&images[0], rows, options.nydus, layouts.path())?;
    labs.push(Part::Baseline);
    labs.extend(rows::clusters(rows).into_iter().map(Part::Releases));
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        for part in &labs {
            Lab::run(|lab| {
                let stage = |images| Stage::new(lab, images, network);
                match part {
                    Part::Nydus(image) => nydus::measure(&stage(from_ref(image))?, image, &mut figures),
                    Part::Lazy(step, prepared) => {
                        let tags = [from_ref(&prepared.image), &prepared.indexes].concat();
                        lazy::measure(&Stage::new(lab, &tags, network)?, step, prepared, &mut figures)
                    }
                    Part::Baseline => baseline::measure(&stage(&images)?, &images, rows, &mut figures),
                    Part::Releases(rows) => releases::measure(&stage(&images)?, &images, rows, &mut figures),
                }
            })?;
        }
        labs.reverse();
        if rows.contains(&Row::Basic) {
            Lab::run(|lab| releases::private(lab, network, &mut figures))?;
        }
        println!("\n{}", rows::table(figures.samples()));
    }
    println!(
        "A ratio is the median of the rounds' own ratios. The targets are for the CUDA image, but for those of lazy formats."
    );
    figures.print();
    Ok(())
}

/// The parts that need the image in another form, which is written below `layouts`.
fn converted(image: &Image, rows: &[Row], has_nydus: bool, layouts: &Path) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    let [nydus_layout, published_layout] = ["nydus", "published"].map(|name| layouts.join(name));
    if has_nydus {
        make_dir(&nydus_layout)?;
        let image = Lab::run(|lab| nydus::convert(lab, image, &nydus_layout))?;
        if rows.contains(&Row::NydusImage) {
            parts.push(Part::Lazy(rows::NYDUS_IMAGE, Prepared::unchanged(image.clone())));
        }
        parts.push(Part::Nydus(image));
    }
    if rows.contains(&Row::Estargz) {
        let image = Lab::run(|lab| lazy::estargz(lab, image))?;
        parts.push(Part::Lazy(rows::ESTARGZ, Prepared::unchanged(image)));
    }
    if rows.contains(&Row::Published) {
        parts.push(Part::Lazy(rows::PUBLISHED, Lab::run(|lab| forms::index(lab, image, &published_layout))?));
    }
    Ok(parts)
}

pub(super) fn images(name: &str) -> Result<[Image; 3]> {
    let built = |recipe| Lab::run(|lab| Ok(obtain(lab, recipe)?[0].layout.clone()));
    let layout = match name {
        "cuda" => Lab::run(cuda_layout)?,
        "jvm" => Lab::run(jvm_layout)?,
        "node" => built(&recipe::NODE)?,
        "service" => built(&recipe::SERVICE)?,
        directory => PathBuf::from(directory),
    };
    let open = |tag| {
        Image::open(&layout, tag)
            .context("--image takes cuda, jvm, node, service, or an OCI layout with v1, v2 and v3")
    };
    Ok([open("v1")?, open("v2")?, open("v3")?])
}
