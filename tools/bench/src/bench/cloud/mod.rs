//! Models and images on a cloud's network, which is slowed down until a few cores can fill its links.
//!
//! [`Limits`] describes the network. A [`Site`] is one lab with those limits, an origin, and the measurement of one row. [`files`] and
//! [`image`] have the content and the clients. Each [`Part`] of a round has a new lab, so a seed has never read from its origin before.

pub(super) mod files;
pub(super) mod image;
mod limits;
pub(super) mod origin;
pub(super) mod site;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use self::files::Reader;
pub(super) use self::limits::Limits;
use self::origin::Blobs;
use self::site::Site;
pub use self::site::{COPIES, CPU_BUSY, MEGABYTES, SECONDS, SHARE};
use super::figures::{Figure, Figures, Samples};
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::progress::step;

/// Measure models and images on a cloud's network, beside aria2 and containerd with parallel ranges
///
/// In a cloud, an object store sends 90 MB/s per connection, a flow between hosts carries 600 MB/s, and a host's link carries 3,125 MB/s.
/// All three limits are enforced here, divided by --slowdown. The daemons have their default settings and use TLS. All clients read the
/// origin over HTTP/1.1. Files come from the object store, and the registry redirects blobs to it, except in the plain rows.
/// If the table shows that the CPU was nearly always busy, choose a larger --slowdown.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Rows to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of nodes that fetch at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: u8,
    /// Divisor of the cloud's three rates
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    slowdown: u32,
    /// Delay of the origin before each response, in milliseconds
    #[arg(long, default_value_t = 30, value_name = "MS")]
    first_byte: u64,
    /// Number of the model's shards. The single file is as large as all of them
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    shards: u32,
    /// Size of each shard, in MiB
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..))]
    shard_mib: u32,
    /// Size of the weights in the image, in MiB
    #[arg(long, default_value_t = 768, value_parser = clap::value_parser!(u32).range(1..))]
    image_mib: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// The shards straight from the origin, with 16 connections for each of four files
    Aria2,
    /// `d7y get` of shards that no peer has
    GetNew,
    /// `d7y get` of shards that only the seed has
    GetSeeded,
    /// `d7y get` of one file that no peer has
    GetFile,
    /// A mount of shards that no peer has, read one at a time
    MountNew,
    /// The same with shards that only the seed has
    MountSeeded,
    /// The start of an image whose weights are all read, with containerd and ten parallel ranges
    Containerd,
    /// The same with d7y, for the first time in the cluster
    FirstStart,
    /// The same on a new node, when only the seed has the image
    NewNode,
    /// The start with containerd's default settings, from a registry that serves its blobs itself
    PlainContainerd,
    /// The same with d7y, for the first time in the cluster
    PlainFirstStart,
}

/// The rows that share a lab. A row on the seed follows the row that has brought the content there.
#[derive(Clone, Copy)]
enum Part {
    Aria2,
    Shards(Reader, [Row; 2]),
    File,
    Containerd,
    Starts,
    PlainContainerd,
    PlainStart,
}

const PARTS: [Part; 8] = [
    Part::Aria2,
    Part::Shards(Reader::Get, [Row::GetNew, Row::GetSeeded]),
    Part::File,
    Part::Shards(Reader::Mount, [Row::MountNew, Row::MountSeeded]),
    Part::Containerd,
    Part::Starts,
    Part::PlainContainerd,
    Part::PlainStart,
];

/// Runs the benchmark.
///
/// # Errors
/// A client failed or got wrong bytes. The earlier samples are kept.
pub fn run(places: &Places, options: &Options) -> Result<Samples> {
    let rows = if options.rows.is_empty() { Row::value_variants() } else { &options.rows };
    let mut parts = Vec::from(PARTS);
    parts.retain(|part| part.rows().iter().any(|row| rows.contains(row)));
    let limits = Limits::slowed(options.slowdown, Duration::from_millis(options.first_byte));
    // This lab only holds the content.
    let stock = Lab::open(places.clone())?;
    let content = step("content", || Content::make(&stock, options, &parts))?;
    let mut figures = Figures::new("cloud", places)?;
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        for part in &parts {
            let lab = Lab::open(places.clone())?;
            let site = Site::start(&lab, stock.dir(), limits, part.rows()[0].blobs(), options.nodes);
            let measured = lab.keep_logs(site.and_then(|site| part.measure(&site, &content, rows)))?;
            for (row, values) in measured.iter().filter(|(row, _)| rows.contains(row)) {
                let shown: Vec<_> =
                    values.iter().map(|(title, value)| format!("{value:.2} {title}")).collect();
                println!("{}: {}", row.name(), shown.join(", "));
                figures.add(row.name(), values)?;
            }
        }
        parts.reverse();
    }
    let samples = figures.finish();
    if let Some(ratio) = samples.ratio(&Row::FirstStart.name(), &Row::Containerd.name(), SECONDS) {
        println!("A first start takes {:.2} of containerd's time.", ratio.median);
    }
    if let Some(ratio) = samples.ratio(&Row::PlainFirstStart.name(), &Row::PlainContainerd.name(), SECONDS) {
        println!("From a plain registry, a first start takes {:.2} of containerd's time.", ratio.median);
    }
    println!("Nodes: {}. {limits} Packet headers take 4 % of a link.", options.nodes);
    Ok(samples)
}

impl Options {
    /// One round with little content, for tests.
    pub fn small(rows: Vec<Row>) -> Self {
        Self {
            rows,
            rounds: 1,
            nodes: 1,
            slowdown: 20,
            first_byte: 30,
            shards: 2,
            shard_mib: 1,
            image_mib: 1,
        }
    }
}

impl Row {
    /// As in `--rows`, and in the samples.
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn blobs(self) -> Blobs {
        match self {
            Self::PlainContainerd | Self::PlainFirstStart => Blobs::Served,
            _ => Blobs::Redirected,
        }
    }
}

/// Only the content that the chosen rows need is made.
struct Content {
    shards: Option<files::Model>,
    file: Option<files::Model>,
    image: Option<image::Weights>,
}

impl Content {
    fn make(stock: &Lab, options: &Options, parts: &[Part]) -> Result<Self> {
        let needs = |is_user: fn(&Part) -> bool| parts.iter().any(is_user);
        let (count, bytes) = (options.shards, u64::from(options.shard_mib) << 20);
        let shards = needs(|part| matches!(part, Part::Aria2 | Part::Shards(..)))
            .then(|| files::Model::make(stock, "shards", count, bytes));
        let file = needs(|part| matches!(part, Part::File))
            .then(|| files::Model::make(stock, "file", 1, u64::from(count) * bytes));
        let image = needs(|part| {
            matches!(part, Part::Containerd | Part::Starts | Part::PlainContainerd | Part::PlainStart)
        })
        .then(|| image::Weights::make(stock, u64::from(options.image_mib) << 20));
        Ok(Self { shards: shards.transpose()?, file: file.transpose()?, image: image.transpose()? })
    }
}

impl Part {
    fn rows(&self) -> &[Row] {
        match self {
            Self::Aria2 => &[Row::Aria2],
            Self::Shards(_, rows) => rows,
            Self::File => &[Row::GetFile],
            Self::Containerd => &[Row::Containerd],
            Self::Starts => &[Row::FirstStart, Row::NewNode],
            Self::PlainContainerd => &[Row::PlainContainerd],
            Self::PlainStart => &[Row::PlainFirstStart],
        }
    }

    /// Measures the first row, and the second if it is among `wanted`.
    fn measure(&self, site: &Site<'_>, content: &Content, wanted: &[Row]) -> Result<Vec<(Row, Vec<Figure>)>> {
        let has_second = self.rows().get(1).is_some_and(|row| wanted.contains(row));
        let shards = content.shards.as_ref().context("the shards were not made");
        let file = content.file.as_ref().context("the file was not made");
        let image = content.image.as_ref().context("the image was not made");
        let figures = match *self {
            Self::Aria2 => vec![shards?.with_aria2(site)?],
            Self::Shards(reader, _) => shards?.with_d7y(site, reader, has_second)?,
            Self::File => file?.with_d7y(site, Reader::Get, has_second)?,
            Self::Containerd => vec![image?.with_containerd(site)?],
            Self::PlainContainerd => vec![image?.with_default_containerd(site)?],
            Self::Starts | Self::PlainStart => image?.with_d7y(site, has_second)?,
        };
        Ok(self.rows().iter().copied().zip(figures).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_in_one_part() {
        for row in Row::value_variants() {
            assert_eq!(PARTS.iter().filter(|part| part.rows().contains(row)).count(), 1, "{row:?}");
        }
    }
}
