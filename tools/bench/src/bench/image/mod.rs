//! The costs of an image's layout: making it, and the bytes and reads that follow from it. Each figure stands beside that of something else.

mod building;
mod converting;
mod drivers;
mod starts;
mod touched;
mod upgrades;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use clap::ValueEnum;
use clap::builder::PossibleValuesParser;
use serde::Serialize;

use super::{Results, median};
use crate::demo::step;
use crate::rig::image::obtain_tagged;
use crate::rig::image::recipe::REAL;
use crate::rig::lab::Lab;
use crate::rig::places::Places;
use crate::table::Table;

/// Measure how layers are indexed, converted and fetched, on images of Debian packages
#[derive(clap::Args, Debug)]
pub struct Options {
    /// These parts alone
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["building", "converting", "starts", "upgrades", "drivers"])]
    only: Vec<Part>,
    /// These images alone; all are built once
    #[arg(long, value_delimiter = ',', default_values = REAL.tags(), value_parser = PossibleValuesParser::new(REAL.tags()))]
    images: Vec<String>,
    /// Of what is timed; each measures all ways once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// One that reads tars in gzip: 1.8 or later
    #[arg(long, value_name = "PROGRAM", default_value = "mkfs.erofs")]
    mkfs_erofs: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Index and frames of the largest layer, beside unpacking and hashing it
    Building,
    /// To EROFS, beside mkfs.erofs
    Converting,
    /// Bytes fetched until the application is ready, beside the pages that it touches
    Starts,
    /// Bytes fetched by a node that has the version before, beside a plain pull
    Upgrades,
    /// Random reads with the EROFS driver, beside the FUSE driver
    Drivers,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Figure {
    image: String,
    /// With its unit.
    what: &'static str,
    d7y: f64,
    beside: &'static str,
    other: f64,
}

/// Runs the bench.
///
/// # Errors
/// Something cannot be made, or does not start; what was measured before is kept.
pub fn run(options: &Options) -> Result<()> {
    let places = Places::find()?;
    let results = Results::new("image", &places)?;
    let images = step("the images", || obtain_tagged(&Lab::open(places.clone())?, &REAL, &options.images))?;
    let mut figures = Vec::new();
    for part in &options.only {
        for image in &images {
            let lab = Lab::open(places.clone())?;
            let measured = step(&format!("{part:?}: {}", image.tag), || match part {
                Part::Building => building::measure(&lab, image, options.rounds),
                Part::Converting => converting::measure(&lab, image, options),
                Part::Starts => starts::measure(&lab, image),
                Part::Upgrades => upgrades::measure(&lab, image),
                Part::Drivers => drivers::measure(&lab, image, options.rounds),
            });
            let figure = |((what, d7y), (beside, other))| Figure {
                image: image.tag.clone(),
                what,
                d7y,
                beside,
                other,
            };
            figures.extend(lab.keep_logs(measured)?.into_iter().map(figure));
            results.save(&figures)?;
        }
    }
    println!("\n{}", table(&figures));
    println!("Times are medians of {} rounds. Kept in {}", options.rounds, results.path().display());
    Ok(())
}

/// A figure of d7y and the one beside it, each with its name.
type Pair = ((&'static str, f64), (&'static str, f64));

/// The median of each way's results, of rounds in which they take turns.
fn in_turns<const N: usize>(rounds: u32, ways: [&dyn Fn() -> Result<f64>; N]) -> Result<[f64; N]> {
    let mut results = [const { Vec::new() }; N];
    for _ in 0..rounds {
        for (way, results) in ways.iter().zip(&mut results) {
            results.push(way()?);
        }
    }
    Ok(results.map(median))
}

fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let began = Instant::now();
    work().map(|_| began.elapsed().as_secs_f64())
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

/// Each kind of figure for each image, and then the median of its ratios.
fn table(figures: &[Figure]) -> Table {
    let mut table = Table::new(&["what", "image", "d7y", "beside", "its figure", "ratio"]);
    let mut rest: Vec<_> = figures.iter().collect();
    while let Some(&&Figure { what, beside, .. }) = rest.first() {
        let these: Vec<_> =
            rest.extract_if(.., |figure| (figure.what, figure.beside) == (what, beside)).collect();
        let mut row = |image: &str, [d7y, other]: [String; 2], ratio: f64| {
            table.row(vec![what.into(), image.into(), d7y, beside.into(), other, format!("{ratio:.3}")]);
        };
        for Figure { image, d7y, other, .. } in &these {
            row(image, [d7y, other].map(|value| format!("{value:.2}")), d7y / other);
        }
        row("median", Default::default(), median(these.iter().map(|figure| figure.d7y / figure.other)));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_a_kind_stand_together_above_the_median_of_their_ratios() {
        let figure = |(image, what, d7y): (&str, _, _)| Figure {
            image: image.into(),
            what,
            d7y,
            beside: "x",
            other: 2.0,
        };
        let figures = [("a", "MB", 1.0), ("a", "s", 8.0), ("b", "MB", 4.0)].map(figure);
        let shown = table(&figures).to_string().replace(' ', "");
        let expected = [
            "|MB|a|1.00|x|2.00|0.500|",
            "|MB|b|4.00|x|2.00|2.000|",
            "|MB|median||x||1.250|",
            "|s|a|8.00|x|2.00|4.000|",
            "|s|median||x||4.000|",
        ];
        assert_eq!(shown.lines().skip(2).collect::<Vec<_>>(), expected);
    }
}
