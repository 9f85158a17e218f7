//! Models and images on hosts with a cloud's default disk, which has a tenth of the link's rate.
//!
//! A [`Row`] is a comparison of two [`Run`]s, each in a new lab. [`runs`] measures them with the origin and the content of `bench cloud`.

mod runs;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use self::runs::{FSYNC_P99, Hosts};
use super::cloud::files::Model;
use super::cloud::image::Weights;
use super::cloud::origin::Blobs;
use super::cloud::site::Site;
use super::cloud::{Limits, SECONDS, SHARE};
use super::figures::{Figure, Figures, Samples};
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::slow_disk::DiskLimits;

const LINK_MBIT: u32 = 10_000;
/// The bytes per second of AWS's gp3.
const DISK_RATE: u64 = 125_000_000;
const FIRST_BYTE: Duration = Duration::from_millis(30);
const SHARDS: u32 = 4;

/// Measure models and images on a cloud's default disks, beside a direct stream, curl and containerd
///
/// A cloud's default disk moves 125 MB/s, and a host's link 1,250 MB/s. Both limits are enforced here, divided by --slowdown. A host's
/// memory is scaled with the content, and a fifth of it may be dirty. The daemons have their default settings and use TLS. If the table
/// shows that the CPU was more than 0.8 busy, choose a larger --slowdown.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Rows to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Directory of d7y's programs [default: that of this program]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Number of nodes that read a mount at once
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: u8,
    /// Divisor of the rates of links and disks [default: 10 for get, get-seeded and fsync, and 90 for the other rows]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    slowdown: Option<u32>,
    /// Size of the model, the file and the image's weights, in MiB
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// Memory of a host with a slow disk in MiB, enforced as the limit of its peer's control group [default: 0.8 of --mib, at least 128]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(16..))]
    memory_mib: Option<u32>,
    /// Dirty memory of a slow disk, in MiB [default: a fifth of the memory]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    dirty_mib: Option<u32>,
    /// Operations per second of a slow disk. --slowdown does not divide them, because a small model needs as much metadata as a large one
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(2..))]
    iops: u32,
    /// Leave the disks without limits, to see how much of a result they cause
    #[arg(long)]
    fast_disks: bool,
    /// Time for which mounts stay after their read, in seconds. The origin's copies include it
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    linger: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Row {
    /// A mount of a model that no peer has, with slow disks on the seed and all nodes, against a direct stream
    MountNew,
    /// The same with a model that is on the seed's disk but not in its memory
    MountCold,
    /// A container that reads all weights of its image on a new node with a slow disk, against the link's time
    Image,
    /// `d7y get` of a new file to a slow disk, against curl
    Get,
    /// The same with shards that the seed has
    GetSeeded,
    /// A neighbour's fsync during an image's background download, against that during a plain pull
    Fsync,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Run {
    Stream,
    Curl,
    PlainPull,
    D7y(Row),
}

/// Runs the benchmark.
///
/// # Errors
/// A client failed or got wrong bytes, or a peer ran out of memory. The earlier samples are kept.
pub fn run(mut places: Places, options: &Options) -> Result<Samples> {
    if let Some(programs) = &options.programs {
        places.binaries = std::path::absolute(programs)?;
    }
    places.daemon("d7y-peer")?;
    let mut rows = Row::value_variants().to_vec();
    rows.retain(|row| options.rows.is_empty() || options.rows.contains(row));
    let mut runs = runs_of(&rows);
    // This lab only holds the content.
    let stock = Lab::open(places.clone())?;
    let content = step("content", || Content::make(&stock, u64::from(options.mib) << 20, &rows))?;
    let mut figures = Figures::new("disks", &places)?;
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        for (run, row) in &runs {
            let (lab, slowdown) = (Lab::open(places.clone())?, options.slowdown_of(*row));
            let nodes = if matches!(row, Row::MountNew | Row::MountCold) { options.nodes } else { 1 };
            let limits = Limits::of_link(LINK_MBIT / slowdown, FIRST_BYTE);
            let site = Site::start(&lab, stock.dir(), limits, Blobs::Redirected, nodes);
            let measure = |site| run.measure(&options.hosts(&site, slowdown), &content, options);
            let values = lab.keep_logs(site.and_then(measure))?;
            let shown: Vec<_> = values.iter().map(|(title, value)| format!("{value:.2} {title}")).collect();
            println!("{}: {}", run.name(), shown.join(", "));
            figures.add(run.name(), &values)?;
        }
        runs.reverse();
    }
    let samples = figures.finish();
    for row in rows {
        let (ratio, slowdown) =
            (row.ratio(&samples).context("a row has no samples")?, options.slowdown_of(row));
        let baseline = row.baseline().map_or_else(|| "the link's time".into(), Run::name);
        println!("{} / {baseline}: {ratio:.2}, with a slowdown of {slowdown}", Run::D7y(row).name());
    }
    let (memory, dirty) = (options.memory_bytes() >> 20, options.dirty_bytes() >> 20);
    println!("A host with a slow disk has {memory} MiB for its peer, and {dirty} MiB of dirty memory.");
    Ok(samples)
}

/// Each row's baseline comes before it. Rows with the same baseline share it.
fn runs_of(rows: &[Row]) -> Vec<(Run, Row)> {
    let mut runs: Vec<(Run, Row)> = Vec::new();
    for &row in rows {
        let baseline = row.baseline().filter(|baseline| runs.iter().all(|(run, _)| run != baseline));
        runs.extend(baseline.into_iter().chain([Run::D7y(row)]).map(|run| (run, row)));
    }
    runs
}

impl Options {
    /// The disk bounds the time of `get` and `fsync`. The link bounds the others, which need more CPU for that reason.
    fn slowdown_of(&self, row: Row) -> u32 {
        self.slowdown.unwrap_or(if matches!(row, Row::Get | Row::GetSeeded | Row::Fsync) { 10 } else { 90 })
    }

    /// By default the content is ten times an eighth of the memory. A peer needs some memory whatever the content's size is.
    fn memory_bytes(&self) -> u64 {
        self.memory_mib.map_or((u64::from(self.mib) * 8 / 10).max(128), u64::from) << 20
    }

    fn dirty_bytes(&self) -> u64 {
        self.dirty_mib.map_or(self.memory_bytes() / 5, |mib| u64::from(mib) << 20)
    }

    fn hosts<'a>(&self, site: &'a Site<'a>, slowdown: u32) -> Hosts<'a> {
        let limits = DiskLimits {
            bytes_per_second: DISK_RATE / u64::from(slowdown),
            operations_per_second: self.iops,
            dirty_bytes: self.dirty_bytes(),
        };
        Hosts::new(site, (!self.fast_disks).then_some(limits), self.memory_bytes())
    }
}

impl Row {
    fn baseline(self) -> Option<Run> {
        match self {
            Self::MountNew | Self::MountCold => Some(Run::Stream),
            Self::Image => None,
            Self::Get | Self::GetSeeded => Some(Run::Curl),
            Self::Fsync => Some(Run::PlainPull),
        }
    }

    /// The median of the rounds' ratios.
    fn ratio(self, samples: &Samples) -> Option<f64> {
        let (name, column) = (Run::D7y(self).name(), if self == Self::Fsync { FSYNC_P99 } else { SECONDS });
        match self.baseline() {
            Some(baseline) => Some(samples.ratio(&name, &baseline.name(), column)?.median),
            None => samples.median(&name, SHARE).map(f64::recip),
        }
    }
}

impl Run {
    fn name(self) -> String {
        match self {
            Self::Stream => "stream".into(),
            Self::Curl => "curl".into(),
            Self::PlainPull => "plain-pull".into(),
            Self::D7y(row) => row.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default(),
        }
    }

    fn measure(self, hosts: &Hosts<'_>, content: &Content, options: &Options) -> Result<Vec<Figure>> {
        let shards = content.shards.as_ref().context("the shards were not made");
        let file = content.file.as_ref().context("the file was not made");
        let image = content.image.as_ref().context("the image was not made");
        match self {
            Self::Stream => hosts.stream(shards?),
            Self::D7y(row @ (Row::MountNew | Row::MountCold)) => {
                hosts.mount(shards?, row == Row::MountCold, Duration::from_secs(options.linger))
            }
            Self::D7y(Row::Image) => hosts.start(image?),
            Self::Curl => hosts.curl(file?),
            Self::D7y(Row::Get) => hosts.get(file?, false),
            Self::D7y(Row::GetSeeded) => hosts.get(shards?, true),
            Self::PlainPull => hosts.plain_pull(image?),
            Self::D7y(Row::Fsync) => hosts.background_download(image?),
        }
    }
}

/// Only the content that the chosen rows need is made.
struct Content {
    shards: Option<Model>,
    file: Option<Model>,
    image: Option<Weights>,
}

impl Content {
    fn make(stock: &Lab, bytes: u64, rows: &[Row]) -> Result<Self> {
        let needs = |users: &[Row]| users.iter().any(|row| rows.contains(row));
        let shards = needs(&[Row::MountNew, Row::MountCold, Row::GetSeeded])
            .then(|| Model::make(stock, "shards", SHARDS, bytes / u64::from(SHARDS)));
        let file = needs(&[Row::Get, Row::GetSeeded]).then(|| Model::make(stock, "file", 1, bytes));
        let image = needs(&[Row::Image, Row::Fsync]).then(|| Weights::make(stock, bytes));
        Ok(Self { shards: shards.transpose()?, file: file.transpose()?, image: image.transpose()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_baseline_runs_once_before_its_rows() {
        let names = |rows| runs_of(rows).iter().map(|(run, _)| run.name()).collect::<Vec<_>>().join(" ");
        assert_eq!(
            names(Row::value_variants()),
            "stream mount-new mount-cold image curl get get-seeded plain-pull fsync"
        );
        assert_eq!(names(&[Row::MountCold]), "stream mount-cold");
    }
}
